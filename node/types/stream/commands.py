"""Stream commands that add, read and delete entries (Redis's ``t_stream.c``).

XADD is propagated with the ID that it generated, and approximate trimming with an exact threshold.
A replica therefore keeps the same entries even if its block boundaries differ.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from librt.strings import BytesWriter
from mypy_extensions import mypyc_attr

from sentrio.node.engine.arguments import (
    NO_SUCH_KEY,
    SYNTAX_ERROR,
    WRONG_TYPE,
    arity_error,
    find_typed,
    find_typed_for_write,
    integer,
)
from sentrio.node.engine.command import Group, key
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.offloading import LOOKUP_NS, BatchedArray, offload_elements
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import EVENT_STREAM
from sentrio.node.protocol.resp import (
    NULL_ARRAY,
    OK,
    Encoded,
    Reply,
    ReplyError,
    encode,
)
from sentrio.node.types.stream.consumer_group import ConsumerGroup
from sentrio.node.types.stream.entry_block import StreamEntry
from sentrio.node.types.stream.entry_id import (
    MAX_ID,
    MAX_ID_BYTES,
    MAX_UINT64,
    format_id,
    parse_id,
    parse_id_part,
)
from sentrio.node.types.stream.producers import derive_iid
from sentrio.node.types.stream.references import KEEP_REFERENCES, POLICIES, ReferencePolicy
from sentrio.node.types.stream.value import BEYOND_MAX_ID, UNLIMITED, Stream

GROUP: Final = Group("stream")

AUTO_ID: Final = -1
"""Stands for ``*``: generate the new entry's ID from the current time."""

INVALID_ID: Final = b"ERR Invalid stream ID specified as stream command argument"

# Without LIMIT, approximate trimming deletes the entries of at most this many blocks.
TRIM_LIMIT_BLOCKS: Final = 100
MAX_TRIM_LIMIT: Final = 1_000_000
FALLBACK_TRIM_LIMIT: Final = 10_000  # used if stream-node-max-entries is 0


# Arguments and replies that the stream commands share.


def stream_id(argument: bytes, default_sequence: int = 0) -> int:
    """Parse an ID or raise INVALID_ID. ``default_sequence`` completes a bare timestamp."""
    identifier = parse_id(argument, default_sequence)
    if identifier is None:
        raise ReplyError(INVALID_ID)
    return identifier


def range_start(argument: bytes) -> int:
    """Parse the start of a range into an inclusive ID. Accepts "-", "+" and a "(" prefix."""
    if argument == b"-":
        return 0
    if argument == b"+":
        return MAX_ID
    if argument[:1] == b"(" and len(argument) > 1:
        identifier = stream_id(argument[1:]) + 1
        if identifier > MAX_ID:
            raise ReplyError(b"ERR invalid start ID for the interval")
        return identifier
    return stream_id(argument)


def range_end(argument: bytes) -> int:
    """Parse the end of a range into an inclusive ID. Accepts "-", "+" and a "(" prefix."""
    if argument == b"+":
        return MAX_ID
    if argument == b"-":
        return 0
    if argument[:1] == b"(" and len(argument) > 1:
        identifier = stream_id(argument[1:], MAX_UINT64) - 1
        if identifier < 0:
            raise ReplyError(b"ERR invalid end ID for the interval")
        return identifier
    return stream_id(argument, MAX_UINT64)


def encode_entries(entries: list[StreamEntry]) -> Encoded:
    """Encode an array of entries. The bytes are the same in RESP2 and RESP3."""
    return Encoded(encode([_describe(entry) for entry in entries], 2))


def write_entry(out: BytesWriter, entry: StreamEntry) -> None:
    """Write an entry in RESP, as ``[id, [field, value, ...]]``."""
    out.write(encode(_describe(entry), 2))


def _describe(entry: StreamEntry) -> list[Reply]:
    return [b"%d-%d" % (entry.time, entry.sequence), entry.words]


