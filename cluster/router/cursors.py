"""The cursors of SCAN, HSCAN, SSCAN and ZSCAN.

A node's cursor is a position in the order of its hashes, which differs from process to process.
After a failover, a restart or a move of the slot, the same number would skip elements. So the
router adds a tag, by which it recognizes the process that has issued a cursor. If another one
answers, the scan begins anew. That returns elements twice, which a scan may do.

SCAN goes to one master after the other. Its tag also tells whose turn it is, and covers the layout
of the slots, since keys may move to a master that has had its turn.

Cursors need no state, so they are valid at all routers of a cluster.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final
from zlib import crc32

from sentrio.cluster.machine.slots import key_slot
from sentrio.cluster.router.encoded import read_items, read_number, write_items
from sentrio.cluster.router.upstream import Callback, Group
from sentrio.node.engine.options import scan_cursor
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import NO_REPLY, Reply, ReplyError, encode

if TYPE_CHECKING:
    from sentrio.cluster.router.dispatcher import Dispatcher
    from sentrio.cluster.router.guard import Client, Guard
    from sentrio.node.engine.command import Command

SCANS: Final = frozenset((b"scan", b"hscan", b"sscan", b"zscan"))
# A cursor is the node's cursor times this, plus a tag that is not 0. With the 32 bits of our nodes,
# it fits the numbers of JavaScript.
TAGS: Final = 1 << 20


class Step:
    """One request of a scan. ``argv`` is what the owner of ``slot`` gets."""

    def __init__(self, dispatcher: Dispatcher, command: Command, argv: list[bytes]) -> None:
        self._dispatcher = dispatcher
        self._is_keyed = command.name != b"scan"
        at = 2 if self._is_keyed else 1
        if self._is_keyed:
            self._slots = [key_slot(argv[1])]
        else:
            self._slots = [slot for slot, _ in dispatcher.masters()] or [0]
        self._layout = self._find_layout()
        self._position = self._tag = self._turn = 0
        # The reply ends a SCAN. No node redirects that, so only a survey tells whether slots have
        # moved: call `confirm` after one.
        self.needs_survey = False
        self.argv = argv
        try:
            self._position, self._tag = divmod(scan_cursor(argv[at]), TAGS)
        except ReplyError:
            pass  # the node reports the error
        else:
            self.argv = [*argv[:at], b"%d" % self._position, *argv[at + 1 :]]
        if self._tag:
            self._turn = (self._tag - 1) % len(self._slots)
        self.slot = self._slots[self._turn]

    def _find_layout(self) -> int:
        return 0 if self._is_keyed else self._dispatcher.find_layout()

    def _make_tag(self, turn: int, position: int) -> int:
        """Return the tag for a position in the answering process. All have position 0 in common."""
        run_id = self._dispatcher.origin.run_id if position else ""
        count = len(self._slots)
        return 1 + turn + count * (crc32(run_id.encode(), self._layout) % ((TAGS - 1) // count))

    def revise(self, wire: bytes) -> bytes:
        """Return the client's reply. Call this while the node's reply is being passed on."""
        if wire[0] == ERROR:
            return wire
        cursor, elements = read_items(wire)
        position, turn = read_number(cursor), self._turn
        is_first = not (self._position or self._tag)
        if not is_first and self._tag != self._make_tag(turn, self._position):
            return self._write(0, 0, b"*0\r\n")
        if not position:
            turn += 1
            if turn == len(self._slots):
                self.needs_survey = not self._is_keyed
                return wire
        return self._write(turn, position, elements)

    def confirm(self, wire: bytes) -> bytes:
        """Return the revised reply, but go on if it is the last one and slots have just moved."""
        if not self.needs_survey or self._find_layout() == self._layout:
            return wire
        return self._write(0, 0, read_items(wire)[1])

    def _write(self, turn: int, position: int, elements: bytes) -> bytes:
        cursor = position * TAGS + self._make_tag(turn, position)
        return write_items([encode(b"%d" % cursor, 2), elements])


class Cursors:
    """Routes scans."""

    def __init__(self, guard: Guard) -> None:
        self._guard = guard
        self._dispatcher = guard.dispatcher
        guard.handlers |= dict.fromkeys(SCANS, self.scan)

    def scan(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Send one step of a scan to the node whose turn it is."""
        dispatcher = self._dispatcher
        is_global = command.name == b"scan"
        if is_global and not self._guard.fence(client, command, argv, argv[1] == b"0"):
            return NO_REPLY
        step = Step(dispatcher, command, argv)
        portion, index = client.add()

        def take(wire: bytes) -> None:
            wire = step.revise(wire)
            if step.needs_survey:
                dispatcher.survey(lambda: portion.fulfill(index, step.confirm(wire)))
            else:
                portion.fulfill(index, wire)

        request = dispatcher.make(step.argv, step.slot, True, client)
        if client.preface:
            request.group = Group([client.preface, step.argv], False)
            client.preface = []
        request.receiver = Callback(take)
        dispatcher.send(client.pool, request)
        return NO_REPLY
