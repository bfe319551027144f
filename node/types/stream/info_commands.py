"""XINFO: the state of a stream and of its consumer groups (Redis's ``t_stream.c``)."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.engine.arguments import (
    NO_SUCH_KEY,
    cut_at_nul,
    find_typed,
    help_reply,
    integer,
    subcommand_error,
)
from sentrio.node.engine.command import Group, key
from sentrio.node.engine.offloading import SORT_NS, offload
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import Map, Reply, ReplyError
from sentrio.node.types.stream.commands import encode_entries
from sentrio.node.types.stream.consumer_group import UNKNOWN, Consumer, ConsumerGroup, PendingList
from sentrio.node.types.stream.entry_block import StreamEntry
from sentrio.node.types.stream.entry_id import MAX_ID, format_id
from sentrio.node.types.stream.value import UNLIMITED, Stream

GROUP: Final = Group("stream")

DEFAULT_FULL_COUNT: Final = 10
"""The default COUNT of XINFO STREAM FULL, which limits each list of entries or pending entries."""

GROUP.container("xinfo", since="5.0.0", summary="Contains the commands that describe streams.")


def _find_stream(ctx: Session, argv: list[bytes]) -> Stream:
    value = find_typed(ctx.db, argv[2], Stream)
    if value is None:
        raise ReplyError(NO_SUCH_KEY)
    return value


@GROUP.command(
    "xinfo|stream",
    -3,
    "readonly",
    keys=[key("RO access", 2)],
    since="5.0.0",
    complexity="O(1); with FULL O(N) for N entries listed.",
    summary="Describes a stream.",
    syntax="key [FULL full=<[COUNT count]>]",
    history=[
        ("6.0.0", "New option `FULL`."),
        ("7.0.0", "The counters of entries, and each group's `entries-read` and `lag`."),
        ("7.2.0", "With `FULL`, each consumer's `active-time`."),
        ("8.6.0", "What is remembered of idempotent producers."),
        ("8.8.0", "With `FULL`, each group's `nacked-count`."),
    ],
)
def xinfo_stream(ctx: Session, argv: list[bytes]) -> Reply:
    value = _find_stream(ctx, argv)
    count = 0
    if len(argv) > 3:
        words = [word.lower() for word in argv[3:]]
        if words[0] != b"full" or len(words) not in (1, 3) or words[1:2] not in ([], [b"count"]):
            raise subcommand_error(argv)
        count = integer(argv[5]) if len(words) == 3 else DEFAULT_FULL_COUNT
        if count < 0:
            count = DEFAULT_FULL_COUNT
        elif count == 0:
            count = UNLIMITED
    if count:
        pending = sum([min(count, len(group.pending)) for group in value.groups.values()])
        offload(ctx, (min(count, value.length) + 2 * pending) * SORT_NS)
    items: list[Reply] = [
        *(b"length", value.length),
        *(b"radix-tree-keys", len(value.blocks)),
        *(b"radix-tree-nodes", len(value.blocks) + 1),
        *(b"last-generated-id", format_id(value.last_id)),
        *(b"max-deleted-entry-id", format_id(value.max_deleted_id)),
        *(b"entries-added", value.entries_added),
        *(b"recorded-first-entry-id", format_id(value.first_id)),
        *_describe_producers(value, ctx.now),
    ]
    if count:
        items += (b"entries", encode_entries(value.read(0, MAX_ID, count)))
        items += (
            b"groups",
            [
                _describe_group_full(name, group, value, count)
                for name, group in sorted(value.groups.items())
            ],
        )
        return Map(items)
    items += (b"groups", len(value.groups))
    items += (b"first-entry", _describe_entry(value.read(0, MAX_ID, 1)))
    items += (b"last-entry", _describe_entry(value.read_reverse(0, MAX_ID, 1)))
    return Map(items)


def _describe_producers(value: Stream, now: int) -> list[Reply]:
    """Return the XINFO STREAM fields about idempotent producers."""
    producers = value.get_producers()
    tracked, entries = producers.count(now)
    return [
        *(b"idmp-duration", producers.duration),
        *(b"idmp-maxsize", producers.max_size),
        *(b"pids-tracked", tracked),
        *(b"iids-tracked", entries),
        *(b"iids-added", producers.added),
        *(b"iids-duplicates", producers.duplicates),
    ]


def _describe_entry(found: list[StreamEntry]) -> Reply:
    return [format_id(found[0].id), found[0].words] if found else None


def _describe_progress(group: ConsumerGroup, value: Stream) -> list[Reply]:
    """Return a group's ``entries-read`` and ``lag`` fields. Unknown values are None."""
    read = group.entries_read
    return [b"entries-read", None if read == UNKNOWN else read, b"lag", find_lag(group, value)]


