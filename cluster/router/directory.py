"""Asks the nodes of a cluster who owns which slots."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.operator.tool.connection import (
    Address,
    Connection,
    Credentials,
    ErrorReply,
    Reply,
    parse_info,
)
from sentrio.cluster.operator.tool.errors import Unreachable, WrongPassword
from sentrio.node.protocol.cluster_nodes import SLOTS

if TYPE_CHECKING:
    from sentrio.cluster.router.dispatcher import Dispatcher
    from sentrio.cluster.router.upstream import Target
    from sentrio.node.system.log import Log
    from sentrio.node.system.network import Connector

# How often the nodes are asked, in seconds: if all is well, and at most.
REFRESH_SECONDS: Final = 5.0
RETRY_SECONDS: Final = 0.05
# How long to wait for one node before another is asked.
REPLY_SECONDS: Final = 1.0


class Directory:
    """Keeps the dispatcher informed about the owners of all slots.

    CLUSTER SLOTS names the nodes as redirections do, so both lead to the same connections.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        network: Connector,
        log: Log,
        entries: Iterable[Address],
    ) -> None:
        self._dispatcher = dispatcher
        self._network = network
        self._log = log
        self._entries = list(entries)
        self._credentials = Credentials()
        self._connections: dict[Address, Connection] = {}  # the node to ask next comes first
        self._doubted = trio.Event()
        self._fault = ""  # why the last attempt failed
        self.known = trio.Event()  # set once the cluster has answered
        # Called with the ID and the address of each master.
        self.on_master: Callable[[bytes, Target], None] = _ignore

    def doubt(self) -> None:
        """Ask again soon, because a node has contradicted what is known."""
        self._doubted.set()

    def log_in(self, credentials: Credentials) -> None:
        """Use other credentials for all connections from now on."""
        self._credentials = credentials
        for connection in self._connections.values():
            connection.close()
        self._connections = {}

    async def run(self) -> None:
        """Ask the nodes again and again."""
        try:
            while True:
                self._doubted = trio.Event()
                await self._survey()
                self._dispatcher.end_survey()
                await trio.sleep(RETRY_SECONDS)
                with trio.move_on_after(REFRESH_SECONDS):
                    await self._doubted.wait()
        finally:
            for connection in self._connections.values():
                connection.close()

    async def _survey(self) -> None:
        """Ask one node after the other until one answers that belongs to a healthy cluster."""
        for address in self._entries:
            if address not in self._connections:
                self._connections[address] = self._open(address)
        second_best: tuple[Address, Reply] | None = None
        for address, connection in list(self._connections.items()):
            try:
                slots, about = await connection.pipeline(
                    [["CLUSTER", "SLOTS"], ["CLUSTER", "INFO"]]
                )
            except (Unreachable, WrongPassword) as error:
                self._note(str(error))
                self._retire(address)
                continue
            if isinstance(slots, ErrorReply):
                self._note(f"{address}: {slots.text}")
                self._retire(address)
                continue
            if parse_info(about).get("cluster_state") == "ok":
                self._learn(address, slots)
                return
            # A node without a majority may know only what was.
            self._retire(address)
            second_best = second_best or (address, slots)
        if second_best is not None:
            self._learn(*second_best)
        else:
            self.doubt()

    def _open(self, address: Address) -> Connection:
        return Connection(self._network, address, self._credentials, REPLY_SECONDS)

    def _retire(self, address: Address) -> None:
        """Ask all other nodes before this one."""
        self._connections[address] = self._connections.pop(address)

    def _note(self, fault: str) -> None:
        if fault != self._fault and not self.known.is_set():
            self._log.warning(f"Cannot ask the cluster: {fault}")
        self._fault = fault

    def _learn(self, asked: Address, reply: Reply) -> None:
        """Take over the reply to CLUSTER SLOTS."""
        dispatcher = self._dispatcher
        owners: list[Target | None] = [None] * SLOTS
        replicas: list[Target] = []
        found: dict[Address, None] = {}
        for first, last, *nodes in reply:
            for number, (host, port, node_id, *_) in enumerate(nodes):
                address = Address(host.decode() if host else "", port).on(asked.host)
                if not port or address.host == "?":
                    continue
                found[address] = None
                target = dispatcher.find_target(*address)
                if number:
                    replicas.append(target)
                else:
                    owners[first : last + 1] = [target] * (last + 1 - first)
                    self.on_master(node_id, target)
        for address in found:
            if address not in self._connections:
                self._connections[address] = self._open(address)
        for address in list(self._connections):
            if address not in found and address not in self._entries:
                self._connections.pop(address).close()
        dispatcher.replicas = list(dict.fromkeys(replicas))
        dispatcher.assign(owners)
        if not self.known.is_set():
            self.known.set()
            self._log.notice(f"The cluster has {len(set(owners) - {None})} masters with slots")


def _ignore(node_id: bytes, target: Target) -> None:
    return None
