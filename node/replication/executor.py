"""Executes a master's stream, and determines how far the replication offset advances.

Requests go to their handlers, and are counted like the requests of clients. But the master's
requests pass no guards, get no replies, and never block. Directives decide what happens if the disk
fails, or if a command that succeeded on the master fails here. In the second case, no further
request is executed, unless ``propagation-error-behavior`` is `ignore`.

Each chunk of the stream is executed without a pause, so that no other code sees data that is ahead
of the offset. Behaviour follows ``processCommandAndResetClient`` and
``replicationFeedStreamFromMasterStream`` in Redis 7.2.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

from mypy_extensions import i64

from sentrio.node.config import Config
from sentrio.node.engine.command import WRITE, Command, wrong_arity
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.guards import STAGE_DISK
from sentrio.node.engine.session import Session
from sentrio.node.engine.transaction import QueuedCommand
from sentrio.node.keyspace.database import APPLYING_MASTER_STREAM
from sentrio.node.keyspace.key_table import PREFETCH_BATCH
from sentrio.node.persistence.dataset import advise_databases
from sentrio.node.persistence.unsupported import (
    SKIP_DIRECTIVE,
    describe_omission,
    explain_foreign_write,
)
from sentrio.node.protocol import traits
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.resp import Error
from sentrio.node.rdb.omissions import Omissions
from sentrio.node.replication.stream import StreamParser
from sentrio.node.replication.sync.frames import FRAME, SCRUB

MULTI: Final = b"multi"
SELECT: Final = b"select"
# The requests of a stream that change no data, as masters spell them.
MESSAGES: Final = frozenset(
    (b"PING", b"ping", b"REPLCONF", b"PUBLISH", b"publish", b"SPUBLISH", b"spublish", b"SELECT")
)
# Values of `propagation-error-behavior`. With any other value, the process exits when a command of
# the master fails.
IGNORE: Final = "ignore"
RESYNC: Final = "resync"
MIN_PREFETCHED: Final = 8
"""Fewer requests have too few keys to prefetch, since a router's write alone takes four."""

DISK_WARNING_INTERVAL_NS: Final = 10_000_000_000
"""Shortest time between two log lines about a failing disk."""


def propagation_error_behavior(config: Config) -> str:
    """Return the effective ``propagation-error-behavior``.

    A writable replica ignores errors, since its data may differ anyway.
    """
    if not config.boolean("replica-read-only"):
        return IGNORE
    return config.text("propagation-error-behavior")


