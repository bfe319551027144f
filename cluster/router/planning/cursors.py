"""The cursors of SCAN, HSCAN, SSCAN and ZSCAN.

A node's cursor is a position in its hash order, which differs between processes. After a failover,
a restart or a slot migration, the same cursor would skip elements. So the router adds a tag that
identifies the issuing process, and restarts the scan if another process answers. Elements may then
be returned twice, which SCAN permits.

SCAN visits the masters in turn. Its tag also encodes the current master and the slot layout,
so that the scan restarts if slots move: their keys may have gone to a master that has already been
scanned. Masters that import their first slot come last.

Cursors are stateless, so they are valid at every router of the cluster.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import TYPE_CHECKING, Final
from zlib import crc32

from sentrio.cluster.router.encoded import read_items, read_number, write_items
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.node.engine.options import scan_cursor
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import ReplyError, encode
from sentrio.node.protocol.slots import key_slot

if TYPE_CHECKING:
    from sentrio.node.engine.command import Command

SCANS: Final = frozenset((b"scan", b"hscan", b"sscan", b"zscan"))
# The router's cursor is the node's cursor * TAG_RANGE + a non-zero tag. Nodes issue 32-bit
# cursors, so the result fits in a JavaScript number.
TAG_RANGE: Final = 1 << 20


class ScanStep:
    """One request of a scan.

    ``argv`` is the request with the node's cursor. It goes to ``importer`` if that is set, and
    otherwise to the owner of ``slot``.
    """

    def __init__(self, dispatcher: Dispatcher, command: Command, argv: list[bytes]) -> None:
        self._dispatcher = dispatcher
        self._is_keyed = command.name != b"scan"
        at = 2 if self._is_keyed else 1
        if self._is_keyed:
            self._slots = [key_slot(argv[1])]
        else:
            self._slots = [slot for slot, _ in dispatcher.slots.masters()] or [0]
        importers = [] if self._is_keyed else dispatcher.slots.list_importers()
        self._count = len(self._slots) + len(importers)
        self._layout = self._find_layout()
        self._run_id = ""  # the run ID of the process that has answered
        self._position = self._tag = self._master_index = 0
        # Set if the reply ends a SCAN. Nodes never redirect SCAN, so the caller must refresh the
        # slot map to detect moved slots, and then call `confirm`.
        self.needs_refresh = False
        # The reply ends the scan of one master, and another master follows.
        self.has_next_master = False
        self.argv = argv
        try:
            self._position, self._tag = divmod(scan_cursor(argv[at]), TAG_RANGE)
        except ReplyError:
            pass  # the node reports the error
        else:
            self.argv = [*argv[:at], b"%d" % self._position, *argv[at + 1 :]]
        if self._tag:
            self._master_index = (self._tag - 1) % self._count
        beyond = self._master_index - len(self._slots)
        self.importer = importers[beyond] if beyond >= 0 else None
        self.slot = self._slots[self._master_index if beyond < 0 else 0]

    def _find_layout(self) -> int:
        return 0 if self._is_keyed else self._dispatcher.slots.find_layout()

    def _make_tag(self, master_index: int, position: int) -> int:
        """Return the tag for the node cursor ``position``, issued by the node that has answered.

        The tag is the part of the client's cursor that identifies the master, its run ID and the
        slot layout. Cursor 0 is valid at every node, so its tag does not depend on the run ID.
        """
        run_id = self._run_id if position else ""
        count = self._count
        return (
            1
            + master_index
            + count * (crc32(run_id.encode(), self._layout) % ((TAG_RANGE - 1) // count))
        )

    def rewrite_reply(self, wire: bytes, run_id: str) -> bytes:
        """Translate the reply of the process with this run ID into the reply for the client."""
        self._run_id = run_id
        if wire[0] == ERROR:
            return wire
        cursor, elements = read_items(wire)
        position, master_index = read_number(cursor), self._master_index
        is_first = not (self._position or self._tag)
        if not is_first and self._tag != self._make_tag(master_index, self._position):
            return self._write(0, 0, b"*0\r\n")
        if not position:
            master_index += 1
            if master_index == self._count:
                self.needs_refresh = not self._is_keyed
                return wire
            self.has_next_master = True
        return self._write(master_index, position, elements)

    def confirm(self, wire: bytes) -> bytes:
        """Return the reply ``wire``, but restart a finished SCAN if slots have just moved."""
        if not self.needs_refresh or self._find_layout() == self._layout:
            return wire
        return self._write(0, 0, read_items(wire)[1])

    def _write(self, master_index: int, position: int, elements: bytes) -> bytes:
        cursor = position * TAG_RANGE + self._make_tag(master_index, position)
        return write_items([encode(b"%d" % cursor, 2), elements])
