"""Injects faults into the processes of `sentrio up`, and runs traffic that shows their effect.

The supervisor owns the processes, so it is asked to kill, pause and start them. Cutting a process
off from the network needs iptables and root, and the cut expires by itself.
"""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import trio

from sentrio.cluster.operator.chaos.target import run
from sentrio.cluster.operator.console.shop import Shop
from sentrio.cluster.operator.model.errors import EXPECTED_ERRORS, Refused
from sentrio.cluster.operator.model.local.control import EventCallback, ask
from sentrio.cluster.operator.model.local.firewall import has_group, make_drop_rule
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.observer.supervised import SupervisedProcesses
from sentrio.node.client.address import Address

MAX_CUT_SECONDS: Final = 60.0
ORDER_TIMEOUT_SECONDS: Final = 30.0


class Playground:
    """The faults and the sample traffic for the `sentrio up` cluster in ``folder``.

    ``cut_off`` is the process that is cut off from the network, if any. ``cut_obstacle`` says why
    no process can be cut off, and is empty if one can. ``shop`` is the running or most recent
    :class:`Shop`, which generates the traffic.
    """

    def __init__(
        self,
        folder: Path,
        processes: SupervisedProcesses,
        nursery: trio.Nursery,
        on_change: Callable[[], None],
    ) -> None:
        self.processes = processes
        self.shop: Shop | None = None
        self.cut_off: Address | None = None
        self.cut_obstacle = (
            "" if has_group() and shutil.which("iptables") else "needs Linux, iptables and root"
        )
        self._folder = folder
        self._nursery = nursery
        self._on_change = on_change
        self._cut_scope = trio.CancelScope()
        nursery.start_soon(self._follow_supervisor)

    async def request(self, *words: str, log: EventCallback | None = None) -> Any:
        """Send a request (`up/requests.py`) to the supervisor of `sentrio up`. Raises ToolError."""
        return await ask(self._folder, *words, log=log)

    async def open_shop(self, pool: NodePool) -> None:
        """Start the sample traffic with fresh counts, unless it is running. Raises Refused."""
        router = self.processes.router
        if router is None:
            raise Refused("The shop needs the router. Start `sentrio up` without --router no.")
        if self.shop is None or not self.shop.is_running:
            self.shop = Shop(lambda: pool.open(router, ORDER_TIMEOUT_SECONDS))
            self._nursery.start_soon(self.shop.run)

    async def close_shop(self) -> None:
        """Stop the sample traffic, and keep its order counts."""
        if self.shop is not None:
            self.shop.stop()

    async def cut(self, address: Address) -> None:
        """Drop all packets of a process for MAX_CUT_SECONDS. Raises ToolError."""
        if self.cut_off is not None:
            raise Refused(f"{self.cut_off} is still cut off. Reconnect it first.")
        await self._nursery.start(self._hold_cut, address)

    async def reconnect(self) -> None:
        """Reconnect the process that is cut off, without waiting for the cut to expire."""
        self._cut_scope.cancel()

    async def _hold_cut(self, address: Address, task_status: trio.TaskStatus[None]) -> None:
        rule = make_drop_rule(address.port, MAX_CUT_SECONDS)
        self.cut_off = address
        try:
            await run(["iptables", "-w", "-I", *rule])
            task_status.started()
            with trio.move_on_after(MAX_CUT_SECONDS) as self._cut_scope:
                await trio.sleep_forever()
        finally:
            with trio.CancelScope(shield=True), contextlib.suppress(*EXPECTED_ERRORS):
                await run(["iptables", "-w", "-D", *rule])
            self.cut_off = None
            self._on_change()

    async def _follow_supervisor(self) -> None:
        """Refresh ``processes`` whenever the supervisor of `sentrio up` logs an event."""

        async def listen() -> None:
            with contextlib.suppress(*EXPECTED_ERRORS):
                await self.request("follow", log=lambda _: self.processes.refresh())

        self._nursery.start_soon(listen)
        with contextlib.suppress(*EXPECTED_ERRORS):
            await self.processes.follow()
