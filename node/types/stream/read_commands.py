"""XREAD and XREADGROUP (Redis's ``t_stream.c``).

Both may block until there are new entries. Then they are executed again from their beginning. With
CLAIM, XREADGROUP also returns entries that have been pending for some time. If it blocks, it is
executed again when the first of them is due. The command log gets what XREADGROUP has changed: the
owners of the entries, and the group's position.
"""

from __future__ import annotations

from typing import Final

from librt.strings import BytesWriter

from sentrio.node.engine.arguments import SYNTAX_ERROR, cut_at_nul, find_typed, integer
from sentrio.node.engine.command import Group, KeySpec
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.meter import OVERSIZED
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import EVENT_STREAM
from sentrio.node.protocol.number import MAX_INTEGER
from sentrio.node.protocol.resp import (
    NULL_ARRAY,
    Encoded,
    Reply,
    ReplyError,
    encode,
)
from sentrio.node.types.stream.commands import encode_entries, stream_id, write_entry
from sentrio.node.types.stream.consumer_group import (
    NEVER,
    UNKNOWN,
    Consumer,
    ConsumerGroup,
    Pending,
)
from sentrio.node.types.stream.entry_block import Entry
from sentrio.node.types.stream.entry_id import GREATEST, format_id
from sentrio.node.types.stream.value import UNLIMITED, Stream

GROUP: Final = Group("stream")

NEW: Final = -1
"""In place of an ID: entries that were not yet delivered to the group."""


