"""Options that commands of several families share: expiry, LIMIT, pops, random pairs and scans.

All functions raise ReplyError with Redis's text, and check for errors in the same order as Redis.
"""

# Compiled by mypyc.
from __future__ import annotations

import re
from typing import Final

from mypy_extensions import mypyc_attr

from sentrio.node.engine.arguments import (
    SYNTAX_ERROR,
    command_name,
    cut_at_nul,
    integer,
    key_count,
    pop_count,
    random_count,
    timeout_ms,
)
from sentrio.node.engine.blocking_arguments import BlockingArguments
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.session import Session
from sentrio.node.protocol import pattern
from sentrio.node.protocol.number import MAX_INTEGER, fits_integer, is_integer, to_integer
from sentrio.node.protocol.resp import Reply, ReplyError

# Expiry options.

# The expiry options, as bits: a time in seconds (EX) or milliseconds (PX), relative to now or, with
# AT, since the Unix epoch.
EX: Final = 1 << 0
PX: Final = 1 << 1
EXAT: Final = 1 << 2
PXAT: Final = 1 << 3
EXPIRY: Final = EX | PX | EXAT | PXAT
EXPIRY_UNITS: Final = {b"ex": EX, b"px": PX, b"exat": EXAT, b"pxat": PXAT}


def to_deadline(time: int, unit: int, now: int) -> int:
    """Convert an expiry argument to Unix milliseconds. ``now`` is in Unix milliseconds, too.

    ``unit`` has exactly one bit of EXPIRY. Other bits are ignored.

    >>> to_deadline(5, EX, 1_000), to_deadline(5, EXAT, 1_000)
    (6000, 5000)
    """
    if unit & (EX | EXAT):
        time *= 1000
    return time + now if unit & (EX | PX) else time


def parse_deadline(ctx: Session, argument: bytes, unit: int) -> int:
    """Return the deadline of a key in Unix milliseconds, for the argument of an expiry option."""
    time = integer(argument)
    deadline = to_deadline(time, unit, ctx.now)
    if time <= 0 or not fits_integer(deadline):
        raise expiry_error(ctx)
    return deadline


def expiry_error(ctx: Session) -> ReplyError:
    """Return the error for a time that is out of range."""
    return ReplyError(b"ERR invalid expire time in '%b' command" % command_name(ctx))


# Options that select elements.


def take_limit(args: ArgumentCursor) -> tuple[int, int]:
    """Take the offset and the count that follow LIMIT."""
    offset = args.take()
    count = args.take()
    return integer(offset), integer(count)


def parse_multi_pop(
    argv: list[bytes], start: int, ends: dict[bytes, bool]
) -> tuple[list[bytes], bool, int]:
    """Parse ``numkeys key [key ...] end [COUNT count]`` of LMPOP, ZMPOP and their blocking forms.

    ``ends`` maps the allowed words for ``end``, such as LEFT and RIGHT, to booleans. Return the
    keys, that boolean, and the count.
    """
    args = ArgumentCursor(argv, start)
    keys = args.take_many(key_count(args.take()))
    end = args.take_choice(ends)
    count = pop_count(args.take()) if args.accept(b"count") else 1
    args.expect_end()
    return keys, end, count


def await_one(argv: list[bytes], kind: int, now: int) -> BlockingArguments:
    """Parse ``key [key ...] timeout``, as in BLPOP. Raises ReplyError."""
    arguments = BlockingArguments(argv, kind, 1, len(argv) - 2)
    arguments.set_timeout(len(argv) - 1, timeout_ms(argv[-1], now))
    return arguments


def await_many(
    argv: list[bytes], kind: int, ends: dict[bytes, bool], now: int
) -> BlockingArguments:
    """Parse ``timeout numkeys key [key ...] end [COUNT count]``. Raises ReplyError."""
    keys, _, count = parse_multi_pop(argv, 2, ends)
    arguments = BlockingArguments(argv, kind, 3, len(keys))
    arguments.has_key_count = True
    arguments.demand = count
    arguments.set_timeout(1, timeout_ms(argv[1], now))
    return arguments


def parse_random_pairs(ctx: Session, argv: list[bytes], keyword: bytes) -> tuple[int, bool]:
    """Return the count of HRANDFIELD or ZRANDMEMBER, and whether ``keyword`` was given.

    ``keyword`` is the option that asks for pairs: `withvalues` or `withscores`.
    """
    count = random_count(ctx, argv[2])
    if len(argv) == 3:
        return count, False
    args = ArgumentCursor(argv, 3)
    args.expect(keyword)
    args.expect_end()
    if count > MAX_INTEGER // 2:
        raise ReplyError(b"ERR value is out of range")
    return count, True


# SCAN and similar commands.

# The numbers that C's strtoul accepts, except that Redis refuses leading white space.
_CURSOR: Final = re.compile(rb"([+-]?)([0-9]+)")
_ULONG_MAX: Final = (1 << 64) - 1


_SCAN_FLAGS: Final = {
    b"novalues": b"ERR NOVALUES option can only be used in HSCAN",
    b"noscores": b"ERR NOSCORES option can only be used in ZSCAN",
}


@mypyc_attr(acyclic=True, free_list_len=1)
class ScanOptions:
    """The options of SCAN, HSCAN, SSCAN and ZSCAN.

    ``match`` is made from ``pattern``, and None if everything matches. ``kind`` is the argument of
    SCAN's TYPE in lower case. ``names_only`` is true after NOVALUES or NOSCORES.
    """

    __slots__ = ("pattern", "match", "count", "kind", "names_only")

    def __init__(self) -> None:
        self.pattern = b"*"
        self.match: pattern.Matcher | None = None
        self.count = 10
        self.kind: bytes | None = None
        self.names_only = False


def scan_cursor(argument: bytes) -> int:
    """Parse the cursor argument of a scan.

    To report errors in Redis's order, call this before looking up the key, and ``scan_options``
    after the look-up.
    """
    if is_integer(argument) and argument[0] != 45:  # 45 is a minus sign
        return to_integer(argument)
    text = cut_at_nul(argument)
    if not text:
        return 0
    match = _CURSOR.fullmatch(text)
    if match is not None and len(text) <= 4096:
        number = int(match.group(2))
        if number <= _ULONG_MAX:
            return -number & _ULONG_MAX if match.group(1) == b"-" else number
    raise ReplyError(b"ERR invalid cursor")


def scan_options(
    argv: list[bytes], start: int, *, takes_type: bool = False, flag: bytes = b""
) -> ScanOptions:
    """Parse the options MATCH, COUNT and, with ``takes_type``, TYPE from ``argv[start]`` on.

    ``flag`` is the command's option for returning only names, in lower case: `novalues` or
    `noscores`.
    """
    options = ScanOptions()
    if start >= len(argv):
        return options
    args = ArgumentCursor(argv, start)
    while args.remaining():
        option = args.take_keyword()
        if option == b"count":
            options.count = integer(args.take())
            if options.count < 1:
                raise ReplyError(SYNTAX_ERROR)
        elif option == b"match":
            options.pattern = args.take()
            options.match = None if options.pattern == b"*" else pattern.compile(options.pattern)
        elif option == b"type" and takes_type:
            options.kind = args.take_keyword()
        elif flag and option == flag:
            options.names_only = True
        else:
            raise ReplyError(_SCAN_FLAGS.get(option, SYNTAX_ERROR))
    return options


def scan_reply(cursor: int, items: list[Reply]) -> Reply:
    """Return the reply of a scan: the next cursor (0 at the end) and the elements found."""
    return [b"%d" % cursor, items]
