"""Compare-and-set support: DIGEST and DELEX (Redis 8.4), and DELIFEQ (Valkey 9).

SET accepts the same comparisons. Only the outcome is propagated, as DEL or an unconditional SET.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sentrio.node.engine.arguments import arity_error
from sentrio.node.engine.command import Group, key
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import EVENT_GENERIC
from sentrio.node.protocol.resp import Reply, ReplyError
from sentrio.node.types.string.value import find_string, find_string_for_write

GROUP: Final = Group("string")

# The comparison flags. They share a bitmask with SET's other option flags.
IFEQ: Final = 1 << 9
IFNE: Final = 1 << 10
IFDEQ: Final = 1 << 11
IFDNE: Final = 1 << 12
COMPARISON: Final = IFEQ | IFNE | IFDEQ | IFDNE

COMPARISONS: Final[dict[bytes, int]] = {
    b"ifeq": IFEQ,
    b"ifne": IFNE,
    b"ifdeq": IFDEQ,
    b"ifdne": IFDNE,
}

DIGEST_LENGTH: Final = 16


def digest(value: bytes | bytearray) -> bytes:
    """Return the 64-bit XXH3 hash of ``value`` in hexadecimal digits."""
    import xxhash  # imported lazily, since few servers need it

    digits: str = xxhash.xxh3_64_hexdigest(value)
    return digits.encode()


def satisfies(value: bytes | bytearray | None, flags: int, operand: bytes) -> bool:
    """Return whether ``value`` satisfies the comparison in ``flags`` with ``operand``.

    A missing key (None) is unequal to every string. Raises ReplyError if a digest operand has the
    wrong length.
    """
    if value is None:
        return flags & (IFNE | IFDNE) != 0
    if flags & (IFEQ | IFNE):
        equal = value == operand
    elif len(operand) != DIGEST_LENGTH:
        raise ReplyError(b"ERR must be exactly 16 hexadecimal characters")
    else:
        equal = digest(value) == operand.lower()
    return equal == (flags & (IFEQ | IFDEQ) != 0)


@GROUP.command(
    "digest",
    2,
    "readonly fast",
    keys=[key("RO access")],
    since="8.4.0",
    complexity="O(N), N being the length of the string",
    summary="Returns a hash of the string at a key, for comparisons by SET and DELEX.",
    syntax="key",
)
def digest_command(ctx: Session, argv: list[bytes]) -> Reply:
    value = find_string(ctx.db, argv[1])
    return None if value is None else digest(value)


def _delete(ctx: Session, name: bytes) -> Reply:
    db = ctx.db
    db.delete(name)
    db.changed(name, None, EVENT_GENERIC, b"del")
    ctx.propagate([b"DEL", name])
    return 1


def _delex_key_flags(argv: Sequence[bytes]) -> tuple[str, ...]:
    """Return the key's flags: DELEX reads its key only to compare it."""
    return ("RW" if len(argv) > 2 else "RM", "delete")


@GROUP.command(
    "delex",
    -2,
    "write fast",
    keys=[key("RW delete variable_flags")],
    key_finder=lambda argv: [(1, _delex_key_flags(argv))],
    since="8.4.0",
    complexity="O(1) for IFEQ and IFNE; O(N) for IFDEQ and IFDNE, N being the length of the string",
    summary="Deletes a key, optionally only if its string, or the string's hash, is or is not "
    "the given one.",
    syntax="key [IFEQ ifeq-value | IFNE ifne-value | IFDEQ ifdeq-digest | IFDNE ifdne-digest]",
)
def delex(ctx: Session, argv: list[bytes]) -> Reply:
    if len(argv) != 2 and len(argv) != 4:
        raise arity_error(b"delex")
    name = argv[1]
    value = ctx.db.find_for_write(name)
    if value is None:
        return 0
    if len(argv) == 4:
        if type(value) is not bytes and type(value) is not bytearray:
            raise ReplyError(b"ERR Key should be of string type if conditions are specified")
        comparison = COMPARISONS.get(argv[2].lower())
        if comparison is None:
            raise ReplyError(b"ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")
        if not satisfies(value, comparison, argv[3]):
            return 0
    return _delete(ctx, name)


@GROUP.command(
    "delifeq",
    3,
    "write fast",
    keys=[key("RM delete")],
    since="9.0.0",
    complexity="O(1)",
    summary="Deletes a key if its string is the given one. Only Valkey has this command; Redis "
    "has DELEX.",
    syntax="key value",
)
def delifeq(ctx: Session, argv: list[bytes]) -> Reply:
    name = argv[1]
    value = find_string_for_write(ctx.db, name)
    if value is None or value != argv[2]:
        return 0
    return _delete(ctx, name)
