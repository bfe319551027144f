"""Splits a server's output into whole replies, without decoding them.

An aggregate's header gives the number of elements that follow. So one counter of outstanding
elements is enough to find the end of a reply, at any nesting depth.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from mypy_extensions import i64, mypyc_attr

from sentrio.node.protocol.words import find_byte

PUSH: Final = 62  # b">"
ERROR: Final = 45  # b"-"
MAX_HEADER_BYTES: Final = 32  # the maximum length of a line that holds a length or a count
# With `ReplySplitter.keeps_chunks`, the chunks of a longer reply are not joined, because copying
# them would stall the router's other clients.
MAX_JOINED_REPLY_BYTES: Final = 1024 * 1024


class MalformedReply(ValueError):
    """The data are not RESP."""


@mypyc_attr(free_list_len=1)
class ReplySplitter:
    r"""Splits the RESP2 or RESP3 output of one connection into replies.

    ``size`` is the number of bytes buffered for an incomplete reply. While ``keeps_chunks`` is set,
    the chunks of a long reply are not joined. :meth:`feed` then returns only the first chunk in
    place of that reply, and the caller must take the complete list of chunks out of ``chunks``.

    >>> splitter = ReplySplitter()
    >>> splitter.feed(b"+OK\r\n*1\r\n"), splitter.feed(b":7\r\n")
    ([b'+OK\r\n'], [b'*1\r\n:7\r\n'])
    """

    __slots__ = (
        "size",
        "keeps_chunks",
        "chunks",
        "_parts",
        "_substitute",
        "_rest",
        "_missing",
        "_skip",
    )

    def __init__(self) -> None:
        self.size = 0
        self.keeps_chunks = False
        self.chunks: list[bytes] | None = None
        self._parts: list[bytes] = []  # the beginning of an incomplete reply
        self._substitute = b""  # returned in place of a discarded reply; otherwise empty
        self._rest = b""  # an incomplete line, which follows `_parts`
        self._missing: i64 = 0  # elements of the incomplete reply that have not begun yet
        self._skip: i64 = 0  # bytes of the last element that are yet to come

    @property
    def is_push(self) -> bool:
        """True if the incomplete reply is a push message."""
        return (self._parts[0] if self._parts else self._rest).startswith(b">")

    def discard(self, substitute: bytes) -> None:
        """Drop the incomplete reply. When it ends, :meth:`feed` returns ``substitute`` for it."""
        self._substitute = substitute
        self._parts = [b""]
        self._rest = self._rest[:MAX_HEADER_BYTES]
        self.size = len(self._rest)

    def feed(self, data: bytes) -> list[bytes]:
        """Return the replies that ``data`` completes. Raises MalformedReply."""
        replies: list[bytes] = []
        if self._rest:
            self.size -= len(self._rest)
            data = self._rest + data
            self._rest = b""
        end: i64 = len(data)
        begin: i64 = 0
        at: i64 = self._skip
        missing: i64 = self._missing
        while at <= end:
            if missing == 0:
                # A reply ends here, or the first one begins.
                if at > begin or self._parts:
                    reply = data if at - begin == end else data[begin:at]
                    if self._parts:
                        self._parts.append(reply)
                        if self.keeps_chunks and self.size > MAX_JOINED_REPLY_BYTES:
                            self.chunks = self._parts
                            reply = self._parts[0]
                        else:
                            reply = self._substitute or b"".join(self._parts)
                        self._parts = []
                        self._substitute = b""
                        self.size = 0
                    replies.append(reply)
                    begin = at
                missing = 1
            if at == end:
                if begin == at and not self._parts:
                    missing = 0
                break
            kind: i64 = data[at]
            start: i64 = at + 1
            if kind == 43 or kind == 45 or kind == 44 or kind == 40:  # + - , (
                # Fast path for "+OK": look for the line feed where that reply has it. If the line
                # is shorter, this position is among the first bytes of the next line, where no line
                # feed can be.
                line: i64 = start + 3
                if line >= end or data[line] != 10:
                    line = find_byte(data, ord("\n"), start)
                    if line < 0:
                        break
                at = line + 1
                missing -= 1
                continue
            number: i64 = 0
            negative = False
            line = start
            while line < end:
                digit: i64 = data[line] - 48
                if digit < 0 or digit > 9:
                    if digit == -35:  # carriage return
                        break
                    negative = True  # a minus sign, or the letter of a boolean
                else:
                    number = number * 10 + digit
                line += 1
            if line + 1 >= end:
                break
            at = line + 2
            missing -= 1
            if kind == 36 or kind == 61 or kind == 33:  # $ = !
                if not negative:
                    at += number + 2
            elif kind == 42 or kind == 62 or kind == 126:  # * > ~
                if not negative:
                    missing += number
            elif kind == 37:  # %
                missing += 2 * number
            elif kind == 124:  # "|" is an attribute, which precedes the element it describes
                missing += 2 * number + 1
            elif kind != 58 and kind != 95 and kind != 35:  # : _ #
                raise MalformedReply(f"a reply cannot begin with {data[start - 1 : start]!r}")
        self._missing = missing
        if at > end:
            self._skip = at - end
            at = end
        else:
            self._skip = 0
        if self._substitute:
            self._rest = data[at : at + MAX_HEADER_BYTES]
            self.size = len(self._rest)
            return replies
        if begin < at:
            self._parts.append(data[begin:at])
        self._rest = data[at:] if at < end else b""
        self.size += end - begin
        return replies


def split_aggregate(wire: bytes) -> list[bytes]:
    """Return the encoded elements of an encoded aggregate. A null has none."""
    return ReplySplitter().feed(wire[find_byte(wire, ord("\n"), 0) + 1 :])