class StreamExecutor:
    """Executes the replication stream of one connection, in ``session``.

    ``end`` exits the process at once with an exit code, but may return in tests. ``on_failure`` is
    called for each command that fails. ``compare`` is called with each SCRUB frame at its place in
    the stream, and returns whether the local data differ from the master's.

    If given, ``log_verbatim`` logs the executed bytes in place of the commands' effects, and is
    told whether there were any. It is used until a request arrives that a file could not replay.
    """

    __slots__ = (
        "session",
        "halted",
        "frames",
        "message_bytes",
        "_log_verbatim",
        "_engine",
        "_end",
        "_on_failure",
        "_compare",
        "_select",
        "_parser",
        "_open",
        "_open_size",
        "_disk_fails",
        "_next_warning_ns",
        "_omissions",
    )

    def __init__(
        self,
        engine: Engine,
        session: Session,
        end: Callable[[int], object],
        on_failure: Callable[[], None],
        compare: Callable[[list[bytes]], bool],
        log_verbatim: Callable[[bytes, bool], None] | None = None,
    ) -> None:
        self.session = session
        # Set when a command has failed or the data differ from the master's, so that nothing more
        # may be executed.
        self.halted = False
        # The SYNCFRAME requests that have arrived. They are the master's control messages
        # (`sync/frames.py`), and do not count towards the replication offset.
        self.frames: list[list[bytes]] = []
        self.message_bytes = 0  # how many bytes at the end of the last result changed no data
        self._log_verbatim = log_verbatim
        self._engine = engine
        self._end = end
        self._on_failure = on_failure
        self._compare = compare
        self._disk_fails = False  # whether writes are refused with MISCONF; checked once per chunk
        self._next_warning_ns = 0  # monotonic time of the next warning about the failing disk
        self._omissions = Omissions()  # what has been skipped, so that it is logged only once
        self._select = engine.table.find([SELECT])
        self._parser = StreamParser()
        # The bytes of a transaction whose EXEC has not arrived. They count towards the offset once
        # the transaction has been executed.
        self._open: list[bytes] = []
        self._open_size = 0

    @property
    def unfinished(self) -> int:
        """The number of bytes received for an incomplete request or transaction."""
        return self._open_size + self._parser.buffered

    @property
    def buffered(self) -> int:
        """The number of bytes received for an incomplete request."""
        return self._parser.buffered

    @property
    def has_skipped(self) -> bool:
        """Whether ``skip-unsupported-data`` has applied to any command."""
        return self._log_verbatim is None and bool(self._omissions)

    def apply(self, data: bytes) -> bytes:
        """Execute the complete requests, and return the bytes to append to the backlog.

        The returned bytes end with a complete request, and exclude a transaction whose EXEC has not
        arrived. If a command fails and sets `halted`, nothing after it is included. Raises
        StreamError.
        """
        requests = self._parser.feed(data)
        if not requests:
            return b""
        if not self._parser.is_canonical:
            self._log_verbatim = None
        log = self._engine.command_log
        log.is_held = self._log_verbatim is not None
        try:
            applied = self._execute_all(requests)
            if applied and self._log_verbatim is not None:
                effects, log.held = log.held, []
                self._log_verbatim(applied, bool(effects))
            return applied
        except Exception:
            self.stop_server()
            raise
        finally:
            log.is_held = False
            log.release()

    def stop_server(self) -> None:
        """End the server, because its offset does not count requests that it has executed.

        After a partial resync, they would be executed again.
        """
        self._engine.fail_stop.stop("the master's stream was executed, but not logged")

    def _execute_all(self, requests: list[list[bytes]]) -> bytes:
        engine = self._engine
        keyspace = engine.keyspace
        engine.begin_batch()
        self._disk_fails = engine.guards.has_stage(STAGE_DISK)
        keyspace.inhibit_expiry(APPLYING_MASTER_STREAM, True)
        count: i64 = 0
        try:
            for argv in requests:
                if not count % PREFETCH_BATCH and len(requests) >= MIN_PREFETCHED:
                    self.session.db.table.prefetch_requests(requests, count)
                if not argv or self._execute(argv):
                    count += 1
                if self.halted:
                    break
        finally:
            keyspace.inhibit_expiry(APPLYING_MASTER_STREAM, False)
        if self.halted:
            return self._advance(requests[:count], self._parser.end_of(count))
        return self._advance(requests, self._parser.used)

    def take_frames(self) -> list[list[bytes]]:
        """Remove and return the control messages (SYNCFRAME) that the master has sent."""
        frames, self.frames = self.frames, []
        return frames

    def _execute(self, argv: list[bytes]) -> bool:
        """Execute a request, and return whether the offset may advance past it."""
        engine = self._engine
        session = self.session
        if argv[0] == FRAME and session.transaction is None:
            self.frames.append(argv)
            if len(argv) > 2 and argv[1] == SCRUB:
                self.halted = self._compare(argv)
            return True
        command = engine.table.prefer_foreign(argv, engine.table.find(argv))
        if type(command) is not Command:
            assert type(command) is Error
            self._handle_error(command, argv[0], explain_foreign_write(argv))
            return True
        if not command.accepts(len(argv)):
            self._handle_error(wrong_arity(command), argv[0])
            return True
        if command is self._select and not self._admit_database(argv[1]):
            return False
        session.last_command = command
        if self._disk_fails and command.flags & WRITE:
            self._handle_disk_error()
        if session.transaction is not None and not command.traits & traits.NEVER_QUEUED:
            session.transaction.queue.append(QueuedCommand(command, argv))
            return True
        reply = engine.call(session, command, argv)
        if type(reply) is Error:
            self._handle_error(reply, command.name)
        elif type(reply) is list:
            for part in reply:
                if type(part) is Error:
                    self._handle_error(part, command.name)
        return True

    def _admit_database(self, word: bytes) -> bool:
        """Return whether this node has a database that the master selects, and else halt.

        The commands that follow would change another one. So this SELECT is neither skipped nor
        queued, and the offset stays before it, where any partial resync meets it again.
        """
        keyspace = self._engine.keyspace
        index = parse_integer(word)
        if index is not None and 0 <= index < len(keyspace.databases):
            return True
        self._engine.log.warning(
            f"Replication stops, because the master writes to database {index}, which this replica "
            f"lacks. {advise_databases(keyspace)}"
        )
        self._log_verbatim = None
        self._on_failure()
        self.halted = True
        return False

    def _handle_disk_error(self) -> None:
        """Handle a write from the master that this replica cannot persist.

        Exit the process, or only log a warning if ``replica-ignore-disk-write-errors`` is set.
        With synchronous replication, the replica always stays: its master needs its leases to
        serve reads, and knows from its acknowledgements what is durable.
        """
        engine = self._engine
        is_ignored = engine.config.boolean("replica-ignore-disk-write-errors")
        if not is_ignored and not engine.config.boolean("sync-replication"):
            engine.log.warning("Replica was unable to write command to disk.")
            self._end(1)
        if engine.ended_ns >= self._next_warning_ns:
            self._next_warning_ns = engine.ended_ns + DISK_WARNING_INTERVAL_NS
            engine.log.warning(
                "Replica is applying a command even though it is unable to write to disk."
            )

    def _handle_error(self, error: Error, name: bytes, remedy: str = "") -> None:
        """Log that a command failed, which means that the data probably differ from the master's.

        Stop executing the stream, or exit the process, if ``propagation-error-behavior`` says so.
        A command that ``skip-unsupported-data`` covers does not count as failed.
        """
        self._log_verbatim = None
        omission = describe_omission(name, error.text)
        if omission and self._engine.config.boolean(SKIP_DIRECTIVE):
            if self._omissions.add(omission):
                self._engine.log.warning(f"Skipping {omission}")
            return
        self._engine.statistics.unexpected += 1
        self._on_failure()
        self._engine.log.warning(
            "== CRITICAL == This replica is sending an error to its master: "
            f"'-{error.text.decode(errors='backslashreplace')}' after processing the command "
            f"'{name.decode(errors='backslashreplace')}'"
        )
        if remedy:
            self._engine.log.warning(remedy)
        behavior = propagation_error_behavior(self._engine.config)
        if behavior == RESYNC:
            self.halted = True
        elif behavior != IGNORE:
            self._engine.log.warning(
                "This replica panicked sending an error to its master after processing the command "
                f"'{name.decode(errors='backslashreplace')}'"
            )
            self._end(1)

    def _advance(self, requests: list[list[bytes]], used: int) -> bytes:
        """Return the bytes to append to the backlog, and hold back an open transaction.

        ``used`` is the total length of ``requests``, all of which have been executed.
        """
        parser = self._parser
        data = parser.data
        executed = used
        count = len(requests)
        if self.session.transaction is not None:
            # Leave out the open transaction. Its MULTI is in this chunk, or in an earlier one.
            begun = len(requests) - 1
            while begun >= 0 and (not requests[begun] or requests[begun][0].lower() != MULTI):
                begun -= 1
            executed = parser.end_of(begun) if begun >= 0 else 0
            count = max(begun, 0)
        self.message_bytes = self._measure_messages(requests, count)
        applied = b""
        if executed:
            applied = self._cut_frames(requests, executed) if self.frames else data[:executed]
            if self._open:
                applied = b"".join([*self._open, applied])
                self._open = []
                self._open_size = 0
        if executed < used:
            self._open.append(data[executed:used])
            self._open_size += used - executed
        return applied

    def _measure_messages(self, requests: list[list[bytes]], count: int) -> int:
        """Return the bytes of the messages with which the first ``count`` requests end."""
        size = 0
        while count and requests[count - 1]:
            name = requests[count - 1][0]
            if name in MESSAGES:
                size += self._parser.end_of(count) - self._parser.end_of(count - 1)
            elif name != FRAME:
                break
            count -= 1
        return size

    def _cut_frames(self, requests: list[list[bytes]], end: int) -> bytes:
        """Return the parser's data up to ``end``, without the control messages (SYNCFRAME)."""
        parser = self._parser
        parts: list[bytes] = []
        start = 0
        for index, argv in enumerate(requests):
            if argv and argv[0] == FRAME and any(argv is frame for frame in self.frames):
                parts.append(parser.data[start : parser.end_of(index)])
                start = parser.end_of(index + 1)
        parts.append(parser.data[start:end])
        return b"".join(parts)
