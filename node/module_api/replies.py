"""Converts between the plain Python values of modules and the engine's requests and replies."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Any, Final

from sentrio.node.lua.conversion import parse_reply
from sentrio.node.protocol.number import MAX_INTEGER, MIN_INTEGER, format_double
from sentrio.node.protocol.resp import (
    OK,
    BigNumber,
    Constant,
    Encoded,
    Error,
    Map,
    Reply,
    ReplyError,
    SetReply,
    Status,
    Verbatim,
    encode,
)

# Without this limit, a reply that contains itself would overflow the stack of the compiled code.
MAX_REPLY_DEPTH: Final = 200


def make_word(argument: object) -> bytes:
    """Return an argument of :meth:`Context.call` as a word of a request. Raises TypeError."""
    if isinstance(argument, bytes):
        return argument
    if isinstance(argument, str):
        return argument.encode()
    if isinstance(argument, int):
        return _format_integer(argument)
    if isinstance(argument, float):
        return format_double(argument)
    raise TypeError(f"An argument must be bytes, str, int or float, not {type(argument).__name__}")


def _format_integer(number: int) -> bytes:
    """Return an integer's digits. Raises ValueError if they exceed Python's limit on digits."""
    # Use str() instead of b"%d", because mypyc's version of % formatting misses that ValueError.
    return str(int(number)).encode()


def make_reply(result: Any, depth: int = 0) -> Reply:
    """Return the reply for a function's result. Raises TypeError if RESP cannot express it.

    Containers are copied, because a later command of a transaction could change them before EXEC
    encodes the replies.
    """
    kind = type(result)
    if kind is bytes or result is None or result is OK or kind is bool or kind is float:
        return result
    if depth > MAX_REPLY_DEPTH:
        raise TypeError(f"A reply cannot be nested more than {MAX_REPLY_DEPTH} levels deep")
    if isinstance(result, list):
        return _make_replies(result, depth)
    if isinstance(result, str):
        return result.encode("utf-8", "surrogateescape")
    if isinstance(result, int):
        return (
            int(result)
            if MIN_INTEGER <= result <= MAX_INTEGER
            else BigNumber(_format_integer(result))
        )
    if isinstance(result, dict):
        return _make_map(result, depth)
    if isinstance(result, Status):
        return Status(result.text.replace(b"\r", b" ").replace(b"\n", b" "))
    if isinstance(result, tuple):
        return _make_replies(list(result), depth)
    if isinstance(result, (set, frozenset)):
        return SetReply(_make_replies(list(result), depth))
    if isinstance(result, float):
        return float(result)
    if isinstance(result, bytearray):
        return bytes(result)
    if isinstance(result, ReplyError):
        return Error(result.text)
    if isinstance(result, Encoded):
        return result
    raise TypeError(f"A command cannot reply with {kind.__name__}: convert it to a built-in type")


def encode_reply(result: object, protocol: int) -> bytes:
    r"""Return a command's result in RESP 2 or 3. Raises TypeError if RESP cannot express it.

    A command can return these bytes in an `Encoded`, also inside a list or a dict. So a shard
    function can do the work for a large reply, and its command only has to join the parts.

    >>> encode_reply([1, "a"], 2)
    b'*2\r\n:1\r\n$1\r\na\r\n'
    """
    return encode(make_reply(result), protocol)


def _make_replies(items: list[Any], depth: int) -> list[Reply]:
    return [item if type(item) is bytes else make_reply(item, depth + 1) for item in items]


def _make_map(pairs: dict[Any, Any], depth: int) -> Map:
    items: list[Reply] = []
    for name, value in pairs.items():
        items.append(name if type(name) is bytes else make_reply(name, depth + 1))
        items.append(value if type(value) is bytes else make_reply(value, depth + 1))
    return Map(items)


def make_result(reply: Reply) -> Any:
    """Return a command's RESP3 reply as plain Python values. Raises ReplyError for an error."""
    kind = type(reply)
    if kind is int or kind is bytes:
        return reply
    if kind is Error:
        raise ReplyError(reply.text)
    if kind is Status or kind is Verbatim:
        return reply.text
    if kind is list:
        return [make_result(item) for item in reply]
    if kind is Map:
        items = make_result(reply.items)
        return dict(zip(items[::2], items[1::2], strict=True))
    if kind is SetReply:
        return make_result(reply.items)
    if kind is Encoded:
        return make_result(parse_reply(reply.wire, 0)[0])
    if kind is BigNumber:
        return int(reply.text)
    if kind is bytearray:
        return bytes(reply)
    return None if kind is Constant else reply
