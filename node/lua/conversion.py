"""Converts between replies and the values of Lua, as Redis's script_lua.c does.

Values for Lua are ``bytes``, ``int``, ``float``, ``bool``, ``None`` (nil), and lists and
dictionaries of these. An error is a dictionary with the field ``err``.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from sentrio.node.protocol.number import format_double
from sentrio.node.protocol.resp import (
    BigNumber,
    Constant,
    Encoded,
    Error,
    Map,
    Push,
    Reply,
    SetReply,
    Status,
    Verbatim,
)

Value = Any  # bytes | int | float | bool | None | list | dict

# A function that scripts call. It gets the list of its arguments: bytes, floats, booleans and None.
# A REGISTERING function also gets dictionaries for tables, and integer handles for Lua functions. A
# handle can be run like a script until it is passed to `forget`.
Function = Callable[[list[Any]], Value]

# Flags that say how a :data:`Function` is exposed to scripts.
PLAIN: Final = 0
RAISING: Final = 1  # a result with the field `err` is raised as a Lua error
SILENT: Final = 2  # a None result becomes no return value instead of nil
REGISTERING: Final = 4  # Lua functions and tables are passed in, not replaced by None

# A script's failure: the error's text, whether INFO errorstats has already counted it, the source's
# name, and the line number. The last two are None and 0 if unknown.
Failure = tuple[bytes, bool, bytes | None, int]


class CompileError(Exception):
    """A script is not valid Lua. ``text`` is Lua's message."""

    def __init__(self, text: bytes) -> None:
        super().__init__(text)
        self.text = text


_OK: Final[Value] = {b"ok": b"OK"}


def make_error(text: bytes) -> Value:
    """Return an error table that is marked as already counted in INFO errorstats."""
    return {b"err": text, b"ignore_error_stats_update": True}


def make_request(arguments: list[Any]) -> bool:
    """Turn the numbers among the arguments of ``redis.call`` into text, as Redis 7.2 does.

    Return False if an argument is neither a number nor a string.

    >>> arguments = [b"ZADD", b"key", 0.1, 1e17]
    >>> make_request(arguments), arguments
    (True, [b'ZADD', b'key', b'0.1', b'100000000000000000'])
    """
    for at, argument in enumerate(arguments):
        if type(argument) is float:
            arguments[at] = format_double(argument) if argument else b"0"  # -0 also becomes "0"
        elif type(argument) is not bytes:
            return False
    return True


def make_value(reply: Reply, protocol: int) -> Value:
    """Return what ``redis.call`` returns for a command's reply.

    The protocol is the one that the script has chosen by ``redis.setresp``. In RESP2, null becomes
    false, because Lua's arrays end at nil.

    >>> make_value([b"a", None], 2), make_value([b"a", None], 3)
    ([b'a', False], [b'a', None])
    """
    kind = type(reply)
    if kind is bytes or kind is int:
        return reply
    if kind is Status:
        return _OK if reply.text == b"OK" else {b"ok": reply.text}
    if reply is None or kind is Constant:
        return None if protocol == 3 else False
    if kind is list:
        return _make_values(reply, protocol)
    if kind is Error:
        return make_error(reply.text)
    if kind is bytearray:
        return bytes(reply)
    if kind is Encoded:
        return _read(reply.wire, protocol)
    if protocol == 3:
        return _make_typed(reply, kind)
    if kind is bool:
        return int(reply)
    if kind is float:
        return format_double(reply)
    if kind is Verbatim or kind is BigNumber:
        return reply.text
    return _make_values(reply.items, protocol)


def _make_values(items: list[Reply], protocol: int) -> list[Value]:
    return [item if type(item) is bytes else make_value(item, protocol) for item in items]


