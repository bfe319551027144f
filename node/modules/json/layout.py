"""Formats JSON as the options INDENT, NEWLINE and SPACE of JSON.GET ask."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from sentrio.node.module_api import ReplyError
from sentrio.node.modules.json.text import serialize
from sentrio.node.modules.json.tree import Json

MAX_TEXT_BYTES: Final = 512 * 1024 * 1024
TOO_LONG: Final = "REFUSED The formatted reply exceeds 512 MB. Shorten INDENT, NEWLINE or SPACE."


class Layout(NamedTuple):
    """The strings that JSON.GET writes per level of nesting, at line ends, and after colons."""

    indent: bytes = b""
    newline: bytes = b""
    space: bytes = b""

    def format(self, value: Json) -> bytes:
        """Return a value's text. Raises ReplyError if it is too long.

        >>> Layout(b">", b"|", b" ").format({"a": [1], "b": {}})
        b'{|>"a": [|>>1|>],|>"b": {}|}'
        """
        if not any(self):
            return serialize(value)
        text = bytearray()
        for chunk in self._generate(value, 0):
            text += chunk
            if len(text) > MAX_TEXT_BYTES:
                raise ReplyError(TOO_LONG)
        return bytes(text)

    def _generate(self, value: Json, depth: int) -> Iterator[bytes]:
        if not (isinstance(value, (list, dict)) and value):
            yield serialize(value)
            return
        is_object = isinstance(value, dict)
        separator, closing = (b"{", b"}") if is_object else (b"[", b"]")
        for item in value:
            yield separator + self.newline + self.indent * (depth + 1)
            if is_object:
                yield serialize(item) + b":" + self.space
            yield from self._generate(value[item] if is_object else item, depth + 1)
            separator = b","
        yield self.newline + self.indent * depth + closing
