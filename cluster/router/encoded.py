"""Reads and writes encoded replies, without decoding more of them than necessary."""

from __future__ import annotations

from sentrio.node.protocol.replies import ReplySplitter


def read_items(wire: bytes) -> list[bytes]:
    """Return the encoded elements of an aggregate. A null has none.

    >>> [read_text(item) for item in read_items(write_items([b":1\\r\\n", b"+OK\\r\\n"]))]
    [b'1', b'OK']
    """
    head = wire.find(b"\n") + 1
    return ReplySplitter().feed(wire[head:]) if wire not in (b"*-1\r\n", b"_\r\n") else []


def read_text(wire: bytes) -> bytes:
    """Return the text of an encoded string, or a number's digits."""
    if wire[0] not in b"$=":
        return wire[1:-2]
    text = wire[wire.find(b"\n") + 1 : -2]
    return text[4:] if wire[0] == 61 else text


def write_text(text: bytes, model: bytes) -> bytes:
    """Encode a text like the reply ``model``: as a verbatim string or as a bulk string."""
    if model[0] == 61:
        return b"=%d\r\ntxt:%b\r\n" % (len(text) + 4, text)
    return b"$%d\r\n%b\r\n" % (len(text), text)


def write_items(items: list[bytes]) -> bytes:
    """Encode an array of encoded elements."""
    return b"*%d\r\n%b" % (len(items), b"".join(items))


def read_number(wire: bytes) -> int:
    return int(read_text(wire))