@mypyc_attr(acyclic=True, free_list_len=1)
class _AddTrimOptions:
    """The options of XADD and XTRIM.

    id_index         the index of XADD's ID argument, which follows the options
    create           whether XADD may create the stream (no NOMKSTREAM)
    threshold_index  the index of the MAXLEN or MINID threshold; 0 if not trimming
    max_length       the number of entries to keep; 0 with MINID
    min_id           entries with lower IDs are deleted; BEYOND_MAX_ID with MAXLEN
    exact            false with ``~``, which deletes only whole blocks
    limit            the maximum number of entries to delete; 0 for no limit
    id               the new entry's ID, or AUTO_ID
    auto_sequence    whether the ID has the form ``<ms>-*``
    policy           KEEPREF, DELREF or ACKED, in lower case; empty if not given
    producer         the producer ID of IDMP or IDMPAUTO; empty if not given
    iid              the entry's idempotent ID; with IDMPAUTO, empty until it is derived
    """

    __slots__ = (
        *(
            "id_index",
            "min_id",
            "create",
            "exact",
            "id",
            "limit",
            "max_length",
            "auto_sequence",
            "threshold_index",
        ),
        *("_references", "iid", "policy", "producer"),
    )

    def __init__(self, ctx: Session, argv: list[bytes], is_xadd: bool) -> None:
        self.create = True
        self.threshold_index = 0
        self.max_length = 0
        self.min_id = BEYOND_MAX_ID
        self.exact = True
        self.limit = -1
        self.id = AUTO_ID
        self.auto_sequence = False
        self.policy = b""
        self.producer = b""
        self.iid = b""
        self._references: ReferencePolicy | None = None
        self.id_index = len(argv)
        args = ArgumentCursor(argv, 2)
        while args.remaining():
            option = args.take_keyword()
            left = args.remaining()
            if option == b"maxlen" and left:
                self.max_length = integer(self._take_threshold(args))
                if self.max_length < 0:
                    raise ReplyError(b"ERR The MAXLEN argument must be >= 0.")
            elif option == b"minid" and left:
                self.min_id = stream_id(self._take_threshold(args))
            elif option == b"limit" and left:
                self.limit = integer(args.take())
                if self.limit < 0:
                    raise ReplyError(b"ERR The LIMIT argument must be >= 0.")
            elif option == b"nomkstream" and is_xadd:
                self.create = False
            elif option in POLICIES and not self.policy:
                self.policy = option
            elif option == b"idmpauto" and left and is_xadd:
                self._set_producer(args.take(), b"IDMPAUTO")
            elif option == b"idmp" and left >= 2 and is_xadd:
                self._set_producer(args.take(), b"IDMP")
                self.iid = args.take()
                if not self.iid:
                    raise ReplyError(b"ERR syntax error, IDMP requires a non-empty idempotent ID")
            elif is_xadd:
                self.id_index = args.position - 1
                break
            else:
                raise ReplyError(SYNTAX_ERROR)
        if self.id_index < len(argv) and argv[self.id_index] != b"*":
            self._parse_id(argv[self.id_index])
            if self.producer and not ctx.is_replaying:
                raise ReplyError(
                    b"ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs"
                )
        self._check_limit(ctx, is_xadd)

    def _set_producer(self, producer: bytes, option: bytes) -> None:
        if self.producer:
            raise ReplyError(b"ERR syntax error, IDMP/IDMPAUTO specified multiple times")
        if not producer:
            raise ReplyError(b"ERR syntax error, %b requires a non-empty producer ID" % option)
        self.producer = producer

    def _parse_id(self, argument: bytes) -> None:
        if argument.endswith(b"-*") and len(argument) <= MAX_ID_BYTES:
            time = parse_id_part(argument[:-2])
            if time is None:
                raise ReplyError(INVALID_ID)
            self.id = time << 64
            self.auto_sequence = True
        else:
            self.id = stream_id(argument)

    def _take_threshold(self, args: ArgumentCursor) -> bytes:
        """Take the threshold after MAXLEN or MINID, and the ``~`` or ``=`` before it."""
        if self.threshold_index:
            raise ReplyError(
                b"ERR syntax error, MAXLEN and MINID options at the same time are not compatible"
            )
        if args.remaining() >= 2 and args.peek() in (b"~", b"="):
            self.exact = args.take() == b"="
        self.threshold_index = args.position
        return args.take()

    def _check_limit(self, ctx: Session, is_xadd: bool) -> None:
        if self.limit > 0 and not self.threshold_index:
            raise ReplyError(
                b"ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
            )
        if not is_xadd and not self.threshold_index:
            raise ReplyError(b"ERR syntax error, XTRIM must be called with a trimming strategy")
        if ctx.is_replaying:
            # The command comes from the master or the AOF. Its threshold already reflects the LIMIT
            # that applied when the command first ran.
            self.limit = 0
        elif self.limit >= 0:
            if self.exact:
                raise ReplyError(
                    b"ERR syntax error, LIMIT cannot be used without the special ~ option"
                )
        elif self.exact:
            self.limit = 0
        else:
            entries = ctx.engine.keyspace.limits.stream_node_max_entries
            self.limit = min(TRIM_LIMIT_BLOCKS * entries or FALLBACK_TRIM_LIMIT, MAX_TRIM_LIMIT)

    def trim(self, value: Stream) -> int:
        """Trim a stream and return how many entries were deleted."""
        if self.policy in (b"", KEEP_REFERENCES):
            return value.trim(self.max_length, self.min_id, self.exact, self.limit)
        self._references = ReferencePolicy(value.edit_groups(), self.policy)
        return value.trim_with_policy(self.max_length, self.min_id, self.limit, self._references)

    def propagate_acks_and_rewrite(self, ctx: Session, name: bytes, value: Stream) -> list[bytes]:
        """Propagate XACKs for the pending entries that :meth:`trim` removed. Return trim options.

        The returned options make a replica delete the same entries. Older servers also understand
        these options, unless the trim skipped entries that groups still reference.
        """
        references = self._references
        if references is not None:
            propagate_acks(ctx, name, references)
            if references.has_skipped:
                return [b"MINID", b"=", format_id(references.last_id + 1), b"ACKED"]
        return [b"MAXLEN", b"=", b"%d" % value.length]

    def idmp_arguments(self) -> list[bytes]:
        """Return the arguments ``IDMP pid iid``, or an empty list if there is no producer."""
        return [b"IDMP", self.producer, self.iid] if self.producer else []

    def make_exact(self, argv: list[bytes], value: Stream) -> list[bytes]:
        """Rewrite an approximate (``~``) trim as an exact one that deletes the same entries."""
        words = argv.copy()
        words[self.threshold_index - 1] = b"="
        if self.min_id == BEYOND_MAX_ID:
            words[self.threshold_index] = b"%d" % value.length
        else:
            # The new MINID is the first ID of the oldest remaining block, even if that entry has
            # been deleted.
            first = value.blocks[0].first_id if value.blocks else MAX_ID
            words[self.threshold_index] = format_id(first)
        return words