class _Order:
    """The arguments of XREAD or XREADGROUP.

    count     how many entries of each stream may be returned
    most      how many entries of all streams may be returned; 0: any number
    size      no more entries are added once the reply has this many bytes; 0: unlimited
    timeout   in milliseconds, 0 for none; -1 if the command does not block
    ack       new entries become pending
    idle      for how many milliseconds entries must have been pending to be claimed; -1: forever
    keys, at  the streams, and the index of the first one's ID
    group, consumer   their names, empty for XREAD
    """

    __slots__ = (
        "ack",
        "at",
        "consumer",
        "count",
        "group",
        "idle",
        "keys",
        "most",
        "size",
        "timeout",
    )

    def __init__(self, argv: list[bytes], grouped: bool, now: int) -> None:
        self.count = UNLIMITED
        self.most = 0
        self.size = 0
        self.timeout = -1
        self.ack = True
        self.idle = -1
        self.group = b""
        self.consumer = b""
        self.at = 0
        self.keys: list[bytes] = []
        has_group = False
        args = ArgumentCursor(argv, 1)
        while args.remaining():
            option = args.take_keyword()
            more = args.remaining()
            if option == b"block":
                self.timeout = _parse_timeout(args.take(), now)
            elif option == b"count":
                count = integer(args.take())
                self.count = count if count > 0 else UNLIMITED
            elif option == b"streams":
                if more % 2:
                    raise ReplyError(
                        b"ERR Unbalanced '%b' list of streams: for each stream key an ID%b must "
                        b"be specified."
                        % (argv[0].lower(), b" or '>'" if grouped else b", '+', or '$'")
                    )
                self.keys = args.take_many(more // 2)
                self.at = args.position
                break
            elif option == b"group" and more >= 2:
                if not grouped:
                    raise _refuse(b"GROUP")
                self.group = args.take()
                self.consumer = args.take()
                has_group = True
            elif option == b"noack":
                if not grouped:
                    raise _refuse(b"NOACK")
                self.ack = False
            elif option == b"claim" and more:
                if not grouped:
                    raise _refuse(b"CLAIM")
                self.idle = _parse_idle(args.take())
            elif option == b"maxcount":
                self.most = _parse_limit(args.take(), b"MAXCOUNT")
            elif option == b"maxsize":
                self.size = _parse_limit(args.take(), b"MAXSIZE")
            else:
                raise ReplyError(SYNTAX_ERROR)
        if not self.keys:
            raise ReplyError(SYNTAX_ERROR)
        if grouped and not has_group:
            raise ReplyError(b"ERR Missing GROUP option for XREADGROUP")
        if self.most and self.most < self.count < UNLIMITED:
            raise ReplyError(b"ERR MAXCOUNT must be greater than or equal to COUNT")


def _refuse(option: bytes) -> ReplyError:
    return ReplyError(
        b"ERR The %b option is only supported by XREADGROUP. You called XREAD instead." % option
    )


def _parse_limit(argument: bytes, option: bytes) -> int:
    limit = integer(argument)
    if limit <= 0:
        raise ReplyError(b"ERR %b must be a positive integer" % option)
    return limit


def _parse_idle(argument: bytes) -> int:
    idle = integer(argument, b"ERR min-idle-time is not an integer or out of range")
    if idle < 0:
        raise ReplyError(b"ERR min-idle-time must be a positive integer")
    return idle


def _parse_timeout(argument: bytes, now: int) -> int:
    timeout = integer(argument, b"ERR timeout is not an integer or out of range")
    if timeout < 0:
        raise ReplyError(b"ERR timeout is negative")
    if timeout > MAX_INTEGER - now:
        raise ReplyError(b"ERR timeout is out of range")
    return timeout


class _Answer:
    """The entries found so far, encoded: a map from keys to entries, or an array of such pairs."""

    __slots__ = ("_count", "_found", "_max_size", "_order", "_out", "_protocol")

    def __init__(self, ctx: Session, order: _Order) -> None:
        self._protocol = ctx.protocol
        self._max_size = ctx.engine.output_limits.find_reply_limit(
            ctx
        )  # a request may repeat a key many times
        self._order = order
        self._count = 0  # streams
        self._found = 0  # entries
        self._out = BytesWriter()

    def limit(self, count: int) -> int:
        """Return how many entries of the next stream may be added, up to ``count``."""
        if not self.has_room(0, 0):
            return 0
        most = self._order.most
        return min(count, most - self._found) if most else count

    def has_room(self, found: int, size: int) -> bool:
        """Return whether another entry may follow ``found`` entries of the next stream.

        These have ``size`` bytes. Like in Redis, the last entry may exceed MAXSIZE.
        """
        limit = self._order.size
        return not limit or not self._found + found or len(self._out) + size < limit

    def read(self, value: Stream, start: int, count: int, found: int, size: int) -> list[Entry]:
        """Return the entries from the ID ``start`` on that MAXSIZE permits after such entries."""
        out = BytesWriter()
        entries: list[Entry] = []
        while len(entries) < count and self.has_room(found + len(entries), size + len(out)):
            following = value.read(start, GREATEST, 1)
            if not following:
                break
            write_entry(out, following[0])
            entries += following
            start = following[0].id + 1
        return entries

    def add(self, name: bytes, entries: Encoded, found: int) -> None:
        """Add ``found`` entries of a stream."""
        out = self._out
        if not 0 < self._max_size <= len(out):
            if self._protocol == 2:
                out.write(b"*2\r\n")
            out.write(encode(name, 2))
            out.write(entries.wire)
        self._count += 1
        self._found += found

    def finish(self) -> Reply:
        """Return the reply, or None if nothing was found."""
        if not self._count:
            return None
        if 0 < self._max_size <= len(self._out):
            return OVERSIZED
        head = b"*%d\r\n" if self._protocol == 2 else b"%%%d\r\n"
        return Encoded(head % self._count + self._out.getvalue())


@GROUP.command(
    "xread",
    -4,
    "readonly blocking",
    keys=[KeySpec("RO access", keyword=b"STREAMS", start=1, last=-1, limit=2)],
    since="5.0.0",
    complexity="O(N) for N entries returned.",
    summary="Returns the entries of streams after given IDs, blocking until there are some.",
    syntax=(
        "[COUNT count] [MAXCOUNT maxcount:integer]@8.10.0 [MAXSIZE maxsize:integer]@8.10.0"
        " [BLOCK milliseconds] STREAMS streams=<key [key ...] id:string [id:string ...]>"
    ),
    history=[("8.10.0", "New options `MAXCOUNT` and `MAXSIZE`.")],
)
def xread(ctx: Session, argv: list[bytes]) -> Reply:
    order = _Order(argv, False, ctx.now)
    db = ctx.db
    at = order.at
    waiting = argv
    answer = _Answer(ctx, order)
    for name in order.keys:
        value = find_typed(db, name, Stream)
        argument = argv[at]
        count = answer.limit(order.count) if order.most or order.size else order.count
        start = 0
        if argument == b"$":
            # After the wait, this must still be the last ID of now.
            if waiting is argv:
                waiting = argv.copy()
            start = 0 if value is None else value.last
            waiting[at] = format_id(start)
        elif argument == b"+":
            if value is not None and value.length and count:
                answer.add(name, encode_entries(value.read_back(0, GREATEST, 1)), 1)
            count = 0
        elif argument == b">":
            raise ReplyError(
                b"ERR The > ID can be specified only when calling XREADGROUP using the GROUP "
                b"<group> <consumer> option."
            )
        else:
            start = stream_id(argument)
        if value is not None and count and start < value.last:
            if order.size:
                entries = answer.read(value, start + 1, count, 0, 0)
            else:
                entries = value.read(start + 1, GREATEST, count)
            if entries:
                answer.add(name, encode_entries(entries), len(entries))
        at += 1
    reply = answer.finish()
    if reply is not None:
        return reply
    if order.timeout < 0:
        return NULL_ARRAY
    return ctx.engine.blocking.wait_for_keys(
        ctx, waiting, order.keys, Stream, order.timeout, NULL_ARRAY
    )


@GROUP.command(
    "xreadgroup",
    -7,
    "write blocking",
    keys=[KeySpec("RO access", keyword=b"STREAMS", start=4, last=-1, limit=2)],
    since="5.0.0",
    complexity="O(N) for N entries returned.",
    summary=(
        "Returns entries that no consumer of a group has received, blocking until there are some, "
        "or those that a consumer has not acknowledged."
    ),
    syntax=(
        "GROUP group_consumer=<group:string consumer:string> [COUNT count]"
        " [MAXCOUNT maxcount:integer]@8.10.0 [MAXSIZE maxsize:integer]@8.10.0"
        " [BLOCK milliseconds] [CLAIM min-idle-time:integer]@8.4.0 [NOACK]"
        " STREAMS streams=<key [key ...] id:string [id:string ...]>"
    ),
    history=[
        ("8.4.0", "New option `CLAIM`."),
        ("8.10.0", "New options `MAXCOUNT` and `MAXSIZE`."),
    ],
)
def xreadgroup(ctx: Session, argv: list[bytes]) -> Reply:
    order = _Order(argv, True, ctx.now)
    db = ctx.db
    at = order.at
    # Nothing may change before all arguments have been checked.
    streams: list[Stream] = []
    starts: list[int] = []
    for name in order.keys:
        value = find_typed(db, name, Stream)
        if value is None or order.group not in value.groups:
            raise ReplyError(
                b"NOGROUP No such key '%b' or consumer group '%b' in XREADGROUP with GROUP option"
                % (cut_at_nul(name), cut_at_nul(order.group))
            )
        streams.append(value)
        starts.append(_find_start(argv[at]))
        at += 1
    ctx.propagate_nothing()
    answer = _Answer(ctx, order)
    for name, value, start in zip(order.keys, streams, starts, strict=True):
        count = answer.limit(order.count) if order.most or order.size else order.count
        if not count:
            break
        group = value.groups[order.group]
        known = len(group.consumers)
        consumer = meet_consumer(ctx, name, value, group, order.consumer)
        owned = 0
        if start != NEW:
            _read_history(ctx, name, order, value, group, consumer, start, count, answer)
            db.adjusted(name, value)
        elif order.idle >= 0:
            owned = _read_both(ctx, name, order, value, group, consumer, count, answer)
        elif group.last < value.last:
            if order.size:
                entries = answer.read(value, group.last + 1, count, 0, 0)
            else:
                entries = value.read(group.last + 1, GREATEST, count)
            if entries:
                _deliver(ctx, name, order, value, group, consumer, entries)
                answer.add(name, encode_entries(entries), len(entries))
                db.adjusted(name, value)
                owned = len(entries) if order.ack else 0
        if not owned and len(group.consumers) > known:
            # Otherwise XCLAIM creates the consumer.
            ctx.propagate(b"XGROUP", b"CREATECONSUMER", name, order.group, order.consumer)
    reply = answer.finish()
    if reply is not None:
        return reply
    if order.timeout < 0:
        return NULL_ARRAY
    reply = ctx.engine.blocking.wait_for_keys(
        ctx, argv, order.keys, Stream, order.timeout, NULL_ARRAY, True
    )
    if order.idle >= 0 and ctx.blocked is not None:
        _return_when_due(ctx, order, streams)
    return reply


def _find_start(argument: bytes) -> int:
    """Return the ID after which a consumer's pending entries are returned, or NEW."""
    if argument == b">":
        return NEW
    if argument == b"$" or argument == b"+":
        raise ReplyError(
            b"ERR The %b ID is meaningless in the context of XREADGROUP: you want to read the "
            b"history of this consumer by specifying a proper ID, or use the > ID to get new "
            b"messages. The %b ID would just return an empty result set." % (argument, argument)
        )
    identifier = stream_id(argument)
    # Nothing can follow the greatest ID, which Redis does not distinguish from ">".
    return NEW if identifier == GREATEST else identifier


def meet_consumer(
    ctx: Session, name: bytes, value: Stream, group: ConsumerGroup, consumer_name: bytes
) -> Consumer:
    """Return a consumer of the stream ``value`` at the key ``name``, which is seen now.

    It is created if it does not exist.
    """
    consumer = group.consumers.get(consumer_name)
    if consumer is None:
        consumer = value.create_consumer(group, consumer_name, ctx.now)
        ctx.db.adjusted(name, value)
        ctx.db.notify(EVENT_STREAM, b"xgroup-createconsumer", name)
    consumer.seen = ctx.now
    return consumer


def _read_history(
    ctx: Session,
    name: bytes,
    order: _Order,
    value: Stream,
    group: ConsumerGroup,
    consumer: Consumer,
    start: int,
    count: int,
    answer: _Answer,
) -> None:
    """Add entries to the answer that are pending for a consumer, which counts as another delivery.

    Entries that were deleted meanwhile have no fields.
    """
    out = BytesWriter()
    found = 0
    pending = consumer.pending
    note = pending.seek(start + 1)
    while note is not None and found < count and answer.has_room(found, len(out)):
        entry = value.get(note.id)
        if entry is None:
            out.write(b"*2\r\n")
            out.write(encode(format_id(note.id), 2))
            out.write(encode(NULL_ARRAY, ctx.protocol))
        else:
            write_entry(out, entry)
            group.redeliver(note, ctx.now)
            note.count_delivery()
            if ctx.engine.command_log.readers:
                log_claim(ctx, name, order.group, group, note, format_id(note.id))
        found += 1
        note = pending.seek(note.id + 1)
    answer.add(name, Encoded(b"*%d\r\n" % found + out.getvalue()), found)


def _deliver(
    ctx: Session,
    name: bytes,
    order: _Order,
    value: Stream,
    group: ConsumerGroup,
    consumer: Consumer,
    entries: list[Entry],
) -> None:
    """Advance a group over new entries, and make them pending for a consumer."""
    now = ctx.now
    logs = bool(ctx.engine.command_log.readers)
    fresh = 0
    consumer.active = now
    for entry in entries:
        identifier = entry.id
        # Entries that were trimmed before the group got them count as read.
        if group.read != UNKNOWN and group.last >= value.first and not value.has_gap(group.last):
            group.read += 1
        else:
            group.read = value.count_up_to(identifier)
        group.last = identifier
        if order.ack:
            # It is already pending if XGROUP SETID has set the group back.
            note = group.pending.get(identifier)
            if note is None:
                note = group.deliver(identifier, consumer, now, 1)
                fresh += 1
            else:
                group.reassign(note, consumer, now)
                note.count = 1
            if logs:
                log_claim(ctx, name, order.group, group, note, format_id(identifier))
    value.settle_pending(fresh)
    if logs:
        log_position(ctx, name, order.group, group)
    if group.queue is not None:
        notify_claimers(ctx, name, group)


# CLAIM.


def _read_both(
    ctx: Session,
    name: bytes,
    order: _Order,
    value: Stream,
    group: ConsumerGroup,
    consumer: Consumer,
    count: int,
    answer: _Answer,
) -> int:
    """Add pending entries that are old enough to the answer, then new ones.

    Each is followed by the milliseconds since its last delivery, and the number of deliveries.
    Return how many entries have become the consumer's.
    """
    out = BytesWriter()
    claimed = _claim(ctx, name, order, value, group, consumer, count, answer, out)
    entries: list[Entry] = []
    if claimed < count and group.last < value.last:
        if order.size:
            entries = answer.read(value, group.last + 1, count - claimed, claimed, len(out))
        else:
            entries = value.read(group.last + 1, GREATEST, count - claimed)
        if entries:
            _deliver(ctx, name, order, value, group, consumer, entries)
            for entry in entries:
                _write_delivery(out, entry, 0, 0)
    value.settle_queue(group)
    found = claimed + len(entries)
    if found:
        answer.add(name, Encoded(b"*%d\r\n" % found + out.getvalue()), found)
        ctx.db.adjusted(name, value)
    return found if order.ack else claimed


def _claim(
    ctx: Session,
    name: bytes,
    order: _Order,
    value: Stream,
    group: ConsumerGroup,
    consumer: Consumer,
    count: int,
    answer: _Answer,
    out: BytesWriter,
) -> int:
    """Deliver pending entries that are old enough to a consumer, and return their number.

    Entries that were deleted meanwhile stay pending.
    """
    now = ctx.now
    queue = group.open_queue()
    notes: list[Pending] = []
    while len(notes) < count and answer.has_room(len(notes), len(out)):
        note = queue.first()
        if note is None or now - note.time < order.idle:
            break
        queue.skip()
        entry = value.get(note.id)
        if entry is not None:
            _write_delivery(out, entry, max(now - note.time, 0), note.count)
            notes.append(note)
    # With an idle time of 0, they would be found again if they were delivered at once.
    for note in notes:
        group.reassign(note, consumer, now)
        note.count_delivery()
        log_claim(ctx, name, order.group, group, note, format_id(note.id))
    if notes:
        consumer.active = now
        notify_claimers(ctx, name, group)
    return len(notes)


def _write_delivery(out: BytesWriter, entry: Entry, idle: int, count: int) -> None:
    own = BytesWriter()
    write_entry(own, entry)
    # An array of four elements in place of two.
    out.write(b"*4")
    out.write(own.getvalue()[2:])
    out.write(b":%d\r\n:%d\r\n" % (idle, count))


def _return_when_due(ctx: Session, order: _Order, streams: list[Stream]) -> None:
    """Let the blocked command run again as soon as a pending entry is old enough."""
    soonest = NEVER
    for value in streams:
        queue = value.groups[order.group].open_queue()
        note = queue.first()
        while note is not None and note.id not in value:
            queue.skip()
            note = queue.first()
        queue.promised = NEVER if note is None else note.time
        soonest = min(soonest, queue.promised)
    if soonest != NEVER:
        wait = ctx.blocked
        assert wait is not None
        ctx.engine.blocking.resume_after(wait, max(soonest + order.idle - ctx.now, 1))


def notify_claimers(ctx: Session, name: bytes, group: ConsumerGroup) -> None:
    """Let blocked readers look again if an entry will be old enough earlier than they expect."""
    queue = group.queue
    if queue is not None and queue.hastened:
        queue.hastened = False
        ctx.db.signal_ready(name)


def log_claim(
    ctx: Session, name: bytes, group_name: bytes, group: ConsumerGroup, note: Pending, text: bytes
) -> None:
    """Log the state of a pending entry. ``text`` is its ID.

    If it has no owner, it was deleted, and is no longer pending now.
    """
    if note.owner is None:
        ctx.propagate(b"XACK", name, group_name, text)
        return
    ctx.propagate(
        *(b"XCLAIM", name, group_name, note.owner, b"0", text, b"TIME", b"%d" % note.time),
        *(b"RETRYCOUNT", b"%d" % note.count, b"FORCE", b"JUSTID", b"LASTID", format_id(group.last)),
    )


def log_position(ctx: Session, name: bytes, group_name: bytes, group: ConsumerGroup) -> None:
    """Log how far a group has read."""
    ctx.propagate(
        *(b"XGROUP", b"SETID", name, group_name, format_id(group.last)),
        *(b"ENTRIESREAD", b"%d" % group.read),
    )
