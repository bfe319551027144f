"""One run of a command of `sentrio cluster`: its options, its work and its exit code."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from typing import Any

import click
import trio

from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.cli.entry import choose_entries
from sentrio.cluster.operator.cli.options import describe_folder, take_credentials, take_network
from sentrio.cluster.operator.model.errors import (
    EXIT_DONE,
    EXIT_INTERRUPTED,
    EXIT_PROBLEMS,
    EXPECTED_ERRORS,
    Failed,
    find_failure,
    get_exit_code,
)
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.routers import find_entry
from sentrio.cluster.operator.observer.observer import DeploymentObserver
from sentrio.cluster.operator.observer.supervised import SupervisedProcesses
from sentrio.node.client.address import Address
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.login import Credentials
from sentrio.node.system.network import Connector

Outcome = Any  # the JSON document, or a pair of the document and whether the command succeeded


class CommandRunner:
    """Runs one command: logs in, does the work, prints the outcome, and exits.

    The constructor removes the common options from ``options``. Expected errors become a message
    and an exit code (see `model/errors.py`). :mod:`.entry` explains ``entry`` and
    ``fallback``.
    """

    def __init__(
        self, options: dict[str, Any], entry: Address | None, fallback: Address | None = None
    ) -> None:
        self.display = make_display(options)
        self.display.folder_option = describe_folder(options["up_folder"])
        self._processes = SupervisedProcesses(options["up_folder"], self.display.folder_option)
        self.entries = choose_entries(entry, options, fallback)
        self.network = take_network(options, self.entries)
        credentials = take_credentials(options)
        self._askpass = options.pop("askpass")
        self.pool = NodePool(self.network, self.entries[0], credentials, options.pop("timeout"))
        self.pool.on_progress.append(self.display.report)

    def place(self, address: Address) -> Address:
        """Return ``address``, with the entry node's host filled in if only a port was given."""
        return address.on(self.pool.entry.host)

    async def log_in(self) -> None:
        """Prompt for the password if --askpass was given, and choose the entry node.

        Raises Refused, Unreachable.
        """
        if self._askpass:
            user, entry = self.pool.credentials.user, self.pool.entry
            self.pool.credentials = await self.ask_password(
                "Password", user, self.network, entry, "SENTRIO_AUTH"
            )
        if self.entries:
            self.pool.entry = await find_entry(self.pool, self.entries)

    async def observe(self) -> DeploymentObserver:
        """Log in, and return a :class:`DeploymentObserver` that has reached the entry server.

        Raises Refused, Unreachable.
        """
        with closing(self.pool):
            await self.log_in()
        observer = self.create_observer()
        await observer.enter()
        return observer

    def create_observer(self) -> DeploymentObserver:
        """Return a :class:`DeploymentObserver` with the entry and login from :meth:`log_in`."""
        pool = self.pool
        return DeploymentObserver(
            self.network, [pool.entry], pool.credentials, pool.timeout, self._processes
        )

    async def ask_password(
        self, question: str, user: str, network: Connector, address: Address, variable: str
    ) -> Credentials:
        """Ask for a password until the server accepts it.

        ``variable`` is the environment variable that can replace the prompt. Raises
        Refused, Unreachable.
        """

        async def log_in(password: str) -> Credentials:
            credentials = Credentials(user, password)
            connection = AsyncConnection(network, address, credentials, self.pool.timeout)
            await connection.connect()
            connection.close()
            return credentials

        return await self.display.ask(question, log_in, variable, hidden=True)

    def __call__(self, work: Callable[[], Awaitable[Outcome]]) -> None:
        """Log in and run ``work`` through :func:`run_command`, which ends the process."""
        run_command(partial(self._work, work), self.display)

    async def _work(self, work: Callable[[], Awaitable[Outcome]]) -> Outcome:
        try:
            await self.log_in()
            return await work()
        finally:
            self.pool.close()


def make_display(options: dict[str, Any]) -> Display:
    """Remove the options for output and questions from ``options``, and return the display."""
    return Display(
        as_json=options.pop("as_json"),
        yes=options.pop("yes", False),
        dry_run=options.pop("dry_run", False),
    )


def run_command(work: Callable[[], Awaitable[Outcome]], display: Display) -> None:
    """Do a command's work, print its outcome, and end the process with the exit code."""
    code = EXIT_DONE
    try:
        with display.heartbeat():
            outcome = trio.run(work)
    except BaseException as raised:
        error = find_failure(raised)
        if isinstance(error, ErrorReply):
            error = Failed(f"{error.origin}: {error.text}")
        if isinstance(error, EXPECTED_ERRORS):
            code, text = get_exit_code(error), str(error)
        elif isinstance(error, KeyboardInterrupt):
            code = EXIT_INTERRUPTED
            text = "Interrupted. Run the same command again to continue."
        else:
            raise error from None
        display.bad(text)
        display.emit({"error": text, "exit_code": code})
    else:
        document, ok = outcome if isinstance(outcome, tuple) else (outcome, True)
        code = EXIT_DONE if ok else EXIT_PROBLEMS
        display.conclude(ok)
        display.emit(document)
    click.get_current_context().exit(code)
