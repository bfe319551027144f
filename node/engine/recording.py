"""Records the replies to a router's writes, so that the router can fetch them after a failure.

A connection of a router is a *stream*, and a request is identified by the index of its reply in the
stream. The reply to a write is its *completion record* (RIFL, SOSP 2015).
`cluster/router/upstream/recovery.py` has the protocol. This module keeps its invariant: **a change
and its record are in one transaction of the command log.**

To that end, a request's changes are buffered while it runs, and then logged together with its
record. Consecutive requests for keys share one transaction and one log entry. While changes are
buffered (the log is *held*), the log lags behind the data. So they are written out (*released*)
before any command that could notice the lag, such as WAIT or BGSAVE.

A request that has changed nothing may safely run again, as long as no later request has changed
anything. So its record is logged only with the stream's next change.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final
from zlib import crc32

from sentrio.node.engine.command import NO_MANDATORY_KEYS, READONLY, Command
from sentrio.node.engine.command_log import NOT_LOGGED
from sentrio.node.engine.meter import is_oversized
from sentrio.node.engine.reply_marks import ACCESS_WRITE
from sentrio.node.protocol.resp import NO_REPLY, Error, Reply, encode

if TYPE_CHECKING:
    from sentrio.node.engine.command_log import CommandLog
    from sentrio.node.engine.session import Session
    from sentrio.node.system.stall_watch import StallWatch

MAX_RECORD_BYTES: Final = 1024 * 1024
# When the recorded replies that a router has not acknowledged on one connection exceed this size,
# only short new replies are kept. At twice this size, all replies are dropped.
MAX_UNACKNOWLEDGED_BYTES: Final = 8 * 1024 * 1024
MAX_WANTED: Final = 1024 * 1024  # the maximum number of replies that wait to be logged
SHORT_REPLY_BYTES: Final = 256
REPLY_OVERHEAD_BYTES: Final = 48
INDEX_BYTES: Final = 40  # the memory of one reply index: an int and its list slot
# Recorded in place of the reply if a request was executed, but its reply is not kept.
NOT_KEPT: Final = b""
MINUS: Final = 45

# The start of the push message with which a dying master names a request. The index follows.
FATAL_REQUEST: Final = b">2\r\n+fatal\r\n:"

STREAM_ENDED: Final = Error(b"TRYAGAIN The node's role has changed. Open a new connection")


def tag_stream(name: bytes) -> int:
    """Return a positive hash of a :class:`RecordedStream`'s name.

    If a request blocks the server for too long, this number identifies the request's connection.
    """
    return crc32(name) + 1


class RecordedStream:
    """The replies on one router connection that the router has not acknowledged yet.

    - ``name``: the ID in the shard of this stream. Empty if the node does not record the stream.
    - ``tag``: a positive hash of the name, which identifies the stream if one of its requests
      blocks the server for too long.
    - ``make_entry``: returns the request that logs the stream's newly recorded replies, and the
      index of its first unacknowledged reply.
    - ``is_ended``: the node's role has changed since the stream was opened, so its requests are
      refused.
    - ``floor``: the index of the first reply that is kept.
    - ``size``: the bytes of the kept replies.
    """

    __slots__ = (
        "session",
        "name",
        "tag",
        "make_entry",
        "is_ended",
        "floor",
        "size",
        "_replies",
        "_wanted",
        "_has_kept",
        "_early",
    )

    def __init__(
        self, session: Session, name: bytes, make_entry: Callable[[RecordedStream], list[bytes]]
    ) -> None:
        self.session = session
        self.name = name
        self.tag = tag_stream(name)
        self.make_entry = make_entry
        self.is_ended = False
        self.floor = 0
        self.size = 0
        self._replies: list[bytes] = []
        self._wanted: list[int] = []  # indices of the replies for the next log entry
        self._has_kept = False  # `_wanted` may have duplicates, and indices of future replies
        # The reply to log for a request whose reply has not been queued yet (:meth:`add_early`).
        self._early: bytes | None = None

    @property
    def next_index(self) -> int:
        """The index of the next reply."""
        return self.floor + len(self._replies)

    @property
    def last_index(self) -> int:
        """The highest reply index that :meth:`encode_records` may include."""
        return self.next_index - (self._early is None)

    @property
    def memory(self) -> int:
        """The memory in bytes of the kept replies, and of the indices that wait to be logged."""
        return self.size + INDEX_BYTES * len(self._wanted)

    def refuses(self, command: Command) -> bool:
        """Return whether to refuse a request because its reply could not be recorded."""
        if not self.is_ended:
            return False
        transaction = self.session.transaction
        if transaction is not None and command.name == b"exec":
            return any(self.refuses(queued.command) for queued in transaction.queue)
        return command.needs_stream

    def add(self, wire: bytes, is_wanted: bool) -> None:
        """Keep the next reply. With ``is_wanted``, include it in the stream's next log entry."""
        if self.size > MAX_UNACKNOWLEDGED_BYTES:
            if self.size > 2 * MAX_UNACKNOWLEDGED_BYTES:
                self.acknowledge(self.next_index)
            elif len(wire) > SHORT_REPLY_BYTES:
                wire = NOT_KEPT
        if is_wanted:
            self._wanted.append(self.floor + len(self._replies))
        self._replies.append(wire)
        self.size += len(wire) + REPLY_OVERHEAD_BYTES

    def add_early(self, wire: bytes) -> None:
        """Include ``wire`` in the next log entry, for a request whose reply is not queued yet."""
        self._early = wire

    def keep(self, index: int) -> None:
        """Include the reply with this index in the next log entry, even if it answers a read."""
        if self.name and index >= self.floor and len(self._wanted) < MAX_WANTED:
            self._wanted.append(index)
            self._has_kept = True

    def acknowledge(self, count: int) -> None:
        """Forget the first ``count`` replies of the stream."""
        known = min(count - self.floor, len(self._replies))
        if known <= 0:
            return
        for at in range(known):
            self.size -= len(self._replies[at]) + REPLY_OVERHEAD_BYTES
        del self._replies[:known]
        self.floor += known
        if self._wanted:
            self._wanted = [index for index in self._wanted if index >= self.floor]

    def encode_records(self) -> bytes:
        """Return the replies that wait to be logged, each as ``<index> <length> <reply>``."""
        end = self.next_index
        parts: list[bytes] = []
        wanted = self._wanted
        # Skip duplicates: a client may ask to keep the same index any number of times.
        for index in list(dict.fromkeys(wanted)) if self._has_kept else wanted:
            if index < end:
                wire = self._replies[index - self.floor]
                parts.append(b"%d %d %b" % (index, len(wire), wire))
        if self._early is not None:
            parts.append(b"%d %d %b" % (end, len(self._early), self._early))
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def take_records(self) -> bytes:
        """Return the result of :meth:`encode_records`, and mark those records as logged."""
        records = self.encode_records()
        end = self.next_index
        self._wanted = [index for index in self._wanted if index >= end]
        self._has_kept = len(self._wanted) > 0
        self._early = None
        return records


