"""BITOP, which combines whole strings, and BITFIELD, which treats them as arrays of integers.

Semantics follow ``bitops.c`` of Redis 7.2, and of Redis 8.2 for the newer operations.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from mypy_extensions import mypyc_attr

from sentrio.node.engine.arguments import SYNTAX_ERROR, integer
from sentrio.node.engine.command import Group, key
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import EVENT_GENERIC, EVENT_STRING, Database
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.resp import Reply, ReplyError
from sentrio.node.structures.compressed_string import CompressedString
from sentrio.node.types.string.bitmaps import BAD_OFFSET
from sentrio.node.types.string.bitwise import (
    AND,
    ANDOR,
    DIFF,
    DIFF1,
    NOT,
    ONE,
    OR,
    XOR,
    combine_bits,
)
from sentrio.node.types.string.commands import make_mutable
from sentrio.node.types.string.value import (
    MAX_EMBSTR_BYTES,
    StoredString,
    find_string_for_write,
    open_range,
    view_string,
)

GROUP: Final = Group("bitmap")

MAX_EXPANDED_SOURCES: Final = 8
"""How many compressed sources BITOP holds expanded at a time."""

OPERATIONS: Final = {
    b"AND": AND,
    b"OR": OR,
    b"XOR": XOR,
    b"NOT": NOT,
    b"DIFF": DIFF,
    b"DIFF1": DIFF1,
    b"ANDOR": ANDOR,
    b"ONE": ONE,
}

BAD_TYPE: Final = (
    b"ERR Invalid bitfield type. Use something like i16 u8. "
    b"Note that u64 is not supported but i64 is."
)

# The OVERFLOW modes, which determine what happens to a result that does not fit its field.
WRAP: Final = 0
SATURATE: Final = 1
FAIL: Final = 2
OVERFLOWS: Final = {b"wrap": WRAP, b"sat": SATURATE, b"fail": FAIL}


def _find_sources(db: Database, operation: int, keys: list[bytes]) -> list[bytes | bytearray]:
    """Return strings that give the same result as those at ``keys``. Raises WRONG_TYPE."""
    sources: list[bytes | bytearray] = []
    expanded: list[bytes | bytearray] = []
    for name in keys:
        value = view_string(db, name)
        if not isinstance(value, CompressedString):
            sources.append(b"" if value is None else value)
        elif not sources:
            sources.append(value.expand())  # only the first source has a role of its own
        else:
            expanded.append(value.expand())
            if len(expanded) == MAX_EXPANDED_SOURCES:
                expanded = _fold_sources(operation, expanded)
    return sources + expanded


def _fold_sources(operation: int, sources: list[bytes | bytearray]) -> list[bytes | bytearray]:
    """Return one or two strings that can stand for ``sources``, none of which is the first."""
    length = max(map(len, sources))
    folded = combine_bits(operation if operation in (AND, XOR) else OR, sources, length)
    if operation != ONE:
        return [folded]
    # A bit that several sources have must again be in more than one.
    return [folded, combine_bits(XOR, [folded, combine_bits(ONE, sources, length)], length)]


@GROUP.command(
    "bitop",
    -4,
    "write denyoom",
    keys=[key("OW update", 2), key("RO access", 3, last=-1)],
    since="2.6.0",
    complexity="O(N)",
    summary="Combines strings bit by bit, and writes the outcome to a key.",
    syntax="operation=<AND | OR | XOR | NOT | DIFF@8.2.0 | DIFF1@8.2.0 | ANDOR@8.2.0 | ONE@8.2.0> "
    "destkey key [key ...]",
)
def bitop(ctx: Session, argv: list[bytes]) -> Reply:
    operation = OPERATIONS.get(argv[1].upper())
    if operation is None:
        raise ReplyError(SYNTAX_ERROR)
    if operation == NOT and len(argv) != 4:
        raise ReplyError(b"ERR BITOP NOT must be called with a single source key.")
    if operation in (DIFF, DIFF1, ANDOR) and len(argv) < 5:
        raise ReplyError(
            b"ERR BITOP %b must be called with at least two source keys." % argv[1].upper()
        )
    db = ctx.db
    sources = _find_sources(db, operation, argv[3:])
    length = max(map(len, sources))
    name = argv[2]
    if length:
        result = combine_bits(operation, sources, length)
        # In Redis the result is "raw" at any length, and a short string is that only as an array.
        db.overwrite(name, result if length > MAX_EMBSTR_BYTES else bytearray(result))
        db.changed(name, None, EVENT_STRING, b"set")
    elif db.delete(name):
        db.changed(name, None, EVENT_GENERIC, b"del")
    return length


@mypyc_attr(acyclic=True, free_list_len=1)
class BitFieldOperation:
    """One operation of BITFIELD. ``value`` is None for GET."""

    __slots__ = ("signed", "bits", "offset", "value", "is_increment", "overflow")

    def __init__(
        self,
        signed: bool,
        bits: int,
        offset: int,
        value: int | None,
        is_increment: bool,
        overflow: int,
    ) -> None:
        self.signed = signed
        self.bits = bits
        self.offset = offset
        self.value = value
        self.is_increment = is_increment
        self.overflow = overflow

    def read(self, stored: StoredString) -> int:
        """Return the field's value. Bits past the end of the string read as zeros."""
        first = self.offset >> 3
        last = self.offset + self.bits - 1 >> 3
        source, offset = open_range(stored, first, last + 1)
        size = len(source)
        word = 0
        for at in range(first - offset, last + 1 - offset):
            word = word << 8 | (source[at] if at < size else 0)
        word = word >> 7 - (self.offset + self.bits - 1 & 7) & (1 << self.bits) - 1
        if self.signed and word >> self.bits - 1:
            word -= 1 << self.bits
        return word

    def write(self, target: bytearray, number: int) -> None:
        """Store ``number`` in this field of ``target``, leaving the other bits unchanged."""
        first = self.offset >> 3
        last = self.offset + self.bits - 1 >> 3
        shift = 7 - (self.offset + self.bits - 1 & 7)
        mask = (1 << self.bits) - 1 << shift
        word = number << shift & mask
        for at in range(last, first - 1, -1):
            target[at] = target[at] & ~mask & 255 | word & 255
            mask >>= 8
            word >>= 8

    def combine(self, old: int, value: int) -> int:
        """Return the result of SET or INCRBY, before overflow handling."""
        if self.is_increment:
            return old + value
        # Redis treats a negative value for an unsigned field as a very large one.
        return value if self.signed else value & 0xFFFFFFFFFFFFFFFF

    def apply_overflow(self, number: int) -> int | None:
        """Wrap or saturate a number to fit the field, or return None if it overflows with FAIL."""
        minimum = -(1 << self.bits - 1) if self.signed else 0
        maximum = (1 << self.bits - 1) - 1 if self.signed else (1 << self.bits) - 1
        if minimum <= number <= maximum:
            return number
        if self.overflow == FAIL:
            return None
        if self.overflow == SATURATE:
            return minimum if number < minimum else maximum
        return (number - minimum) % (1 << self.bits) + minimum


