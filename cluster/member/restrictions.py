"""The interceptors that refuse commands because cluster mode is on, or because it is off.

Cluster mode restricts the commands that reach beyond one slot or database. With one database, which
is the default, errors are those of Redis. With several, they are those of Valkey, which allows
SELECT, MOVE and COPY but still refuses SWAPDB.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sentrio.cluster.protocol.slots import pattern_slot
from sentrio.node.engine.command import Command, Handler
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.proxies import CLUSTER_DISABLED, adapt_cluster_error, serves_router
from sentrio.node.engine.session import Session
from sentrio.node.protocol import traits
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.resp import OK, Reply, ReplyError
from sentrio.node.protocol.slots import key_slot

FOREIGN_PATTERN: Final = (
    b"ERR %b option of SORT denied in Cluster mode when keys formed by the pattern may be in "
    b"different slots."
)
NO_MOVE: Final = b"ERR MOVE is not allowed in cluster mode"
NO_SWAP: Final = b"ERR SWAPDB is not allowed in cluster mode"


def refuse_without_cluster(
    command: Command, handler: Handler, ctx: Session, argv: list[bytes]
) -> Reply:
    """Intercept a cluster command on a node without cluster mode. Raises ReplyError."""
    # READONLY and READWRITE also apply to standalone replicas (CLIENT CAPA redirect).
    if command.traits & traits.ALLOW_STANDALONE:
        return handler(ctx, argv)
    # An error for a replayed command would be taken to mean that the data have diverged.
    if command.traits & traits.REPLICATED and ctx.is_replaying:
        return OK
    raise ReplyError(CLUSTER_DISABLED)


def enforce_limits(command: Command, handler: Handler, ctx: Session, argv: list[bytes]) -> Reply:
    """Run a request, or raise ReplyError if it reaches beyond one slot or the only database."""
    try:
        _CHECKS[command.name](ctx, argv)
    except ReplyError as error:
        raise ReplyError(adapt_cluster_error(ctx, error.text)) from None
    return handler(ctx, argv)


def _has_one_database(ctx: Session) -> bool:
    return len(ctx.engine.keyspace.databases) == 1


def _check_swapdb(ctx: Session, argv: list[bytes]) -> None:
    raise ReplyError(NO_SWAP)


def _check_move(ctx: Session, argv: list[bytes]) -> None:
    if _has_one_database(ctx):
        raise ReplyError(NO_MOVE)


def _check_select(ctx: Session, argv: list[bytes]) -> None:
    # The handler rejects non-numeric arguments.
    if _has_one_database(ctx) and parse_integer(argv[1]):
        raise ReplyError(b"ERR SELECT is not allowed in cluster mode")


def _check_copy(ctx: Session, argv: list[bytes]) -> None:
    if not _has_one_database(ctx):
        return
    args = ArgumentCursor(argv, 3)
    while args.remaining() >= 2:
        if args.take_keyword() == b"db" and args.peek() != b"0":
            raise ReplyError(b"ERR Copying to another database is not allowed in cluster mode")


def _check_sort(ctx: Session, argv: list[bytes]) -> None:
    """Refuse BY and GET patterns that may name keys outside the slot of the sorted key."""
    if serves_router(ctx):
        return  # the redirector has already checked that they name only keys on this node
    args = ArgumentCursor(argv, 2)
    while args.remaining():
        word = args.take_keyword()
        if word in (b"by", b"get") and args.remaining():
            pattern = args.take()
            names_keys = b"*" in pattern if word == b"by" else pattern != b"#"
            if names_keys and pattern_slot(pattern) != key_slot(argv[1]):
                raise ReplyError(FOREIGN_PATTERN % word.upper())
        elif word == b"limit":
            args.skip(2)
        elif word == b"store":
            args.skip()


_CHECKS: Final[dict[bytes, Callable[[Session, list[bytes]], None]]] = {
    b"swapdb": _check_swapdb,
    b"move": _check_move,
    b"select": _check_select,
    b"copy": _check_copy,
    b"sort": _check_sort,
    b"sort_ro": _check_sort,
}
