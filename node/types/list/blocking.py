"""Blocking list commands (Redis's ``t_list.c``).

When one of its keys becomes ready, a blocked command is re-executed from the start, and either
finds an element or blocks again. It is propagated as its non-blocking equivalent.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.engine.arguments import find_typed_for_write, timeout_ms
from sentrio.node.engine.blocking_arguments import LIST, BlockingArguments
from sentrio.node.engine.command import Group, key, keys_counted
from sentrio.node.engine.options import await_many, await_one, parse_multi_pop
from sentrio.node.engine.pop_journal import LEFT, RIGHT
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import EVENT_LIST
from sentrio.node.protocol.resp import NULL_ARRAY, Reply
from sentrio.node.types.list.commands import (
    ENDS,
    MOVE_COUNT_SYNTAX,
    ListMoveOptions,
    move,
    move_many,
    parse_end,
    pop_from_first_key,
)
from sentrio.node.types.list.value import List

GROUP: Final = Group("list")


def _await_pop(argv: list[bytes], now: int) -> BlockingArguments:
    return await_one(argv, LIST, now)


def _await_multi_pop(argv: list[bytes], now: int) -> BlockingArguments:
    return await_many(argv, LIST, ENDS, now)


def _await_pop_push(argv: list[bytes], now: int) -> BlockingArguments:
    return _await_source(argv, 3, now)


def _await_move(argv: list[bytes], now: int) -> BlockingArguments:
    options = ListMoveOptions(argv, 6)
    arguments = _await_source(argv, 5, now)
    arguments.demand = options.count
    arguments.minimum = options.count if options.exact else 1
    return arguments


def _await_source(argv: list[bytes], timeout_at: int, now: int) -> BlockingArguments:
    arguments = BlockingArguments(argv, LIST, 1, 1)
    arguments.keys = argv[1:3]
    arguments.set_timeout(timeout_at, timeout_ms(argv[timeout_at], now))
    return arguments


@GROUP.command(
    "blpop",
    -3,
    "write blocking",
    keys=[key("RW access delete", last=-2)],
    awaits=_await_pop,
    across_shards="pop",
    since="2.0.0",
    complexity="O(N) for N keys.",
    summary="Pops the first element of the first non-empty list, blocking until there is one.",
    syntax="key [key ...] timeout:double",
    history=[("6.0.0", "Fractions of a second as timeout.")],
)
def blpop(ctx: Session, argv: list[bytes]) -> Reply:
    return _pop_or_wait(ctx, argv, True)


@GROUP.command(
    "brpop",
    -3,
    "write blocking",
    keys=[key("RW access delete", last=-2)],
    awaits=_await_pop,
    across_shards="pop",
    since="2.0.0",
    complexity="O(N) for N keys.",
    summary="Pops the last element of the first non-empty list, blocking until there is one.",
    syntax="key [key ...] timeout:double",
    history=[("6.0.0", "Fractions of a second as timeout.")],
)
def brpop(ctx: Session, argv: list[bytes]) -> Reply:
    return _pop_or_wait(ctx, argv, False)


def _pop_or_wait(ctx: Session, argv: list[bytes], left: bool) -> Reply:
    timeout = timeout_ms(argv[-1], ctx.now)
    db = ctx.db
    keys = argv[1:-1]
    for name in keys:
        value = find_typed_for_write(db, name, List)
        if value is None:
            continue
        deadline = db.deadline(name)
        if left:
            element = value.pop_left()
            db.changed(name, value, EVENT_LIST, b"lpop")
            ctx.propagate([b"LPOP", name])
        else:
            element = value.pop_right()
            db.changed(name, value, EVENT_LIST, b"rpop")
            ctx.propagate([b"RPOP", name])
        db.delete_if_empty(name, value)
        end = LEFT if left else RIGHT
        return ctx.engine.pops.note_pop(ctx, name, end, deadline, [name, element])
    return ctx.engine.blocking.wait_for_keys(ctx, argv, keys, List, timeout, NULL_ARRAY)


@GROUP.command(
    "blmpop",
    -5,
    "write blocking",
    keys=[keys_counted("RW access delete", 2)],
    awaits=_await_multi_pop,
    across_shards="pop",
    since="7.0.0",
    complexity="O(N+M) for N keys and M elements taken.",
    summary="Pops elements of the first non-empty list, blocking until there is one.",
    syntax="timeout:double numkeys key [key ...] <LEFT | RIGHT> [COUNT count]",
)
def blmpop(ctx: Session, argv: list[bytes]) -> Reply:
    keys, left, count = parse_multi_pop(argv, 2, ENDS)
    timeout = timeout_ms(argv[1], ctx.now)
    for name in keys:
        deadline = ctx.db.deadline(name)
        reply = pop_from_first_key(ctx, [name], left, count)
        if isinstance(reply, list):
            return ctx.engine.pops.note_pop(ctx, name, LEFT if left else RIGHT, deadline, reply)
    return ctx.engine.blocking.wait_for_keys(ctx, argv, keys, List, timeout, NULL_ARRAY)


@GROUP.command(
    "blmove",
    6,
    "write denyoom blocking",
    keys=[key("RW access delete"), key("RW insert", 2)],
    awaits=_await_move,
    across_shards="move_element",
    since="6.2.0",
    complexity="O(1)",
    summary="Moves an element between lists like LMOVE, blocking until there is one.",
    syntax="source destination wherefrom=<LEFT | RIGHT> whereto=<LEFT | RIGHT> timeout:double",
)
def blmove(ctx: Session, argv: list[bytes]) -> Reply:
    from_left = parse_end(argv[3])
    to_left = parse_end(argv[4])
    timeout = timeout_ms(argv[5], ctx.now)
    element = move(ctx.db, argv[1], argv[2], from_left, to_left)
    if element is None:
        return _wait_for_source(ctx, argv, timeout)
    _propagate_move(ctx, [b"LMOVE", *argv[1:5]], from_left, to_left, [element])
    return element


@GROUP.command(
    "blmovem",
    -6,
    "write denyoom blocking",
    keys=[key("RW access delete"), key("RW insert", 2)],
    awaits=_await_move,
    across_shards="move_elements",
    since="8.10.0",
    complexity="O(N) for N elements moved.",
    summary="Moves several elements between lists like LMOVEM, blocking until there are enough.",
    syntax="source destination wherefrom=<LEFT | RIGHT> whereto=<LEFT | RIGHT> timeout:double"
    + MOVE_COUNT_SYNTAX,
)
def blmovem(ctx: Session, argv: list[bytes]) -> Reply:
    options = ListMoveOptions(argv, 6)
    timeout = timeout_ms(argv[5], ctx.now)
    elements = move_many(ctx.db, options)
    if elements is None:
        # With EXACTLY, the source may exist but be too short. The client must then also be woken if
        # another list replaces the source.
        return ctx.engine.blocking.wait_for_keys(
            ctx, argv, [options.source], List, timeout, NULL_ARRAY, wakes_on_replace=options.exact
        )
    order = b"OBO" if options.one_by_one else b"BULK"
    logged = [b"LMOVEM", *argv[1:5], b"EXACTLY", b"%d" % len(elements), order]
    _propagate_move(ctx, logged, options.from_left, options.to_left, elements)
    return elements


@GROUP.command(
    "brpoplpush",
    4,
    "write denyoom blocking",
    keys=[key("RW access delete"), key("RW insert", 2)],
    awaits=_await_pop_push,
    across_shards="move_tail",
    since="2.2.0",
    complexity="O(1)",
    summary="Moves an element between lists like RPOPLPUSH, blocking until there is one.",
    syntax="source destination timeout:double",
    history=[("6.0.0", "Fractions of a second as timeout.")],
    deprecated_since="6.2.0",
    replaced_by="`BLMOVE` with the `RIGHT` and `LEFT` arguments",
    doc_flags=["deprecated"],
)
def brpoplpush(ctx: Session, argv: list[bytes]) -> Reply:
    timeout = timeout_ms(argv[3], ctx.now)
    element = move(ctx.db, argv[1], argv[2], False, True)
    if element is None:
        return _wait_for_source(ctx, argv, timeout)
    _propagate_move(ctx, [b"RPOPLPUSH", argv[1], argv[2]], False, True, [element])
    return element


def _propagate_move(
    ctx: Session, argv: list[bytes], from_left: bool, to_left: bool, elements: list[bytes]
) -> None:
    """Log a move as ``argv``. ``elements`` are in their order in the destination.

    Under an undo log, the pop and the push are logged separately. They reach the log only at the
    commit, when one of their slots may have begun to migrate without the other.
    """
    if ctx.db.keyspace.undo_log is None or argv[1] == argv[2]:
        ctx.propagate(argv)
        return
    ctx.propagate([b"LPOP" if from_left else b"RPOP", argv[1], b"%d" % len(elements)])
    pushed = elements[::-1] if to_left else elements
    ctx.propagate([b"LPUSH" if to_left else b"RPUSH", argv[2], *pushed])


def _wait_for_source(ctx: Session, argv: list[bytes], timeout: int) -> Reply:
    """Block on the source list.

    A timeout replies with a null array. Where blocking is not allowed, as inside MULTI, the reply
    is a plain null.
    """
    if ctx.deny_blocking:
        return None
    return ctx.engine.blocking.wait_for_keys(ctx, argv, [argv[1]], List, timeout, NULL_ARRAY)