def _parse_type(word: bytes) -> tuple[bool, int]:
    """Parse a type such as ``i16`` or ``u8`` into (is signed, number of bits)."""
    bits = parse_integer(word[1:])
    signed = word.startswith(b"i")
    if (
        bits is None
        or not 1 <= bits <= (64 if signed else 63)
        or not (signed or word[0] == ord("u"))
    ):
        raise ReplyError(BAD_TYPE)
    return signed, bits


def _parse_offset(ctx: Session, word: bytes, bits: int) -> int:
    """Parse an offset argument and return it in bits. ``#N`` means N times the field width."""
    in_fields = word.startswith(b"#")
    offset = parse_integer(word[1:] if in_fields else word)
    if offset is None:
        raise ReplyError(BAD_OFFSET)
    if in_fields:
        offset *= bits
    limit = ctx.db.keyspace.limits.proto_max_bulk_len
    if offset < 0 or (not ctx.is_replaying and offset + bits - 1 >> 3 >= limit):
        raise ReplyError(BAD_OFFSET)
    return offset


def _parse_operations(ctx: Session, argv: list[bytes], read_only: bool) -> list[BitFieldOperation]:
    fields: list[BitFieldOperation] = []
    overflow = WRAP
    args = ArgumentCursor(argv, 2)
    while args.remaining():
        operation = args.take_keyword()
        reads = operation == b"get"
        if operation == b"overflow":
            overflow = args.take_choice(OVERFLOWS, b"ERR Invalid OVERFLOW type specified")
        elif operation in (b"get", b"set", b"incrby") and args.remaining() >= (2 if reads else 3):
            signed, bits = _parse_type(args.take())
            offset = _parse_offset(ctx, args.take(), bits)
            value = None if reads else integer(args.take())
            fields.append(
                BitFieldOperation(signed, bits, offset, value, operation == b"incrby", overflow)
            )
        else:
            raise ReplyError(SYNTAX_ERROR)
    if read_only and any(field.value is not None for field in fields):
        raise ReplyError(b"ERR BITFIELD_RO only supports the GET subcommand")
    return fields


