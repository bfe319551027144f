"""INCREX (Redis 8.8): a counter with bounds and an expiry, as used for rate limiting.

It is propagated as a SET of the result, which older servers also understand.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.engine.arguments import NOT_A_FLOAT, NOT_AN_INTEGER, SYNTAX_ERROR, integer
from sentrio.node.engine.command import Group, key
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.options import EXPIRY_UNITS, parse_deadline
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import EVENT_GENERIC, EVENT_STRING
from sentrio.node.protocol.long_double import (
    INFINITE,
    MAX_FINITE,
    MAX_TEXT_BYTES,
    LongDouble,
    add,
    compare,
    format_long_double,
    parse_long_double,
)
from sentrio.node.protocol.number import MAX_INTEGER, MIN_INTEGER
from sentrio.node.protocol.resp import Constant, Reply, ReplyError
from sentrio.node.types.string.value import find_string_for_write

GROUP: Final = Group("string")

BAD_INTEGER_INCREMENT: Final = b"ERR Increment is not an integer or out of range"
BAD_FLOAT_INCREMENT: Final = b"ERR Increment is not a valid float"


class _IncrementResult:
    """The outcome of an increment. ``text`` is the new value, or None if it is out of bounds."""

    __slots__ = ("text", "reply")

    def __init__(self, text: bytes | None, reply: Reply) -> None:
        self.text = text
        self.reply = reply


class _IncrexOptions:
    """The options of INCREX, none of which may be repeated.

    increment     the argument of BYINT or BYFLOAT, or None
    low, high     the arguments of LBOUND and UBOUND, or None
    deadline      the new expiry in Unix milliseconds, or None
    keeps_expiry  ENX: set the deadline only if the key has no expiry yet
    """

    __slots__ = (
        *("by_float", "deadline", "high", "increment", "keeps_expiry", "low", "persist"),
        "saturate",
    )

    def __init__(self, ctx: Session, argv: list[bytes]) -> None:
        self.increment: bytes | None = None
        self.low: bytes | None = None
        self.high: bytes | None = None
        self.by_float = self.saturate = self.persist = self.keeps_expiry = False
        unit = 0
        time = b""
        args = ArgumentCursor(argv, 2)
        while args.remaining():
            option = args.take_keyword()
            if option in (b"byint", b"byfloat") and self.increment is None:
                self.increment = args.take()
                self.by_float = option == b"byfloat"
                # Like Redis, report an invalid increment before errors in later options.
                if self.by_float:
                    _parse_float_increment(self.increment)
                else:
                    integer(self.increment, BAD_INTEGER_INCREMENT)
            elif option in EXPIRY_UNITS and not unit and not self.persist:
                unit = EXPIRY_UNITS[option]
                time = args.take()
            elif option == b"persist" and not unit and not self.persist:
                self.persist = True
            elif option == b"lbound" and self.low is None:
                self.low = args.take()
            elif option == b"ubound" and self.high is None:
                self.high = args.take()
            elif option == b"saturate" and not self.saturate:
                self.saturate = True
            elif option == b"enx" and not self.keeps_expiry:
                self.keeps_expiry = True
            else:
                raise ReplyError(SYNTAX_ERROR)
        if self.keeps_expiry and not unit:
            raise ReplyError(
                SYNTAX_ERROR if self.persist else b"ERR ENX flag requires an expiration"
            )
        self.deadline = parse_deadline(ctx, time, unit) if unit else None


def _parse_integers(
    increment: bytes, low: bytes | None, high: bytes | None
) -> tuple[int, int, int]:
    """Parse the integer arguments into (increment, lower bound, upper bound)."""
    change = integer(increment, BAD_INTEGER_INCREMENT)
    minimum = MIN_INTEGER
    maximum = MAX_INTEGER
    if low is not None:
        minimum = integer(low, b"ERR LBOUND is not an integer or out of range")
    if high is not None:
        maximum = integer(high, b"ERR UBOUND is not an integer or out of range")
    if minimum > maximum:
        raise ReplyError(b"ERR LBOUND can't be greater than UBOUND")
    return change, minimum, maximum


def _increment_integer(
    old: bytes | None, change: int, minimum: int, maximum: int, saturate: bool
) -> _IncrementResult:
    before = 0 if old is None else integer(old, NOT_AN_INTEGER)
    after = before + change
    if not minimum <= after <= maximum:
        if not saturate:
            return _IncrementResult(None, [before, 0])
        after = max(minimum, min(after, maximum))
        if not MIN_INTEGER <= after - before <= MAX_INTEGER:
            raise ReplyError(b"ERR applied increment would overflow")
    return _IncrementResult(b"%d" % after, [after, after - before])


def _long_double(argument: bytes, error: bytes) -> LongDouble:
    number = parse_long_double(argument)
    if number is None:
        raise ReplyError(error)
    return number


def _parse_float_increment(argument: bytes) -> LongDouble:
    number = _long_double(argument, BAD_FLOAT_INCREMENT)
    if number[1] == INFINITE:
        raise ReplyError(b"ERR BYFLOAT increment cannot be Infinity")
    return number


def _double(number: LongDouble) -> Constant:
    """Encode a long double as a reply, keeping the digits that a Python float would lose."""
    text = format_long_double(number)
    return Constant(b"$%d\r\n%b\r\n" % (len(text), text), b",%b\r\n" % text)


def _parse_floats(
    increment: bytes, low: bytes | None, high: bytes | None
) -> tuple[LongDouble, LongDouble, LongDouble]:
    """Parse the floating-point arguments into (increment, lower bound, upper bound)."""
    change = _parse_float_increment(increment)
    minimum = -MAX_FINITE[0], MAX_FINITE[1]
    maximum = MAX_FINITE
    if low is not None:
        minimum = _long_double(low, b"ERR LBOUND is not a valid float")
    if high is not None:
        maximum = _long_double(high, b"ERR UBOUND is not a valid float")
    if low is not None and high is not None and compare(minimum, maximum) > 0:
        raise ReplyError(b"ERR LBOUND can't be greater than UBOUND")
    return change, minimum, maximum


def _increment_float(
    old: bytes | None, change: LongDouble, minimum: LongDouble, maximum: LongDouble, saturate: bool
) -> _IncrementResult:
    before = (0, 0) if old is None else _long_double(old, NOT_A_FLOAT)
    if before[1] == INFINITE:
        raise ReplyError(b"ERR value cannot be Infinity")
    try:
        after = add(before, change)
    except OverflowError:
        after = (1 if change[0] > 0 else -1), INFINITE
    if after[1] == INFINITE or compare(after, minimum) < 0 or compare(after, maximum) > 0:
        if not saturate:
            return _IncrementResult(None, [_double(before), _double((0, 0))])
        after = minimum if compare(after, minimum) <= 0 else maximum
    try:
        applied = add(after, (-before[0], before[1]))
    except OverflowError:
        raise ReplyError(b"ERR applied increment would be Infinity") from None
    return _IncrementResult(format_long_double(after), [_double(after), _double(applied)])


@GROUP.command(
    "increx",
    -2,
    "write denyoom fast",
    keys=[key("RW access update")],
    since="8.8.0",
    complexity="O(1)",
    summary="Adds to the number at a key within bounds, and sets or removes the key's expiry. "
    "Returns the new number and what was added.",
    syntax="key increment=[BYFLOAT float:double | BYINT integer:integer] [SATURATE] "
    "[LBOUND lowerbound] [UBOUND upperbound] expiration=[EX seconds | PX milliseconds | "
    "EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] [ENX]",
)
def increx(ctx: Session, argv: list[bytes]) -> Reply:
    options = _IncrexOptions(ctx, argv)
    increment = options.increment or b"1"
    deadline = options.deadline
    name = argv[1]
    db = ctx.db
    # Like Redis, validate the numeric arguments before looking up the key.
    if options.by_float:
        floats = _parse_floats(increment, options.low, options.high)
        value = find_string_for_write(db, name)
        old = None if value is None else bytes(value[: MAX_TEXT_BYTES + 1])
        result = _increment_float(old, *floats, options.saturate)
    else:
        integers = _parse_integers(increment, options.low, options.high)
        value = find_string_for_write(db, name)
        old = None if value is None else bytes(value[: MAX_TEXT_BYTES + 1])
        result = _increment_integer(old, *integers, options.saturate)
    text = result.text
    if text is None:
        return result.reply
    if value is None:
        db.put(name, text)
    else:
        db.replace(name, text)
    event = b"incrbyfloat" if options.by_float else b"incrby"
    db.changed(name, None, EVENT_STRING, event)
    if deadline is not None and (not options.keeps_expiry or db.deadline(name) is None):
        db.set_deadline(name, deadline)
        db.notify(EVENT_GENERIC, b"expire", name)
        ctx.propagate([b"SET", name, text, b"PXAT", b"%d" % deadline])
    elif options.persist:
        if db.persist(name):
            db.notify(EVENT_GENERIC, b"persist", name)
        ctx.propagate([b"SET", name, text])
    else:
        ctx.propagate([b"SET", name, text, b"KEEPTTL"])
    return result.reply
