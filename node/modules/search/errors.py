"""Errors that several commands share, and readers of arguments that raise them."""

from __future__ import annotations

from typing import Final

from sentrio.node.module_api import Arguments, ReplyError, parse_float, parse_integer

MISSING: Final = b"Expected an argument, but none provided"
NOT_CONVERTIBLE: Final = b"Could not convert argument to expected type"
OUT_OF_BOUNDS: Final = b"Value is outside acceptable bounds"


def refuse(name: bytes) -> ReplyError:
    """Return the error for a command or option that Redis has, and this module does not."""
    return ReplyError(b"REFUSED %b is not supported by Sentrio's search module" % name.upper())


def reject_argument(option: bytes, reason: bytes) -> ReplyError:
    """Return the error for an invalid argument of an option."""
    return ReplyError(b"Bad arguments for %b: %b" % (option.upper(), reason))


def take_value(args: Arguments, option: bytes) -> bytes:
    """Take an argument of ``option``."""
    if not args.remaining():
        raise reject_argument(option, MISSING)
    return args.take()


def take_integer(args: Arguments, option: bytes, minimum: int = 0) -> int:
    """Take an integer argument of ``option``."""
    number = parse_integer(take_value(args, option))
    if number is None or number < minimum:
        raise reject_argument(option, NOT_CONVERTIBLE if number is None else OUT_OF_BOUNDS)
    return number


def take_float(args: Arguments, option: bytes, minimum: float, maximum: float) -> float:
    """Take a numeric argument of ``option``."""
    number = parse_float(take_value(args, option))
    if number is None or not minimum <= number <= maximum:
        raise reject_argument(option, NOT_CONVERTIBLE if number is None else OUT_OF_BOUNDS)
    return number


def take_list(args: Arguments, option: bytes) -> list[bytes]:
    """Take a count, and then that many arguments of ``option``."""
    count = take_integer(args, option)
    if count > args.remaining():
        raise reject_argument(option, MISSING)
    return args.take_many(count)
