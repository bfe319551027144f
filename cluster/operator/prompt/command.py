"""The command line of `sentrio cli`."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Any, Final

import click
import trio

from sentrio.cluster.operator.cli.entry import choose_entries
from sentrio.cluster.operator.cli.options import (
    ADDRESS,
    connection_options,
    take_credentials,
    take_network,
)
from sentrio.cluster.operator.cli.terminal import is_interactive
from sentrio.cluster.operator.model.errors import (
    EXIT_DONE,
    EXIT_INTERRUPTED,
    EXIT_PROBLEMS,
    Failed,
    Refused,
    run_reporting_errors,
)
from sentrio.cluster.operator.model.local.plan import ROUTER_PORT
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.prompt.client import PromptClient
from sentrio.cluster.operator.prompt.session import list_names, parse_line
from sentrio.help import CliCommand
from sentrio.node.client.address import LOOPBACK, Address
from sentrio.node.client.errors import Unreachable, WrongPassword
from sentrio.node.client.info import parse_info
from sentrio.node.client.url import ServerUrl
from sentrio.node.protocol.lines import EncodingError, read_lines

DEFAULT_SERVER: Final = Address(LOOPBACK, ROUTER_PORT)
CONSEQUENCES: Final = {
    "auth": "as another user",
    "reset": "with the former user and database",
    "client|setname": "under another name",
    "select": "in another database",
    "readonly": "on a master instead of this replica",
    "readwrite": "on a replica instead of its master",
    "asking": "on the source of a slot that is moving",
    "multi": "outside its transaction",
    "discard": "inside the transaction that was to be discarded",
    "watch": "even if the keys had changed",
    "unwatch": "with the keys still watched",
}
"""The commands that change who or where a connection is, so that their failure stops a script. Each
has how the following commands would run. HELLO is absent, because it always stops a script.
"""


@click.command(
    cls=CliCommand,
    # Everything after the command's name is an argument, even `-1`.
    context_settings={"allow_interspersed_args": False},
    examples={
        "sentrio cli": "Open a prompt at the cluster of `sentrio up`.",
        "sentrio cli SET greeting hello": "Run one command.",
        "sentrio cli -p 7001 INFO replication": "Ask one node of this machine.",
        "echo 'GET greeting' | sentrio cli -u redis://127.0.0.1:6379": "Run a command per line.",
    },
    exit_codes={
        0: "All commands have succeeded, or the prompt was closed.",
        1: "The server has replied with an error.",
        2: "The command line is wrong.",
        3: "The server cannot be reached, or refuses the password.",
        4: "A line has unbalanced quotes, a NUL character or an unsupported command, or no server "
        "was named and the one on port 6379 is not Sentrio.",
        EXIT_INTERRUPTED: "Ctrl-C has stopped a command.",
    },
)
@click.argument("words", nargs=-1, metavar="[COMMAND [ARGUMENT]...]")
@click.option(
    "-u",
    "-p",
    "--server",
    type=ADDRESS,
    help="The server: host:port, a port alone on this machine, or a redis:// or rediss:// URL.",
)
@click.option("-h", "--host", metavar="HOST", help="The server's host, if -p names only a port.")
@click.option("-n", "--database", type=click.IntRange(min=0), help="The database to select.")
@click.option(
    "--raw/--no-raw",
    default=None,
    help="Print values unchanged, one on each line. That is the default without a terminal.",
)
@click.option(
    "-c",
    "-e",
    "-2",
    "--no-auth-warning",
    is_flag=True,
    expose_value=False,
    help="Options of redis-cli whose behaviour is always on.",
)
@connection_options
def cli(
    words: Sequence[str],
    server: Address | None,
    host: str | None,
    database: int | None,
    raw: bool | None,
    **options: Any,
) -> None:
    """Send commands to a server or a cluster, at a prompt or from a script.

    Without COMMAND, it opens a prompt with completion and help, or runs each line of its input. The
    server defaults to SENTRIO_URL, or else to the router of `sentrio up`, or else to a Sentrio
    server on port 6379. Redirects are followed. Only the prompt asks before a destructive command,
    such as FLUSHALL. For modes such as --scan, --pipe and --bigkeys, use redis-cli.
    """
    if host:
        if server is not None and server.host:
            raise click.UsageError("-h and -u both name a host. Leave out one of them.")
        server = Address(host, ROUTER_PORT if server is None else server.port)
    entries = choose_entries(server, options, DEFAULT_SERVER, prefers_router=True)
    network = take_network(options, entries)
    credentials = take_credentials(options)
    if options["askpass"]:
        password = click.prompt("Password", hide_input=True, err=True)
        credentials = credentials.as_user(credentials.user, password)
    if database is None:
        database = entries[0].database if isinstance(entries[0], ServerUrl) else 0
    is_raw = not sys.stdout.isatty() if raw is None else raw
    pools = [NodePool(network, entry, credentials, options["timeout"]) for entry in entries]
    clients = [PromptClient(pool, database, is_raw) for pool in pools]
    work = partial(_work, clients, words, is_guess=entries[0] is DEFAULT_SERVER)
    try:
        code = run_reporting_errors(work, partial(click.echo, err=True))
    except KeyboardInterrupt:
        code = EXIT_INTERRUPTED
    click.get_current_context().exit(code)


def _work(clients: Sequence[PromptClient], words: Sequence[str], *, is_guess: bool) -> int:
    client = trio.run(_connect, clients)
    try:
        if is_guess:
            trio.run(_require_sentrio, client)
        if words:
            return trio.run(_run_all, client, [list(map(os.fsencode, words))])
        if not is_interactive():
            return trio.run(_run_all, client, _read_requests())
        # Import here, so that scripts do not have to load prompt_toolkit.
        from sentrio.cluster.operator.prompt.editor import interact

        interact(client)
        return EXIT_DONE
    finally:
        trio.run(client.disconnect)


async def _connect(clients: Sequence[PromptClient]) -> PromptClient:
    """Return the first client that can connect to its server. Raises Unreachable."""
    errors = []
    for client in clients:
        try:
            await client.connection.connect()
        except WrongPassword:
            raise
        except Unreachable as error:
            errors.append(error)
        else:
            return client
    if str(errors[0]).endswith("."):  # It has a remedy of its own.
        raise errors[0]
    raise Unreachable(f"{errors[0]}. Start a cluster with `sentrio up`, or name a server with -u.")


async def _require_sentrio(client: PromptClient) -> None:
    """Raise Refused unless the default server is Sentrio.

    Otherwise a FLUSHALL for `sentrio up`, typed in the wrong directory, could empty a Redis.
    """
    (reply,) = await client.connection.pipeline([["INFO", "server"]])
    if "sentrio_version" not in parse_info(reply):
        raise Refused(
            f"This directory has no cluster, and the server at {DEFAULT_SERVER} does not identify "
            "itself as Sentrio. Change to the directory of `sentrio up`, or add "
            f"-p {DEFAULT_SERVER.port} if you mean that server."
        )


def _read_requests() -> Iterator[list[bytes]]:
    try:
        for line in read_lines(sys.stdin.buffer):
            if line.strip():
                yield parse_line(line.decode(errors="surrogateescape"))
    except EncodingError as error:
        raise Refused(f'The input {error} In a value, write NUL as "\\x00".') from None


async def _run_all(client: PromptClient, requests: Iterable[list[bytes]]) -> int:
    """Run all requests, and return the exit code.

    An error reply ends the run only if later commands depend on the failed one. Raises Failed.
    """
    code, failed = EXIT_DONE, ""
    for words in requests:
        if failed:
            raise Failed(
                f"{failed.replace('|', ' ').upper()} has failed, so the rest of the input was not "
                f"run. It would have run {CONSEQUENCES[failed]}."
            )
        if not await client.run(words):
            code = EXIT_PROBLEMS
            failed = next((name for name in list_names(words) if name in CONSEQUENCES), "")
            if failed == "discard" and not client.is_in_transaction:
                failed = ""  # the connection is where the command was to take it
    return code
