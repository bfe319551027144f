"""The processes of the running cluster, as a :class:`.owner.ProcessOwner`."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import trio

from sentrio.cluster.operator.model.errors import EXPECTED_ERRORS
from sentrio.cluster.operator.model.local.control import ask, connect
from sentrio.node.client.address import Address

REPLY_TIMEOUT_SECONDS: Final = 2.0
POLL_INTERVAL_SECONDS: Final = 0.2
"""The interval between checks whether the cluster has been formed."""


class SupervisedProcesses:
    """The processes that the supervisor of `sentrio up` has started.

    ``formed`` is set when the cluster has been formed. ``paused`` has the processes that the
    supervisor has paused, and ``router`` the router's address, if there is one. ``folder_option``
    names the folder in the commands that an operator is told to run.
    """

    def __init__(self, folder: Path, folder_option: str) -> None:
        self.formed = trio.Event()
        self.paused: set[Address] = set()
        self.router: Address | None = None
        self.sentinels: list[Address] = []
        self._folder = folder
        self._folder_option = folder_option
        self._ends: dict[Address, str] = {}
        self._changed = trio.Event()

    def owns(self, address: Address) -> bool:
        """Return whether the supervisor has started the server at an address."""
        return address in self._ends

    def describe_end(self, address: Address) -> str:
        """Return how the process at an address has ended; empty while it runs."""
        return self._ends.get(address, "")

    def list_start_commands(self) -> dict[Address, str]:
        """Return the command that starts each process that has ended."""
        ended = [address for address, end in self._ends.items() if end]
        return {each: f"sentrio up{self._folder_option} --start {each.port}" for each in ended}

    async def update(self) -> None:
        """Ask for the state of the processes once. Without an answer, no process is known."""
        with trio.move_on_after(REPLY_TIMEOUT_SECONDS), suppress(*EXPECTED_ERRORS):
            self._accept(await ask(self._folder, "processes"))
            return
        self._ends = {}

    async def kill(self, address: Address) -> None:
        await ask(self._folder, "kill", str(address))

    async def start(self, address: Address) -> None:
        await ask(self._folder, "start", str(address))

    def refresh(self) -> None:
        """Trigger a refresh of the process list, since a process may have started or exited."""
        self._changed.set()

    def _accept(self, found: Mapping[str, Any]) -> None:
        routers = [found["router"]] if found["router"] else []
        processes = {
            Address(process["host"], process["port"]): process
            for process in (*found["nodes"], *found["sentinels"], *routers)
        }
        self._ends = {address: process["ended"] or "" for address, process in processes.items()}
        self.paused = {address for address, process in processes.items() if process["is_paused"]}
        self.sentinels = [Address(each["host"], each["port"]) for each in found["sentinels"]]
        self.router = next((Address(each["host"], each["port"]) for each in routers), None)

    async def follow(self) -> None:
        """Keep the state of the processes up to date until they are being stopped.

        Raises ToolError if the supervisor ends.
        """
        control = connect(self._folder)
        try:
            while True:
                self._changed = trio.Event()
                found = await control.ask("processes")
                self._accept(found)
                if found["state"] == "stopping":
                    return
                if found["state"] == "starting":
                    await trio.sleep(POLL_INTERVAL_SECONDS)
                else:
                    self.formed.set()
                    await self._changed.wait()
        finally:
            await control.close()
