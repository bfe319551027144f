"""The command log: all changes of the data as RESP requests, in the order of execution.

Every change is encoded once, and all readers get the same bytes: the append-only file, and the
backlog for replicas. As in Redis's ``propagatePendingCommands``, a SELECT precedes a command if the
database differs from that of the previous one, and MULTI and EXEC enclose commands that must take
effect together.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sentrio.node.engine.fail_stop import FailStop
from sentrio.node.protocol.resp import encode_request

Reader = Callable[[bytes], None]

# The pseudo database index of a message (PUBLISH), which changes no data.
MESSAGE: Final = -1
# Bits that are added to a change's database index when a script logs the change only for replicas,
# or only for the append-only file.
REPLICAS_ONLY: Final = 1 << 20
FILE_ONLY: Final = 1 << 21

NOT_LOGGED: Final = "a change could not be logged"

_MULTI: Final = encode_request([b"MULTI"])
_EXEC: Final = encode_request([b"EXEC"])


class CommandLog:
    r"""Encodes commands as RESP and passes them to its readers. Without readers, it does nothing.

    >>> log, chunks = CommandLog(), []
    >>> log.attach(chunks.append)
    >>> log.append_one(0, [b"DEL", b"k"])
    >>> chunks
    [b'*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n']
    """

    __slots__ = (
        "readers",
        "message_readers",
        "on_file_message",
        "file_takes_messages",
        "selected",
        "is_held",
        "held",
        "file_buffers",
        "backlogs",
        "fail_stop",
    )

    def __init__(self) -> None:
        # A command that one reader lacks can be neither taken back nor repeated.
        self.fail_stop = FailStop()
        self.readers: list[Reader] = []  # functions that take the encoded commands
        self.message_readers: list[Reader] = []  # the subset of `readers` that also gets PUBLISH
        # While `file_takes_messages` is set, the append-only file gets the messages that replicas
        # get, so that it equals the replication stream.
        self.file_takes_messages = False
        self.on_file_message: list[Reader] = []
        # The database that the log has last selected. -1: the next command needs a SELECT.
        self.selected = -1
        # While `is_held` is set, commands accumulate in `held` until :meth:`release` logs them.
        self.is_held = False
        self.held: list[tuple[int, list[bytes]]] = []
        # Readers that buffer the log register functions here that return their sizes in bytes.
        self.file_buffers: list[Callable[[], int]] = []
        self.backlogs: list[Callable[[], tuple[int, int]]] = []

    def measure_file_buffers(self) -> int:
        """Return how many bytes the append-only file keeps until it has written or synced them."""
        return sum(measure() for measure in self.file_buffers)

    def measure_backlog(self) -> tuple[int, int]:
        """Return the size of the replication backlog, and of older data kept for slow replicas."""
        within = beyond = 0
        for measure in self.backlogs:
            size, excess = measure()
            within += size
            beyond += excess
        return within, beyond

    def attach(self, reader: Reader, *, messages: bool = False) -> None:
        """Pass all further changes to ``reader``, starting with a SELECT.

        With ``messages``, pass published messages (PUBLISH) as well.
        """
        self.readers.append(reader)
        if messages:
            self.message_readers.append(reader)
        self.selected = -1

    def detach(self, reader: Reader) -> None:
        """Remove ``reader`` if it is attached. At shutdown, it may already have been removed."""
        if reader in self.readers:
            self.readers.remove(reader)
        if reader in self.message_readers:
            self.message_readers.remove(reader)

    def append_one(self, db: int, argv: list[bytes]) -> None:
        """Log one request that changes database ``db``. This is the fast path of :meth:`append`."""
        try:
            if self.is_held:
                self.held.append((db, argv))
            elif db == self.selected:
                wire = encode_request(argv)
                for reader in self.readers:
                    reader(wire)
            else:
                self.append([(db, argv)])
        except Exception:
            self.fail_stop.stop(NOT_LOGGED)
            raise

    def append(self, commands: list[tuple[int, list[bytes]]], *, atomic: bool = True) -> None:
        """Log (database, request) pairs. With ``atomic``, several are logged as a transaction.

        A request whose database is MESSAGE is passed on as by :meth:`append_message`.
        """
        try:
            if self.is_held:
                self.held.extend(commands)
            else:
                self._write(commands, atomic)
        except Exception:
            self.fail_stop.stop(NOT_LOGGED)
            raise

    def append_message(self, wire: bytes) -> None:
        """Pass encoded requests that change no data to the replicas, if any, and to the file."""
        try:
            for reader in self.message_readers:
                reader(wire)
            if self.message_readers and self.file_takes_messages:
                for reader in self.on_file_message:
                    reader(wire)
        except Exception:
            self.fail_stop.stop(NOT_LOGGED)
            raise

    def release(self) -> None:
        """Log the commands that have accumulated in ``held`` as one transaction."""
        held = self.held
        self.held = []
        try:
            self._write(held, True)
        except Exception:
            self.fail_stop.stop(NOT_LOGGED)
            raise

    def _write(self, commands: list[tuple[int, list[bytes]]], atomic: bool) -> None:
        if not self.readers or not commands:
            return
        db, argv = commands[0]
        if len(commands) == 1 and db == MESSAGE:
            self.append_message(encode_request(argv))
            return
        if len(commands) == 1 and db == self.selected:
            wire = encode_request(argv)
            for reader in self.readers:
                reader(wire)
            return
        for db, _ in commands:
            if not 0 <= db < REPLICAS_ONLY:
                self._append_per_reader(commands, atomic)
                return
        wire = self._encode(commands, atomic)
        for reader in self.readers:
            reader(wire)

    def _append_per_reader(self, commands: list[tuple[int, list[bytes]]], atomic: bool) -> None:
        """Log commands of which some go only to the append-only file, or only to replicas."""
        to_file = []
        to_replicas = []
        for db, argv in commands:
            if db == MESSAGE and self.file_takes_messages:
                to_file.append((db, argv))
            elif db != MESSAGE and not db & REPLICAS_ONLY:
                to_file.append((db & ~FILE_ONLY, argv))
            if db == MESSAGE or not db & FILE_ONLY:
                to_replicas.append((db if db == MESSAGE else db & ~REPLICAS_ONLY, argv))
        before = self.selected
        file_wire = self._encode(to_file, atomic)
        selected = self.selected
        self.selected = before
        replica_wire = self._encode(to_replicas, atomic)
        if self.selected != selected:
            self.selected = -1
        for reader in self.readers:
            wire = replica_wire if reader in self.message_readers else file_wire
            if wire:
                reader(wire)

    def _encode(self, commands: list[tuple[int, list[bytes]]], atomic: bool) -> bytes:
        parts: list[bytes] = []
        unit = atomic and len(commands) > 1
        for i, (db, argv) in enumerate(commands):
            if db != self.selected and db != MESSAGE:
                parts.append(encode_request([b"SELECT", b"%d" % db]))
                self.selected = db
            if unit and i == 0:
                parts.append(_MULTI)
            parts.append(encode_request(argv))
        if unit:
            parts.append(_EXEC)
        return b"".join(parts)