def propagate_acks(ctx: Session, name: bytes, references: ReferencePolicy) -> None:
    """Propagate XACK for the pending entries that a deletion has removed from their groups."""
    for group, identifiers in references.acknowledged.items():
        ctx.propagate([b"XACK", name, group, *[format_id(each) for each in identifiers]])


# Writing.


@GROUP.command(
    "xadd",
    -5,
    "write denyoom fast",
    keys=[key("RW update", notes="Counts as an update, since trimming deletes entries")],
    traits="always_writes appends",
    since="5.0.0",
    complexity="O(1), and O(N) for N entries that are trimmed.",
    summary="Appends an entry to a stream, which is created if it does not exist.",
    syntax=(
        "key [NOMKSTREAM]@6.2.0 condition=[KEEPREF | DELREF | ACKED]"
        " idmp=[IDMPAUTO pid:string | IDMP idmp=<pid:string iid:string>]@8.6.0"
        " trim=[strategy=<MAXLEN | MINID@6.2.0> [= | ~] threshold:string"
        " [LIMIT count]@6.2.0] id_or_auto=<* | id:string>"
        " field:string value:string field_value=[field:string value:string ...]"
    ),
    history=[
        ("6.2.0", "New options `NOMKSTREAM`, `MINID` and `LIMIT`."),
        ("7.0.0", "IDs of the form `<ms>-*`."),
        ("8.2.0", "New options `KEEPREF`, `DELREF` and `ACKED`."),
        ("8.6.0", "New options `IDMP` and `IDMPAUTO`."),
    ],
    tips=["nondeterministic_output"],
)
def xadd(ctx: Session, argv: list[bytes]) -> Reply:
    options: _AddTrimOptions | None = None
    given = AUTO_ID
    auto_sequence = False
    at = 2
    if argv[2] != b"*":
        options = _AddTrimOptions(ctx, argv, True)
        given = options.id
        auto_sequence = options.auto_sequence
        at = options.id_index
    words = argv[at + 1 :]
    if not words or len(words) % 2:
        raise arity_error(b"xadd")
    if given == 0 and not auto_sequence:
        raise ReplyError(b"ERR The ID specified in XADD must be greater than 0-0")
    db = ctx.db
    name = argv[1]
    value = db.find_for_write(name)
    if value is None:
        if options is not None and not options.create:
            return None
        stream = Stream(db.keyspace.limits)
    elif isinstance(value, Stream):
        stream = value
    else:
        raise ReplyError(WRONG_TYPE)
    if options is not None and options.producer:
        known = _find_duplicate(ctx, stream, options, words)
        if known >= 0:
            return _reply_to_duplicate(ctx, argv, stream, at, known)
    identifier = _choose_id(stream.last_id, given, auto_sequence, ctx.now)
    if not stream.add(identifier, words):
        raise ReplyError(b"ERR Elements are too large to be stored")
    if stream.ambiguous_id == identifier:
        db.reindex(name, stream)
    text = format_id(identifier)
    trimmed = 0
    had_producers = stream.producers is not None
    if options is not None:
        if options.threshold_index:
            trimmed = options.trim(stream)
        if options.producer:
            now = 0 if ctx.is_replaying else ctx.now
            stream.record_iid(options.producer, options.iid, identifier, now)
            db.reindex(name, stream)
    if value is None:
        db.put(name, stream)
        db.changed(name, None, EVENT_STREAM, b"xadd")
    else:
        db.changed(name, stream, EVENT_STREAM, b"xadd")
        if db.blocking_keys:
            db.signal_ready(name)
    if trimmed:
        db.notify(EVENT_STREAM, b"xtrim", name)
    if ctx.engine.command_log.readers:
        logged = argv
        if options is not None and options.policy:
            # Propagate without KEEPREF, DELREF or ACKED, which older servers do not know.
            trim_args = options.propagate_acks_and_rewrite(ctx, name, stream) if trimmed else []
            logged = [argv[0], name, *options.idmp_arguments(), *trim_args, text, *words]
        else:
            if options is not None and options.threshold_index and not options.exact:
                logged = options.make_exact(argv, stream)
            if given == AUTO_ID or auto_sequence:
                if logged is argv:
                    logged = argv.copy()
                logged[at] = text
        if logged is not argv:
            ctx.propagate(logged)
        if options is not None and options.producer and not had_producers and not ctx.is_replaying:
            propagate_producer_limits(ctx, name, stream)
            # Propagate the idempotent ID again. On a replica that had other IDMP limits, the
            # XCFGSET that was just propagated clears the recorded idempotent IDs.
            if identifier in stream:
                ctx.propagate([b"XIDMPRECORD", name, options.producer, options.iid, text])
    return text


