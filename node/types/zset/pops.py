"""Commands that pop the lowest or highest members of a sorted set, blocking or not.

The blocking and multi-key variants are propagated as ZPOPMIN or ZPOPMAX.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.engine.arguments import (
    SYNTAX_ERROR,
    find_typed_for_write,
    positive_integer,
    timeout_ms,
)
from sentrio.node.engine.blocking_arguments import SORTED_SET, BlockingArguments
from sentrio.node.engine.command import Group, key, keys_counted
from sentrio.node.engine.options import await_many, await_one, parse_multi_pop
from sentrio.node.engine.pop_journal import BY_SCORE
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import EVENT_ZSET
from sentrio.node.protocol.number import format_double
from sentrio.node.protocol.resp import NULL_ARRAY, Reply, ReplyError
from sentrio.node.types.zset.commands import reply_entries
from sentrio.node.types.zset.ranking import Entry
from sentrio.node.types.zset.value import SortedSet

GROUP: Final = Group("sorted-set")

# Maps each keyword to whether it pops the highest scores.
SCORE_ENDS: Final = {b"min": False, b"max": True}


def _take(ctx: Session, name: bytes, value: SortedSet, count: int, highest: bool) -> list[Entry]:
    """Remove and return up to ``count`` entries of the sorted set at ``name``."""
    entries = value.pop_max(count) if highest else value.pop_min(count)
    event = b"zpopmax" if highest else b"zpopmin"
    ctx.db.changed(name, value, EVENT_ZSET, event, len(entries))
    ctx.db.delete_if_empty(name, value)
    return entries


def _pop(ctx: Session, argv: list[bytes], highest: bool) -> Reply:
    if len(argv) > 3:
        raise ReplyError(SYNTAX_ERROR)
    count = positive_integer(argv[2]) if len(argv) == 3 else 1
    value = find_typed_for_write(ctx.db, argv[1], SortedSet)
    if value is None or count == 0:
        return []
    entries = _take(ctx, argv[1], value, count, highest)
    if len(argv) == 3:
        return reply_entries(entries, ctx.protocol)
    score, member = entries[0]
    return [member, score if ctx.protocol > 2 else format_double(score)]


@GROUP.command(
    "zpopmin",
    -2,
    "write fast",
    keys=[key("RW access delete")],
    since="5.0.0",
    complexity="O(log(N)*M) for M members taken out of N.",
    summary="Removes and returns the members of a sorted set with the lowest scores.",
    syntax="key [count]",
)
def zpopmin(ctx: Session, argv: list[bytes]) -> Reply:
    return _pop(ctx, argv, False)


@GROUP.command(
    "zpopmax",
    -2,
    "write fast",
    keys=[key("RW access delete")],
    since="5.0.0",
    complexity="O(log(N)*M) for M members taken out of N.",
    summary="Removes and returns the members of a sorted set with the highest scores.",
    syntax="key [count]",
)
def zpopmax(ctx: Session, argv: list[bytes]) -> Reply:
    return _pop(ctx, argv, True)


def _pop_first(ctx: Session, names: list[bytes], highest: bool, count: int) -> Reply:
    """Pop from the first key in ``names`` that exists. Returns None if no key exists."""
    for name in names:
        value = find_typed_for_write(ctx.db, name, SortedSet)
        if value is not None:
            entries = _take(ctx, name, value, count, highest)
            ctx.propagate([b"ZPOPMAX" if highest else b"ZPOPMIN", name, b"%d" % len(entries)])
            return [name, [[member, score] for score, member in entries]]
    return None


@GROUP.command(
    "zmpop",
    -4,
    "write",
    keys=[keys_counted("RW access delete")],
    across_shards="pop",
    since="7.0.0",
    complexity="O(K) + O(M*log(N)) for M members taken out of N, K keys being given.",
    summary="Removes and returns the lowest or highest members of the first non-empty sorted set.",
    syntax="numkeys key [key ...] <MIN | MAX> [COUNT count]",
)
def zmpop(ctx: Session, argv: list[bytes]) -> Reply:
    names, highest, count = parse_multi_pop(argv, 1, SCORE_ENDS)
    reply = _pop_first(ctx, names, highest, count)
    return NULL_ARRAY if reply is None else reply


def _await_pop(argv: list[bytes], now: int) -> BlockingArguments:
    return await_one(argv, SORTED_SET, now)


def _await_multi_pop(argv: list[bytes], now: int) -> BlockingArguments:
    return await_many(argv, SORTED_SET, SCORE_ENDS, now)


@GROUP.command(
    "bzmpop",
    -5,
    "write blocking",
    keys=[keys_counted("RW access delete", 2)],
    awaits=_await_multi_pop,
    across_shards="pop",
    since="7.0.0",
    complexity="O(K) + O(M*log(N)) for M members taken out of N, K keys being given.",
    summary="Pops members like ZMPOP, blocking until one of the sorted sets has any.",
    syntax="timeout:double numkeys key [key ...] <MIN | MAX> [COUNT count]",
)
def bzmpop(ctx: Session, argv: list[bytes]) -> Reply:
    names, highest, count = parse_multi_pop(argv, 2, SCORE_ENDS)
    timeout = timeout_ms(argv[1], ctx.now)
    for name in names:
        deadline = ctx.db.deadline(name)
        reply = _pop_first(ctx, [name], highest, count)
        if isinstance(reply, list):
            return ctx.engine.pops.note_pop(ctx, name, BY_SCORE, deadline, reply)
    return ctx.engine.blocking.wait_for_keys(ctx, argv, names, SortedSet, timeout, NULL_ARRAY)


def _pop_or_wait(ctx: Session, argv: list[bytes], highest: bool) -> Reply:
    timeout = timeout_ms(argv[-1], ctx.now)
    names = argv[1:-1]
    for name in names:
        value = find_typed_for_write(ctx.db, name, SortedSet)
        if value is not None:
            deadline = ctx.db.deadline(name)
            score, member = _take(ctx, name, value, 1, highest)[0]
            ctx.propagate([b"ZPOPMAX" if highest else b"ZPOPMIN", name])
            return ctx.engine.pops.note_pop(ctx, name, BY_SCORE, deadline, [name, member, score])
    return ctx.engine.blocking.wait_for_keys(ctx, argv, names, SortedSet, timeout, NULL_ARRAY)


@GROUP.command(
    "bzpopmin",
    -3,
    "write fast blocking",
    keys=[key("RW access delete", last=-2)],
    awaits=_await_pop,
    across_shards="pop",
    since="5.0.0",
    complexity="O(log(N)) for N members.",
    summary="Pops the lowest member of a sorted set like ZPOPMIN, blocking until there is one.",
    syntax="key [key ...] timeout:double",
    history=[("6.0.0", "`timeout` may have a fraction.")],
)
def bzpopmin(ctx: Session, argv: list[bytes]) -> Reply:
    return _pop_or_wait(ctx, argv, False)


@GROUP.command(
    "bzpopmax",
    -3,
    "write fast blocking",
    keys=[key("RW access delete", last=-2)],
    awaits=_await_pop,
    across_shards="pop",
    since="5.0.0",
    complexity="O(log(N)) for N members.",
    summary="Pops the highest member of a sorted set like ZPOPMAX, blocking until there is one.",
    syntax="key [key ...] timeout:double",
    history=[("6.0.0", "`timeout` may have a fraction.")],
)
def bzpopmax(ctx: Session, argv: list[bytes]) -> Reply:
    return _pop_or_wait(ctx, argv, True)
