"""A command log reader that collects only the changes to certain slots.

The command log is shared by all its readers, and does not track slots. So its requests are parsed
again, once for each batch. MULTI and EXEC are left out, because no client of the target sees the
slots until they have moved as a whole.
"""

from __future__ import annotations

from collections.abc import Callable

from sentrio.cluster.member.routing import Redirector
from sentrio.cluster.protocol.state import slot_bitmap
from sentrio.node.engine.command import Command
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.strategy import Strategy
from sentrio.node.protocol import traits
from sentrio.node.protocol.resp import MAX_LOGGED_BULK_BYTES, encode_request, take_requests


class SlotLog:
    """Collects the changes to the bit mask ``slots``, from :meth:`begin` to :meth:`end`.

    ``wake`` is called when the first change since the last :meth:`take` is logged. It wakes the
    event loop, which then sends the changes to the target.
    """

    __slots__ = (
        "flushed",
        "_engine",
        "_redirector",
        "_slots",
        "_bitmap",
        "_wake",
        "_unparsed",
        "_db",
        "_sent_db",
    )

    def __init__(
        self, engine: Engine, redirector: Redirector, slots: int, wake: Callable[[], None]
    ) -> None:
        self.flushed = False  # whether a FLUSHALL or FLUSHDB has been logged
        self._engine = engine
        self._redirector = redirector
        self._slots = slots
        self._bitmap = slot_bitmap(slots)
        self._wake = wake
        self._unparsed: list[bytes] = []  # requests logged since the last take()
        self._db = b""  # the database that the log has selected
        self._sent_db = b""  # the database last selected in the output of take()

    def begin(self) -> None:
        """Start collecting changes."""
        self._engine.command_log.attach(self.append)
        self._redirector.exports.append(self._slots)

    def end(self) -> None:
        """Stop collecting changes."""
        self._engine.command_log.detach(self.append)
        if self._slots in self._redirector.exports:
            self._redirector.exports.remove(self._slots)

    def append(self, wire: bytes) -> None:
        """Buffer encoded requests from the command log."""
        if not self._unparsed:
            self._wake()
        self._unparsed.append(wire)

    def take(self) -> bytes:
        """Return the changes since the last call, as requests."""
        if not self._unparsed:
            return b""
        requests: list[list[bytes]] = []
        take_requests(b"".join(self._unparsed), MAX_LOGGED_BULK_BYTES, requests)
        self._unparsed = []
        parts: list[bytes] = []
        for argv in requests:
            command = self._engine.table.find_logged(argv)
            if type(command) is not Command:
                continue
            if command.traits & traits.SELECTS_DATABASE:
                self._db = argv[1]
            elif command.strategy is Strategy.FLUSH:
                self.flushed = True
            elif self._has(self._redirector.find_slot(command, argv)):
                if self._db != self._sent_db:
                    parts.append(encode_request([b"SELECT", self._db]))
                    self._sent_db = self._db
                parts.append(encode_request(argv))
        return b"".join(parts)

    def _has(self, slot: int) -> bool:
        return slot >= 0 and self._bitmap[slot >> 3] >> (slot & 7) & 1 != 0