def _execute(ctx: Session, argv: list[bytes], read_only: bool) -> Reply:
    fields = _parse_operations(ctx, argv, read_only)
    name = argv[1]
    db = ctx.db
    length = 0  # the string length in bytes that the writes need; 0 if there are no writes
    for field in fields:
        if field.value is not None:
            length = max(length, (field.offset + field.bits - 1 >> 3) + 1)
    if not length:
        source = view_string(db, name) or b""
        return [field.read(source) for field in fields]
    value = find_string_for_write(db, name)
    if value is None:
        target = bytearray(length)
        db.put(name, target)
        grown = True
    else:
        grown = len(value) < length
        target = make_mutable(ctx, name, value, length)
    changes = 0
    replies: list[Reply] = []
    for field in fields:
        old = field.read(target)
        if field.value is None:
            replies.append(old)
            continue
        number = field.apply_overflow(field.combine(old, field.value))
        if number is None:
            replies.append(None)
            continue
        replies.append(number if field.is_increment else old)
        if number != old:
            db.keep_bytes(target, field.offset >> 3, (field.offset + field.bits + 7) >> 3)
            field.write(target, number)
        changes += grown or number != old
    if grown and not changes:
        changes = 1  # every write overflowed, but extending the string is still a change
    if changes:
        db.changed(name, None, EVENT_STRING, b"setbit", changes)
    return replies


# The syntax of one BITFIELD operation. The command accepts any number of operations.
_OPERATION: Final = (
    "<get-block=<GET encoding offset> | write=<overflow-block=[OVERFLOW <WRAP | SAT | FAIL>] "
    "write-operation=<set-block=<SET encoding offset value:integer> | "
    "incrby-block=<INCRBY encoding offset increment:integer>>>>"
)


def _key_flags(argv: Sequence[bytes]) -> tuple[str, ...]:
    """Return the key's flags. BITFIELD is read-only if it has only GET and OVERFLOW clauses.

    See ``bitfieldGetKeys``.
    """
    args = ArgumentCursor(list(argv), 2)
    while args.remaining():
        operation = args.take_keyword()
        operands = 2 if operation == b"get" else 1
        if operation not in (b"get", b"overflow") or args.remaining() < operands:
            return ("RW", "access", "update")
        args.skip(operands)
    return ("RO", "access")


@GROUP.command(
    "bitfield",
    -2,
    "write denyoom",
    keys=[
        key(
            "RW access update variable_flags",
            notes="GET reads the string, while SET and INCRBY change it",
        )
    ],
    traits="edits_string",
    key_finder=lambda argv: [(1, _key_flags(argv))],
    since="3.2.0",
    complexity="O(N) for N operations, plus any bytes by which the string grows",
    summary="Reads, sets and increments integers of any width at bit offsets in a string.",
    syntax=f"key operation=[{_OPERATION} [{_OPERATION} ...]]",
)
def bitfield(ctx: Session, argv: list[bytes]) -> Reply:
    return _execute(ctx, argv, read_only=False)


@GROUP.command(
    "bitfield_ro",
    -2,
    "readonly fast",
    keys=[key("RO access")],
    since="6.0.0",
    complexity="O(N) for N operations",
    summary="Reads integers of any width at bit offsets in a string.",
    syntax="key get-block=[GET encoding offset [GET encoding offset ...]]",
)
def bitfield_ro(ctx: Session, argv: list[bytes]) -> Reply:
    return _execute(ctx, argv, read_only=True)