def propagate_producer_limits(ctx: Session, name: bytes, value: Stream) -> None:
    """Propagate the stream's IDMP-DURATION and IDMP-MAXSIZE as XCFGSET.

    A replica or an AOF replay would otherwise use its own configured defaults.
    """
    producers = value.get_producers()
    ctx.propagate(
        [
            b"XCFGSET",
            name,
            b"IDMP-DURATION",
            b"%d" % producers.duration,
            b"IDMP-MAXSIZE",
            b"%d" % producers.max_size,
        ]
    )


def _find_duplicate(
    ctx: Session, stream: Stream, options: _AddTrimOptions, words: list[bytes]
) -> int:
    """Return the ID of the entry that the producer has already added, or -1."""
    if not options.iid:
        options.iid = derive_iid(words)
    producers = stream.get_producers()
    if not ctx.is_replaying:
        known = producers.find(options.producer, options.iid, ctx.now)
        return -1 if known is None else known
    # The command comes from the master or the AOF, so its entry ID shows whether the master saw a
    # duplicate. Follow the master's decision, regardless of which idempotent IDs this server still
    # tracks.
    known = producers.find(options.producer, options.iid, 0)
    if options.id == AUTO_ID:
        # Redis 8.8.0 propagates a duplicate with the ID "*".
        return stream.last_id if known is None else known
    return options.id if options.id <= stream.last_id or options.id == known else -1


