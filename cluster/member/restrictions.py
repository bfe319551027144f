"""Restrictions of cluster mode on commands that reach beyond one slot or database.

With one database, which is the default, errors are those of Redis. With several, they are those of
Valkey, which allows SELECT, MOVE and COPY but still refuses SWAPDB.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from sentrio.cluster.protocol.slots import pattern_slot
from sentrio.node.engine.command import Command
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.proxies import adapt_cluster_error, serves_router
from sentrio.node.engine.session import Session
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.resp import Reply, ReplyError
from sentrio.node.protocol.slots import key_slot

if TYPE_CHECKING:
    from sentrio.node.engine.engine import Engine

Handler = Callable[[Session, list[bytes]], Reply]
Check = Callable[[list[bytes]], None]

FOREIGN_PATTERN: Final = (
    b"ERR %b option of SORT denied in Cluster mode when keys formed by the pattern may be in "
    b"different slots."
)
NO_MOVE: Final = b"ERR MOVE is not allowed in cluster mode"
NO_SWAP: Final = b"ERR SWAPDB is not allowed in cluster mode"


def restrict_commands(engine: Engine) -> None:
    """Make commands refuse requests that reach beyond one slot, or beyond the only database."""
    engine.table.commands[b"swapdb"].handler = _refuse(NO_SWAP)
    if len(engine.keyspace.databases) == 1:
        engine.table.commands[b"move"].handler = _refuse(NO_MOVE)
        _check_first(engine.table.commands[b"select"], _check_select)
        _check_first(engine.table.commands[b"copy"], _check_copy)
    for name in (b"sort", b"sort_ro"):
        _check_first(engine.table.commands[name], _check_sort)


def _refuse(text: bytes) -> Handler:
    def refuse(ctx: Session, argv: list[bytes]) -> Reply:
        raise ReplyError(adapt_cluster_error(ctx, text))

    return refuse


def _check_first(command: Command, check: Check) -> None:
    """Wrap a command's handler, so that ``check`` runs first and can raise ReplyError."""
    handler = command.handler

    def checked(ctx: Session, argv: list[bytes]) -> Reply:
        try:
            # For a router's SORT, the redirector has already checked that the patterns name only
            # keys on this node.
            if check is not _check_sort or not serves_router(ctx):
                check(argv)
        except ReplyError as error:
            raise ReplyError(adapt_cluster_error(ctx, error.text)) from None
        return handler(ctx, argv)

    command.handler = checked


def _check_select(argv: list[bytes]) -> None:
    if parse_integer(argv[1]):  # the handler rejects non-numeric arguments
        raise ReplyError(b"ERR SELECT is not allowed in cluster mode")


def _check_copy(argv: list[bytes]) -> None:
    args = ArgumentCursor(argv, 3)
    while args.remaining() >= 2:
        if args.take_keyword() == b"db" and args.peek() != b"0":
            raise ReplyError(b"ERR Copying to another database is not allowed in cluster mode")


def _check_sort(argv: list[bytes]) -> None:
    """Refuse BY and GET patterns that may name keys outside the slot of the sorted key."""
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