def _make_typed(reply: Reply, kind: type) -> Value:
    """Return the Lua value for a reply of a type that only RESP3 has."""
    if kind is bool:
        return reply
    if kind is float:
        return {b"double": reply}
    if kind is BigNumber:
        return {b"big_number": reply.text}
    if kind is Verbatim:
        return {b"verbatim_string": {b"format": reply.format, b"string": reply.text}}
    items = _make_values(reply.items, 3)
    if kind is Map:
        return {b"map": dict(zip(items[::2], items[1::2], strict=True))}
    if kind is SetReply:
        return {b"set": dict.fromkeys(items, True)}
    assert kind is Push, kind
    return items


def _read(wire: bytes, protocol: int) -> Value:
    """Return the Lua value for a reply that is already encoded as RESP."""
    # The faster hiredis would lose information: it distinguishes neither RESP3's types nor a status
    # from a string, and it decodes errors as UTF-8.
    if protocol == 3 or not wire.startswith(b"*") or b"\n+" in wire or b"\n-" in wire:
        return make_value(parse_reply(wire, 0)[0], protocol)
    import hiredis  # imported late, because few scripts get an encoded reply

    reader = hiredis.Reader()
    reader.feed(wire)
    return _make_plain(reader.gets())


def parse_reply(wire: bytes, at: int) -> tuple[Reply, int]:
    """Parse the RESP reply at offset ``at``. Return it and the offset of its end."""
    end = wire.index(b"\r\n", at)
    kind, head = wire[at : at + 1], wire[at + 1 : end]
    at = end + 2
    if kind in b"$=*%~>" and head == b"-1":
        return None, at
    if kind in b"$=":
        end = at + int(head)
        if kind == b"=":
            return Verbatim(wire[at + 4 : end], wire[at : at + 3]), end + 2
        return wire[at:end], end + 2
    if kind not in b"*%|~>":
        return _parse_simple(kind, head), at
    items: list[Reply] = []
    for _ in range(int(head) * (2 if kind in b"%|" else 1)):
        item, at = parse_reply(wire, at)
        items.append(item)
    if kind == b"|":
        return parse_reply(wire, at)  # scripts do not see attributes
    if kind == b"%":
        return Map(items), at
    return SetReply(items) if kind == b"~" else items, at


def _parse_simple(kind: bytes, text: bytes) -> Reply:
    if kind == b":":
        return int(text)
    if kind == b",":
        return float(text)
    if kind == b"#":
        return text == b"t"
    if kind == b"(":
        return BigNumber(text)
    if kind == b"_":
        return None
    return Error(text) if kind == b"-" else Status(text)


def _make_plain(reply: object) -> Value:
    if reply is None:
        return False
    if isinstance(reply, (list, set)):
        return [_make_plain(item) for item in reply]
    if isinstance(reply, dict):
        fields = {key: _make_plain(value) for key, value in reply.items()}
        return {b"map": fields}
    return reply


def make_reply(kind: bytes, content: Any) -> Reply:
    """Return the reply for a Lua table that has the field ``kind``, such as ``ok`` or ``map``.

    ``content`` is the field's text, a list of keys (``set``), or a list of alternating keys and
    values (``map``, ``verbatim_string``). The kind ``counted_err`` is the error of a command, which
    INFO errorstats has already counted.
    """
    if kind in (b"err", b"counted_err"):
        return Error(content)
    if kind == b"ok":
        return Status(content.replace(b"\r", b" ").replace(b"\n", b" "))
    if kind == b"map":
        return Map(content)
    if kind == b"set":
        return SetReply(content)
    if kind == b"big_number":
        return BigNumber(content.replace(b"\r", b" ").replace(b"\n", b" "))
    assert kind == b"verbatim_string", kind
    fields = dict(zip(content[::2], content[1::2], strict=True))
    text, name = fields.get(b"string"), fields.get(b"format")
    if type(text) is bytes and type(name) is bytes:
        # Clients expect the format to have exactly three characters.
        return Verbatim(text, name.partition(b"\0")[0][:3].ljust(3))
    return []