def _reply_to_duplicate(
    ctx: Session, argv: list[bytes], stream: Stream, at: int, known: int
) -> bytes:
    """Count a duplicate XADD, and return ``known``, the original entry's ID, formatted.

    ``argv[at]`` is the command's ID argument.
    """
    text = format_id(known)
    stream.ensure_producers().duplicates += 1
    ctx.db.reindex(argv[1], stream)
    ctx.db.changed_quietly(argv[1], stream)
    logged = argv.copy()
    logged[at] = text
    ctx.propagate(logged)
    return text


def _choose_id(last: int, given: int, auto_sequence: bool, now: int) -> int:
    """Return the ID for a new entry. ``given`` is AUTO_ID, a complete ID, or just a timestamp."""
    if last == MAX_ID:
        raise ReplyError(
            b"ERR The stream has exhausted the last possible ID, unable to add more items"
        )
    if given == AUTO_ID:
        identifier = now << 64
        return identifier if identifier > last else last + 1
    identifier = given
    if auto_sequence:
        if last >> 64 == given >> 64:
            # If this millisecond's sequence numbers are exhausted, use `last`, so that the check
            # below raises the error.
            identifier = last + 1 if last & MAX_UINT64 != MAX_UINT64 else last
        elif identifier == 0:
            identifier = 1
    if identifier <= last:
        raise ReplyError(
            b"ERR The ID specified in XADD is equal or smaller than the target stream top item"
        )
    return identifier


@GROUP.command(
    "xtrim",
    -4,
    "write",
    keys=[key("RW delete")],
    since="5.0.0",
    complexity="O(N) for N deleted entries; most of them are deleted a whole block at a time.",
    summary="Deletes the oldest entries of a stream.",
    syntax=(
        "key trim=<strategy=<MAXLEN | MINID@6.2.0> [= | ~] threshold:string [LIMIT count]@6.2.0"
        " condition=[KEEPREF | DELREF | ACKED]>"
    ),
    history=[
        ("6.2.0", "New options `MINID` and `LIMIT`."),
        ("8.2.0", "New options `KEEPREF`, `DELREF` and `ACKED`."),
    ],
    tips=["nondeterministic_output"],
)
def xtrim(ctx: Session, argv: list[bytes]) -> Reply:
    options = _AddTrimOptions(ctx, argv, False)
    db = ctx.db
    name = argv[1]
    value = find_typed_for_write(db, name, Stream)
    if value is None:
        return 0
    deleted = options.trim(value)
    if deleted:
        db.changed(name, value, EVENT_STREAM, b"xtrim", deleted)
        if options.policy:
            ctx.propagate([argv[0], name, *options.propagate_acks_and_rewrite(ctx, name, value)])
        elif not options.exact:
            ctx.propagate(options.make_exact(argv, value))
    return deleted


