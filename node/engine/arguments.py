"""Shared by all command families: error texts, parsing of arguments, typed look-ups.

All functions raise ReplyError with the text of Redis 7.2 (``object.c``'s ``get…FromObjectOrReply``,
``db.c``, ``timeout.c``).
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Sequence
from typing import Final, TypeVar

from sentrio.node.engine.offloading import LOOKUP_NS, offload_elements
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import Database
from sentrio.node.protocol.long_double import INFINITE, parse_long_double
from sentrio.node.protocol.number import (
    MAX_INTEGER,
    MIN_INTEGER,
    is_integer,
    parse_float,
    parse_integer,
    to_integer,
)
from sentrio.node.protocol.resp import Reply, ReplyError, Status
from sentrio.node.structures.collection import Collection, Value

WRONG_TYPE: Final = b"WRONGTYPE Operation against a key holding the wrong kind of value"
SYNTAX_ERROR: Final = b"ERR syntax error"
NOT_AN_INTEGER: Final = b"ERR value is not an integer or out of range"
NOT_A_FLOAT: Final = b"ERR value is not a valid float"
NOT_POSITIVE: Final = b"ERR value is out of range, must be positive"
OUT_OF_RANGE: Final = b"ERR index out of range"
NO_SUCH_KEY: Final = b"ERR no such key"
TOO_LONG: Final = b"ERR string exceeds maximum allowed size (proto-max-bulk-len)"
TOO_MANY_KEYS: Final = b"ERR Number of keys can't be greater than number of args"


# The range of C's int, for arguments that Redis stores as an int.
INT_MIN: Final = -(1 << 31)
INT_MAX: Final = (1 << 31) - 1

C = TypeVar("C", bound=Collection)


# Numeric arguments.


def integer(argument: bytes, error: bytes = NOT_AN_INTEGER) -> int:
    """Return a signed 64-bit integer, or raise ``error``."""
    if not is_integer(argument):
        raise ReplyError(error)
    return to_integer(argument)


def bounded_integer(
    argument: bytes,
    minimum: int = MIN_INTEGER,
    maximum: int = MAX_INTEGER,
    error: bytes | None = None,
) -> int:
    """Return an integer from ``minimum`` to ``maximum``, inclusive. Raises ReplyError.

    ``error`` replaces both of Redis's messages, for an invalid and for an out-of-range number.
    """
    number = parse_integer(argument)
    if number is None:
        raise ReplyError(NOT_AN_INTEGER if error is None else error)
    if not minimum <= number <= maximum:
        if error is None:
            error = b"ERR value is out of range, value must between %d and %d" % (minimum, maximum)
        raise ReplyError(error)
    return number


def positive_integer(argument: bytes, error: bytes = NOT_POSITIVE) -> int:
    """Return an integer that is not negative (Redis calls it "positive"), or raise ``error``."""
    number = parse_integer(argument)
    if number is None or number < 0:
        raise ReplyError(error)
    return number


def key_count(argument: bytes) -> int:
    """Return the ``numkeys`` of a command that needs at least one key."""
    return bounded_integer(argument, 1, error=b"ERR numkeys should be greater than 0")


def script_key_count(argv: list[bytes], error: bytes = NOT_AN_INTEGER) -> int:
    """Return the ``numkeys`` of EVAL or FCALL. Raises ``error`` if it is not an integer."""
    count = integer(argv[2], error)
    if count > len(argv) - 3:
        raise ReplyError(TOO_MANY_KEYS)
    if count < 0:
        raise ReplyError(b"ERR Number of keys can't be negative")
    return count


def pop_count(argument: bytes) -> int:
    """Return how many elements LMPOP and similar commands take, at least one."""
    return bounded_integer(argument, 1, error=b"ERR count should be greater than 0")


# The maximum number of draws for a negative count in SRANDMEMBER and similar commands. A limit is
# needed because the reply is built in memory before it is sent.
MAX_RANDOM_COUNT: Final = 1 << 24
MIN_ITEM_BYTES: Final = len(b"$0\r\n\r\n")


def max_reply_items(ctx: Session) -> int:
    """Return an item count at which any reply is certain to exceed the client's output limit.

    A command may stop collecting items at that count, because its reply will be rejected anyway
    (``OutputLimits.find_reply_limit``).
    """
    limit = ctx.engine.output_limits.find_reply_limit(ctx)
    return limit // MIN_ITEM_BYTES + 1 if limit else MAX_INTEGER


def random_count(ctx: Session, argument: bytes) -> int:
    """Return the count of SRANDMEMBER and similar commands; -n draws n elements that may repeat.

    Refuses an absurd number of repetitions, for which Redis would send elements endlessly.
    """
    count = bounded_integer(argument, -MAX_INTEGER)
    if count < 0:
        count = max(count, -max_reply_items(ctx))
    if count < -MAX_RANDOM_COUNT:
        raise ReplyError(b"ERR value is out of range")
    return count


def prepare_draws(ctx: Session, value: Collection, count: int) -> bool:
    """Prepare to draw ``count`` random elements of ``value``, in a forked child if that is slow.

    ``count`` comes from :func:`random_count`. Return False if it asks for so many repetitions that
    the reply would exceed the client's output limit whichever elements are drawn.
    """
    if -count >= max_reply_items(ctx):
        return False
    offload_elements(ctx, value, max(-count, min(count, len(value))), LOOKUP_NS)
    return True


def double(argument: bytes, error: bytes = NOT_A_FLOAT) -> float:
    """Return a double, which may be infinite but not NaN, or raise ``error``."""
    number = parse_float(argument)
    if number is None:
        raise ReplyError(error)
    return number


def timeout_ms(argument: bytes, now: int = 0) -> int:
    """Parse a blocking command's timeout in seconds, and return milliseconds, rounded up.

    0 means no timeout. ``now`` is the Unix time in milliseconds. Raises ReplyError if the timeout
    is not a number, is negative, or its deadline overflows 64 bits.

    >>> timeout_ms(b"0.1"), timeout_ms(b"0.0001")
    (100, 1)
    """
    if len(argument) < 10 and is_integer(argument) and argument[0] != 45:  # 45 is a minus sign
        return to_integer(argument) * 1000
    number = parse_long_double(argument)
    if number is None:
        raise ReplyError(b"ERR timeout is not a float or out of range")
    mantissa, exponent = number
    if exponent == INFINITE or mantissa.bit_length() + exponent > 64:
        if mantissa < 0:
            raise ReplyError(b"ERR timeout is negative")
        raise ReplyError(b"ERR timeout is out of range")
    thousandfold = mantissa * 1000
    if exponent < 0:
        # Redis rounds the product to 64 bits; without this, 0.1 seconds would become 101 ms.
        drop = thousandfold.bit_length() - 64
        if drop > 0:
            thousandfold = (thousandfold + (1 << (drop - 1))) >> drop
            exponent += drop
    if exponent < 0:
        milliseconds = -(-thousandfold >> -exponent)
    else:
        milliseconds = thousandfold << exponent
    if milliseconds < 0:
        raise ReplyError(b"ERR timeout is negative")
    if milliseconds > MAX_INTEGER - now:
        raise ReplyError(b"ERR timeout is out of range")
    return milliseconds


# Looking up keys.


def find_typed(db: Database, key: bytes, kind: type[C]) -> C | None:
    """Return the collection at ``key`` as ``db.view`` does. Raises WRONG_TYPE for another type."""
    value = db.view(key)
    if value is None:
        return None
    if isinstance(value, kind):
        return value
    raise ReplyError(WRONG_TYPE)


def find_typed_for_write(db: Database, key: bytes, kind: type[C]) -> C | None:
    """Return the collection at ``key`` for writing, or None. Raises WRONG_TYPE for another type."""
    value = db.find_for_write(key)
    if value is None:
        return None
    if isinstance(value, kind):
        return value
    raise ReplyError(WRONG_TYPE)


def find_untouched(db: Database, key: bytes) -> Value | None:
    """Return the value at ``key`` as ``db.view`` does, but without marking the key as used."""
    keyspace = db.keyspace
    touches_keys = keyspace.touches_keys
    keyspace.touches_keys = False
    value = db.view(key)
    keyspace.touches_keys = touches_keys
    return value


# Error replies.


def cut_at_nul(word: bytes) -> bytes:
    """Return the part of ``word`` before the first NUL byte, which is all that Redis prints."""
    return word.partition(b"\0")[0]


def command_name(ctx: Session) -> bytes:
    """Return the name of the running command as errors show it, such as ``client|list``."""
    command = ctx.running
    assert command is not None
    return command.name


def arity_error(name: bytes) -> ReplyError:
    """Return the arity error, for argument counts that the declared arity cannot rule out."""
    return ReplyError(b"ERR wrong number of arguments for '%b' command" % name)


def subcommand_error(argv: Sequence[bytes]) -> ReplyError:
    """Return the error for a subcommand that is unknown or has the wrong number of arguments."""
    return ReplyError(
        b"ERR unknown subcommand or wrong number of arguments for '%b'. Try %b HELP."
        % (cut_at_nul(argv[1])[:128], argv[0].upper())
    )


# The HELP subcommand.


def help_reply(name: str, lines: Sequence[str]) -> Reply:
    """Return the reply to a HELP subcommand: syntax lines, each followed by explanations."""
    head = f"{name.upper()} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"
    return [Status(line.encode()) for line in (head, *lines, "HELP", "    Print this help.")]
