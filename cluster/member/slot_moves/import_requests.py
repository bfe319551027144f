"""Asks other nodes to migrate slots to this node (CLUSTER MIGRATION IMPORT).

This node sends CLUSTER MIGRATESLOTS to the owner of the slots. The owner agrees, and then connects
to this node with the name of the move. The client gets that name as its reply.
"""

from __future__ import annotations

from typing import Final

import trio

from sentrio.cluster.member.slot_moves.dialer import MigrationDialer, Rejected
from sentrio.cluster.protocol.state import ClusterNode
from sentrio.node.engine.blocking import Wait
from sentrio.node.protocol.resp import Error, Reply, encode_request
from sentrio.node.protocol.slots import find_ranges
from sentrio.node.server.tasks import TaskComponent

SOURCE_TIMEOUT_SECONDS: Final = 5.0  # how long the source may take to connect after its OK
SOURCE_TIMED_OUT: Final = Error(b"ERR The source node has agreed, but not connected. See its log.")


class ImportRequest:
    """A request to import slots. It is pending until the source connects or refuses."""

    def __init__(self, source: ClusterNode, slots: int, wait: Wait) -> None:
        self.source = source
        self.slots = slots  # a bit mask
        self.wait: Wait | None = wait  # None once the client has disconnected
        self.answered = trio.Event()
        wait.unblockable = False
        wait.on_end = self.forget_client

    def forget_client(self, wait: Wait) -> None:
        """Forget the client, which no longer waits."""
        self.wait = None


class ImportRequests:
    """The pending import requests. ``owner`` runs their tasks."""

    def __init__(self, owner: TaskComponent, dialer: MigrationDialer) -> None:
        self._owner = owner
        self._engine = owner.engine
        self._dialer = dialer
        self._pending: list[ImportRequest] = []

    @property
    def slots(self) -> int:
        """The bit mask of all slots in pending requests."""
        slots = 0
        for request in self._pending:
            slots |= request.slots
        return slots

    def send(self, source: ClusterNode, slots: int, wait: Wait) -> None:
        """Ask ``source`` for slots. ``wait`` ends with the name of the move, or with an error."""
        request = ImportRequest(source, slots, wait)
        self._pending.append(request)
        self._owner.spawn(self._send, request)

    def answer(self, source: str, slots: int, reply: Reply) -> None:
        """End the matching request, since its source has connected. Its client gets ``reply``."""
        for request in list(self._pending):
            if request.source.name == source and request.slots == slots:
                self._end(request, reply)

    async def _send(self, request: ImportRequest) -> None:
        bounds = [b"%d" % slot for pair in find_ranges(request.slots) for slot in pair]
        me = self._dialer.name.encode()
        words = [b"CLUSTER", b"MIGRATESLOTS", b"SLOTSRANGE", *bounds, b"NODE", me]
        try:
            stream = await self._dialer.ask(request.source, encode_request(words), "source")
        except Rejected as error:
            self._end(request, Error(b"ERR " + str(error).encode()))
            return
        await trio.aclose_forcefully(stream)
        with trio.move_on_after(SOURCE_TIMEOUT_SECONDS):
            await request.answered.wait()
        self._end(request, SOURCE_TIMED_OUT)

    def _end(self, request: ImportRequest, reply: Reply) -> None:
        if request in self._pending:
            self._pending.remove(request)
            request.answered.set()
            if request.wait is not None:
                self._engine.blocking.finish(request.wait, reply)