class StreamRequest:
    """A router's request, with the index of its reply."""

    __slots__ = ("stream", "index", "command", "argv", "transaction")

    def __init__(
        self, stream: RecordedStream, index: int, command: Command, argv: list[bytes]
    ) -> None:
        self.stream = stream
        self.index = index
        self.command = command
        self.argv = argv
        self.transaction = stream.session.transaction  # the queued commands, if it is an EXEC


def _may_write(request: StreamRequest) -> bool:
    command = request.command
    return request.transaction is not None or (
        command.needs_stream and not command.flags & READONLY
    )


def _measure_request(request: StreamRequest) -> int:
    queue = [] if request.transaction is None else request.transaction.queue
    requests = [request.argv, *[queued.argv for queued in queue]]
    return sum([len(word) for argv in requests for word in argv])


class Recorder:
    """Holds back the command log while a router's requests run, and adds their replies to it.

    Calls of :meth:`begin` and :meth:`end` nest, because a write may serve a blocked request of
    another stream. The outermost :meth:`end` writes the held commands to the log.

    - ``joins_requests``: whether consecutive requests may share a log entry.
    """

    __slots__ = (
        "joins_requests",
        "_mark",
        "_log",
        "_depth",
        "_writers",
        "_is_due",
        "_batch",
        "_is_running",
    )

    def __init__(self, log: CommandLog, stall_watch: StallWatch | None) -> None:
        self.joins_requests = True
        # The bound method is cached, because it is called for each request.
        self._mark: Callable[[int, int], None] | None = (
            None if stall_watch is None else stall_watch.mark
        )
        self._log = log
        self._depth = 0
        # The router connections that may have written since the commands in `CommandLog.held` were
        # last logged.
        self._writers: list[RecordedStream] = []
        self._is_due = False  # replies must be logged even if the data have not changed
        # The requests since the barriers last ran, one of which may be to blame for a failure.
        self._batch: list[StreamRequest] = []
        self._is_running = False  # the last of them has begun, and is not being logged yet

    def begin(self) -> None:
        """Buffer new commands instead of logging them, until the matching :meth:`end`."""
        self._depth += 1
        self._log.is_held = True

    def mark(self, tag: int, index: int) -> None:
        """Tell the stall watchdog, if any, the stream's tag and index of the running request."""
        mark = self._mark
        if mark is not None:
            mark(tag, index)

    def mark_running(self, stream: RecordedStream, command: Command, argv: list[bytes]) -> None:
        """Note which router request is about to run, in case it hangs or ends the server.

        The outermost :meth:`end` tells the watchdog that no request is running any more.
        """
        index = stream.next_index
        self.mark(stream.tag, index)
        self._batch.append(StreamRequest(stream, index, command, argv))
        self._is_running = True

    def end_batch(self) -> None:
        """Forget the requests so far, because the barriers have passed their changes on."""
        if self._batch:
            self._batch = []
            self._is_running = False

    def find_suspect(self, is_out_of_memory: bool) -> StreamRequest | None:
        """Return the request that has probably caused the exception that is being handled.

        Once the writes of a batch are logged together, only their size tells them apart.
        """
        if self._is_running:
            return self._batch[-1]
        writes = [each for each in self._batch if _may_write(each)]
        if len(writes) == 1 or (writes and is_out_of_memory):
            return max(writes, key=_measure_request)
        return None

    def begin_request(self, command: Command) -> None:
        """Start buffering a request's changes instead of logging them, as :meth:`begin` does.

        First log the changes that are already buffered, if this command could notice that the log
        lags behind the data.
        """
        if self._writers or self._log.held:
            if not _may_join(command) or not self.joins_requests:
                self._release()
        self._depth += 1
        # Buffer changes only for data commands and transactions. Other commands may take snapshots
        # or read replication offsets, and so need their changes to be logged at once.
        self._log.is_held = command.needs_stream or command.name in (b"exec", b"multi")

    def end(self) -> None:
        """Undo one :meth:`begin`. The outermost call logs the commands that were held back."""
        self._depth -= 1
        if not self._depth:
            self.mark(0, 0)
            self._release()
        self._log.is_held = self._depth > 0

    def _release(self) -> None:
        log = self._log
        self._is_running = False
        if self._writers:
            if log.held or self._is_due:
                try:
                    for stream in self._writers:
                        log.held.append((stream.session.db.index, stream.make_entry(stream)))
                except Exception:
                    log.fail_stop.stop(NOT_LOGGED)
                    raise
            self._writers = []
            self._is_due = False
        if log.held:
            log.release()

    def note_reply(self, stream: RecordedStream, start: int) -> None:
        """Keep the reply that has just been queued, from item ``start`` of ``Session.out``."""
        if not stream.name:
            return
        session = stream.session
        out = session.out
        wire = NOT_KEPT
        if len(out) == start + 1:
            if len(out[start]) <= MAX_RECORD_BYTES:
                wire = out[start]
        elif len(out) > start and len(out[start + 1]) <= MAX_RECORD_BYTES:
            wire = b"".join(out[start:])
        if session.marks.next & ACCESS_WRITE:
            stream.add(wire, True)
            if self._depth:
                self._note_writer(stream)
        else:
            # Record errors too. Without a record, the router might retry a refused write after a
            # later write has been executed, and so reorder the two.
            stream.add(wire, len(wire) > 0 and wire[0] == MINUS)

    def note_blocked(self, session: Session) -> None:
        """Record a write that goes on in the background (MIGRATE) as executed, without a reply."""
        if session.marks.next & ACCESS_WRITE and not session.engine.suspension.is_active:
            self._is_due = True
            self.note_early_reply(session, NO_REPLY)

    def note_early_reply(self, session: Session, reply: Reply) -> None:
        """Record a request's reply before it is queued. Pass NO_REPLY if the reply is unknown."""
        stream = session.stream
        if stream is not None and (self._log.held or self._is_due):
            protocol = session.protocol
            is_kept = reply is not NO_REPLY and not is_oversized(reply, protocol, MAX_RECORD_BYTES)
            stream.add_early(encode(reply, protocol) if is_kept else NOT_KEPT)
            self._note_writer(stream)

    def note_message(self, session: Session, has_receivers: bool) -> None:
        """Record the running request like a write, because it has published a message.

        The log does not otherwise show that the message was sent. A message without receivers is
        treated like a write that has changed nothing.
        """
        client = session.caller or session
        if client.stream is not None and client.stream.name:
            client.marks.next |= ACCESS_WRITE
            self._is_due = self._is_due or has_receivers

    def _note_writer(self, stream: RecordedStream) -> None:
        if not self._writers or self._writers[-1] is not stream:
            self._writers.append(stream)


def _may_join(command: Command) -> bool:
    """Return whether a command may share a log transaction with the requests before it.

    That is safe if it works only on its keys, and so cannot notice that the log lags behind the
    data.
    """
    if not command.access:
        return command.name in (b"multi", b"cluster|impersonate")
    if command.flags & NO_MANDATORY_KEYS:
        return False
    return command.only_key > 0 or (len(command.spec.keys) > 0 and command.name != b"migrate")