def find_lag(group: ConsumerGroup, value: Stream) -> int | None:
    """Return how many entries a group has yet to deliver, or None if deletions hide that."""
    if not value.entries_added or not value.length:
        return 0
    if max(group.last_id, value.max_deleted_id) < value.first_id:
        return value.length  # trimming may have deleted entries that the group had not read
    if group.entries_read != UNKNOWN and not value.has_tombstones(group.last_id):
        return value.entries_added - group.entries_read
    passed = value.estimate_entries_read(group.last_id)
    return None if passed == UNKNOWN else value.entries_added - passed


def _describe_group_full(name: bytes, group: ConsumerGroup, value: Stream, count: int) -> Reply:
    """Describe a group for XINFO STREAM FULL."""
    return Map(
        [
            *(b"name", name),
            *(b"last-delivered-id", format_id(group.last_id)),
            *_describe_progress(group, value),
            *(b"pel-count", len(group.pending)),
            *(b"nacked-count", group.nacked_count),
            *(b"pending", _list_pending(group.pending, count, True)),
            b"consumers",
            [_describe_consumer(each, count) for _, each in sorted(group.consumers.items())],
        ]
    )


def _describe_consumer(consumer: Consumer, count: int) -> Reply:
    return Map(
        [
            *(b"name", consumer.name),
            *(b"seen-time", consumer.seen_time),
            *(b"active-time", consumer.active_time),
            *(b"pel-count", len(consumer.pending)),
            *(b"pending", _list_pending(consumer.pending, count, False)),
        ]
    )


def _list_pending(pending: PendingList, count: int, with_owner: bool) -> Reply:
    found: list[Reply] = []
    for pel_entry in pending:
        if len(found) == count:
            break
        row: list[Reply] = [
            format_id(pel_entry.id),
            pel_entry.delivery_time,
            pel_entry.delivery_count,
        ]
        if with_owner:
            row.insert(1, b"" if pel_entry.owner is None else pel_entry.owner)
        found.append(row)
    return found


@GROUP.command(
    "xinfo|groups",
    3,
    "readonly",
    keys=[key("RO access", 2)],
    since="5.0.0",
    complexity="O(N) for N groups.",
    summary="Describes the consumer groups of a stream.",
    syntax="key",
    history=[("7.0.0", "The fields `entries-read` and `lag`.")],
)
def xinfo_groups(ctx: Session, argv: list[bytes]) -> Reply:
    value = _find_stream(ctx, argv)
    return [
        Map(
            [
                *(b"name", name),
                *(b"consumers", len(group.consumers)),
                *(b"pending", len(group.pending)),
                *(b"last-delivered-id", format_id(group.last_id)),
                *_describe_progress(group, value),
            ]
        )
        for name, group in sorted(value.groups.items())
    ]


@GROUP.command(
    "xinfo|consumers",
    4,
    "readonly",
    keys=[key("RO access", 2)],
    since="5.0.0",
    complexity="O(N) for N consumers.",
    summary="Describes the consumers of a group.",
    syntax="key groupname:string",
    history=[("7.2.0", "The field `inactive`.")],
    tips=["nondeterministic_output"],
)
def xinfo_consumers(ctx: Session, argv: list[bytes]) -> Reply:
    group = _find_stream(ctx, argv).groups.get(argv[3])
    if group is None:
        raise ReplyError(
            b"NOGROUP No such consumer group '%b' for key name '%b'"
            % (cut_at_nul(argv[3]), cut_at_nul(argv[2]))
        )
    now = ctx.now
    return [
        Map(
            [
                *(b"name", name),
                *(b"pending", len(each.pending)),
                *(b"idle", max(now - each.seen_time, 0)),
                *(
                    b"inactive",
                    UNKNOWN if each.active_time == UNKNOWN else max(now - each.active_time, 0),
                ),
            ]
        )
        for name, each in sorted(group.consumers.items())
    ]


@GROUP.command(
    "xinfo|help",
    2,
    "loading stale",
    since="5.0.0",
    complexity="O(1)",
    summary="Lists the subcommands of XINFO.",
)
def xinfo_help(ctx: Session, argv: list[bytes]) -> Reply:
    return help_reply(
        "xinfo",
        (
            "CONSUMERS <key> <groupname>",
            "    Describe the consumers of <groupname>.",
            "GROUPS <key>",
            "    Describe the consumer groups of the stream.",
            "STREAM <key> [FULL [COUNT <count>]]",
            "    Describe the stream; with FULL, also its entries, groups and consumers.",
        ),
    )