@GROUP.command(
    "xdel",
    -3,
    "write fast",
    keys=[key("RW delete")],
    since="5.0.0",
    complexity="O(1) for each entry.",
    summary="Deletes entries and returns how many of them existed.",
    syntax="key id:string [id:string ...]",
)
def xdel(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    name = argv[1]
    value = find_typed_for_write(db, name, Stream)
    if value is None:
        return 0
    deleted = 0
    for identifier in [stream_id(argument) for argument in argv[2:]]:
        if value.delete(identifier):
            deleted += 1
    if deleted:
        db.changed(name, value, EVENT_STREAM, b"xdel", deleted)
    return deleted


@GROUP.command(
    "xsetid",
    -3,
    "write denyoom fast",
    keys=[key("RW update")],
    since="5.0.0",
    complexity="O(1)",
    summary="Sets a stream's last ID and counters. The append-only file uses it.",
    syntax=(
        "key last-id:string [ENTRIESADDED entries_added:integer]@7.0.0"
        " [MAXDELETEDID max_deleted_entry_id:string]@7.0.0"
    ),
    history=[("7.0.0", "New options `ENTRIESADDED` and `MAXDELETEDID`.")],
)
def xsetid(ctx: Session, argv: list[bytes]) -> Reply:
    last = stream_id(argv[2])
    added = -1
    deleted = 0
    args = ArgumentCursor(argv, 3)
    while args.remaining():
        option = args.take_keyword()
        if option == b"entriesadded":
            added = integer(args.take())
            if added < 0:
                raise ReplyError(b"ERR entries_added must be positive")
        elif option == b"maxdeletedid":
            deleted = stream_id(args.take())
            if last < deleted:
                raise ReplyError(
                    b"ERR The ID specified in XSETID is smaller than the provided "
                    b"max_deleted_entry_id"
                )
        else:
            raise ReplyError(SYNTAX_ERROR)
    value = find_typed_for_write(ctx.db, argv[1], Stream)
    if value is None:
        raise ReplyError(NO_SUCH_KEY)
    if last < value.max_deleted_id:
        raise ReplyError(
            b"ERR The ID specified in XSETID is smaller than current max_deleted_entry_id"
        )
    if value.length:
        if last < value.read_reverse(0, MAX_ID, 1)[0].id:
            raise ReplyError(
                b"ERR The ID specified in XSETID is smaller than the target stream top item"
            )
        if 0 <= added < value.length:
            raise ReplyError(
                b"ERR The entries_added specified in XSETID is smaller than the target stream "
                b"length"
            )
    value.set_last_id(last)
    if added >= 0:
        value.entries_added = added
        _clamp_groups(ctx, argv, value)
    if deleted:
        value.max_deleted_id = deleted
    ctx.db.changed_quietly(argv[1], value)
    ctx.db.notify(EVENT_STREAM, b"xsetid", argv[1])
    return OK


def _clamp_groups(ctx: Session, argv: list[bytes], value: Stream) -> None:
    """Let no group have read more entries than XSETID says were added, or its lag is negative."""
    names = [name for name, each in value.groups.items() if each.entries_read > value.entries_added]
    if names:
        ctx.propagate(argv)
    for name in names:
        group = value.edit_group(name)
        assert group is not None
        group.entries_read = value.entries_added
        propagate_group_position(ctx, argv[1], name, group)  # older servers do not clamp


def propagate_group_position(
    ctx: Session, name: bytes, group_name: bytes, group: ConsumerGroup
) -> None:
    """Propagate a group's last delivered ID and read counter as XGROUP SETID."""
    ctx.propagate(
        [
            b"XGROUP",
            b"SETID",
            name,
            group_name,
            format_id(group.last_id),
            b"ENTRIESREAD",
            b"%d" % group.entries_read,
        ]
    )


# Reading.


@GROUP.command(
    "xlen",
    2,
    "readonly fast",
    keys=[key("RO")],
    since="5.0.0",
    complexity="O(1)",
    summary="Counts a stream's entries.",
    syntax="key",
)
def xlen(ctx: Session, argv: list[bytes]) -> Reply:
    value = find_typed(ctx.db, argv[1], Stream)
    return 0 if value is None else value.length


@GROUP.command(
    "xrange",
    -4,
    "readonly",
    keys=[key("RO access")],
    since="5.0.0",
    complexity="O(N) for N entries returned.",
    summary="Returns the entries in a range of IDs.",
    syntax="key start:string end:string [COUNT count]",
    history=[("6.2.0", "Exclusive ranges.")],
)
def xrange(ctx: Session, argv: list[bytes]) -> Reply:
    return _read_range(ctx, argv, range_start(argv[2]), range_end(argv[3]), False)


@GROUP.command(
    "xrevrange",
    -4,
    "readonly",
    keys=[key("RO access")],
    since="5.0.0",
    complexity="O(N) for N entries returned.",
    summary="Returns the entries in a range of IDs, the latest first.",
    syntax="key end:string start:string [COUNT count]",
    history=[("6.2.0", "Exclusive ranges.")],
)
def xrevrange(ctx: Session, argv: list[bytes]) -> Reply:
    end = range_end(argv[2])
    return _read_range(ctx, argv, range_start(argv[3]), end, True)


def _read_range(ctx: Session, argv: list[bytes], start: int, end: int, reverse: bool) -> Reply:
    count = UNLIMITED
    if len(argv) > 4:
        args = ArgumentCursor(argv, 4)
        while args.remaining():
            args.expect(b"count")
            count = max(integer(args.take()), 0)
    value = find_typed(ctx.db, argv[1], Stream)
    if value is None:
        return []
    if count == 0:
        return NULL_ARRAY
    if offload_range(ctx, value, start, end, count):
        return _read_in_batches(value, start, end, count, reverse)
    if reverse:
        return encode_entries(value.read_reverse(start, end, count))
    return encode_entries(value.read(start, end, count))


def offload_range(ctx: Session, value: Stream, low: int, high: int, limit: int) -> bool:
    """Offload a slow read of up to ``limit`` entries in an ID range to a forked child."""
    if not value.length:
        return False
    count = min(limit, value.length)
    upper_ns = count * (LOOKUP_NS + value.memory // value.length)
    if upper_ns < ctx.engine.offloading.threshold_ns:
        return False
    start, stop = value.find_blocks(low, high)
    count = min(count, (stop - start) * value.length // len(value.blocks))
    return offload_elements(ctx, value, count, LOOKUP_NS)


def _read_in_batches(value: Stream, low: int, high: int, limit: int, reverse: bool) -> BatchedArray:
    """Return the reply of XRANGE or XREVRANGE, with one batch for each block."""
    start, stop = value.find_blocks(low, high)
    count = 0
    for at in range(start, stop):
        block = value.blocks[at]
        if start < at < stop - 1:
            count += block.live
        else:
            found: list[StreamEntry] = []
            block.read(low, high, block.live, found)
            count += len(found)
    count = min(count, limit)
    indices = range(stop - 1, start - 1, -1) if reverse else range(start, stop)
    return BatchedArray(_encode_blocks(value, indices, low, high, count, reverse), count)


def _encode_blocks(
    value: Stream, indices: range, low: int, high: int, count: int, reverse: bool
) -> Iterator[Reply]:
    for at in indices:
        if not count:
            return
        found: list[StreamEntry] = []
        if reverse:
            value.blocks[at].read_reverse(low, high, count, found)
        else:
            value.blocks[at].read(low, high, count, found)
        count -= len(found)
        yield encode_entries(found)
