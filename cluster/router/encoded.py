"""Reads and writes encoded replies, without decoding more of them than necessary."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.node.protocol.number import convert_integer
from sentrio.node.protocol.replies import split_aggregate

NULLS: Final = (b"*-1\r\n", b"$-1\r\n", b"_\r\n")
# The reply to ROLE. A router presents itself as a master without replicas.
MASTER_ROLE: Final = b"*3\r\n$6\r\nmaster\r\n:0\r\n*0\r\n"


def read_items(wire: bytes) -> list[bytes]:
    """Return the encoded elements of an aggregate. A null has none.

    >>> [read_text(item) for item in read_items(write_items([b":1\\r\\n", b"+OK\\r\\n"]))]
    [b'1', b'OK']
    """
    return split_aggregate(wire)


def read_text(wire: bytes) -> bytes:
    """Return the text of an encoded string, or a number's digits."""
    if wire[0] not in b"$=":
        return wire[1:-2]
    text = wire[wire.find(b"\n") + 1 : -2]
    return text[4:] if wire[0] == 61 else text


def write_text(text: bytes, model: bytes) -> bytes:
    """Encode text as a verbatim string if the reply ``model`` is one, else as a bulk string."""
    if model[0] == 61:
        return b"=%d\r\ntxt:%b\r\n" % (len(text) + 4, text)
    return b"$%d\r\n%b\r\n" % (len(text), text)


def write_items(items: list[bytes], model: bytes = b"*") -> bytes:
    """Encode an array of encoded elements, or a map of them if the reply ``model`` is a map."""
    if model.startswith(b"%"):
        return b"%%%d\r\n%b" % (len(items) // 2, b"".join(items))
    return b"*%d\r\n%b" % (len(items), b"".join(items))


def read_number(wire: bytes) -> int:
    return convert_integer(read_text(wire))


def write_number(number: int) -> bytes:
    return b":%d\r\n" % number


def read_pairs(wire: bytes) -> dict[bytes, bytes]:
    """Return the encoded values of a map, or of its flat array in RESP2, by their names."""
    items = read_items(wire)
    return dict(zip(map(read_text, items[::2]), items[1::2], strict=True))


def write_pairs(pairs: dict[bytes, bytes], model: bytes) -> bytes:
    """Encode the result of :func:`read_pairs` in the protocol of the map ``model``."""
    items = [item for name, value in pairs.items() for item in (write_text(name, b"$"), value)]
    return write_items(items, model)
