"""The Redis protocol: parses requests (RESP, inline commands) and encodes replies (RESP2, RESP3).

Requests
    :class:`RequestParser` turns the bytes of a socket into argument lists. Almost all input is
    complete multi-bulk requests, which :func:`take_requests` parses in one pass. Everything else
    (inline commands, incomplete and malformed input) is parsed element by element, with the limits
    and errors of Redis's ``networking.c`` (processInlineBuffer, processMultibulkBuffer).

Replies
    A handler returns a plain Python value: ``bytes`` and ``bytearray`` (bulk string), ``int``,
    ``float`` (double), ``bool``, ``None`` (null), ``list`` (array), or one of the types below.
    :func:`encode` encodes it for protocol 2 or 3.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from mypy_extensions import i64, mypyc_attr

from sentrio.node.protocol.number import format_double
from sentrio.node.protocol.words import split_words
from sentrio.node.system.compilation import USE_C

if TYPE_CHECKING:
    from sentrio.node.native.scanner import Argument

Reply = Any  # bytes | bytearray | int | float | bool | None | list | a reply class of this module

CRLF: Final = b"\r\n"


class Status:
    """A RESP simple string. It stores its encoding, because nearly all instances are constants."""

    __slots__ = ("text", "wire")

    def __init__(self, text: bytes) -> None:
        self.text = text
        self.wire = b"+" + text + CRLF


class Error:
    """An error as a value, for example inside EXEC's array. ``text`` begins with the error code."""

    __slots__ = ("text",)

    def __init__(self, text: bytes) -> None:
        self.text = text


@mypyc_attr(acyclic=True, free_list_len=1)
class Map:
    """A RESP3 map, or a flat array in RESP2. ``items`` alternates keys and values."""

    __slots__ = ("items",)

    def __init__(self, items: list[Reply]) -> None:
        self.items = items


@mypyc_attr(acyclic=True, free_list_len=1)
class SetReply:
    """A RESP3 set, or an array in RESP2."""

    __slots__ = ("items",)

    def __init__(self, items: list[Reply]) -> None:
        self.items = items


class Push:
    """A RESP3 push message, or an array in RESP2."""

    __slots__ = ("items",)

    def __init__(self, items: list[Reply]) -> None:
        self.items = items


class Verbatim:
    """A RESP3 verbatim string with a three-letter format, or a bulk string in RESP2."""

    __slots__ = ("format", "text")

    def __init__(self, text: bytes, format: bytes = b"txt") -> None:
        self.format = format
        self.text = text


class BigNumber:
    """An integer beyond 64 bits, or a bulk string in RESP2."""

    __slots__ = ("text",)

    def __init__(self, text: bytes) -> None:
        self.text = text


@mypyc_attr(acyclic=True, free_list_len=1)
class Encoded:
    """One or more replies that are already encoded."""

    __slots__ = ("wire",)

    def __init__(self, wire: bytes) -> None:
        self.wire = wire


class Constant:
    """A constant reply, with its encoding in both protocols."""

    __slots__ = ("resp2", "resp3")

    def __init__(self, resp2: bytes, resp3: bytes) -> None:
        self.resp2 = resp2
        self.resp3 = resp3


class CachedReply:
    """A cached reply, which is encoded again only when the data that it is made from have changed.

    ``make(source, protocol)`` encodes the reply. It must depend only on its arguments, so that an
    equal ``source`` gives an equal reply, and the cache needs no invalidation. If ``source``
    includes the current millisecond, ``make`` may also read other data, which are then up to a
    millisecond old.

    The cache holds one encoding for each protocol, made from the latest source.
    """

    __slots__ = ("_make", "_source", "_replies")

    def __init__(self, make: Callable[[Any, int], bytes]) -> None:
        self._make = make
        self._source: object = None
        self._replies: dict[int, Encoded] = {}

    def get(self, source: object, protocol: int) -> Encoded:
        """Return the reply for ``source``, which must not be None."""
        if source != self._source:
            self._source = source
            self._replies = {}
        reply = self._replies.get(protocol)
        if reply is None:
            reply = self._replies[protocol] = Encoded(self._make(source, protocol))
        return reply


OK: Final = Status(b"OK")
PONG: Final = Status(b"PONG")
QUEUED: Final = Status(b"QUEUED")
NULL_ARRAY: Final = Constant(b"*-1\r\n", b"_\r\n")
# The handler returns no reply: it has already written one, or the client is blocked.
NO_REPLY: Final = Constant(b"", b"")


class ReplyError(Exception):
    """Raised by a handler to reply with an error. ``text`` begins with the error code (ERR …)."""

    def __init__(self, text: bytes | str) -> None:
        super().__init__(text)
        self.text = text if isinstance(text, bytes) else text.encode("utf-8", "backslashreplace")


CACHED_LENGTHS: Final = 2048
# The type bytes of the RESP aggregates.
ARRAY: Final = 42
MAP: Final = 37
SET: Final = 126
PUSH: Final = 62
_KINDS: Final = {ARRAY: b"*", MAP: b"%", SET: b"~", PUSH: b">"}
BULK_HEADS: Final = [b"$%d\r\n" % n for n in range(CACHED_LENGTHS)]
_INTEGERS: Final = [b":%d\r\n" % n for n in range(CACHED_LENGTHS)]
# Lookup tables for integers below a million: the leading digits, and the last three digits.
_LEADING_DIGITS: Final = [b":%d" % n for n in range(1000)]
_LAST_DIGITS: Final = [b"%03d\r\n" % n for n in range(1000)]


def encode(reply: Reply, protocol: int) -> bytes:
    r"""Encode ``reply`` in RESP version ``protocol`` (2 or 3).

    >>> encode(Map([b"a", None]), 2)
    b'*2\r\n$1\r\na\r\n$-1\r\n'
    >>> encode(Map([b"a", None]), 3)
    b'%1\r\n$1\r\na\r\n_\r\n'
    """
    if type(reply) is Encoded:
        return reply.wire
    if type(reply) is bytes:
        size = len(reply)
        if size < CACHED_LENGTHS:
            return b"%b%b\r\n" % (BULK_HEADS[size], reply)
        return b"$%d\r\n%b\r\n" % (size, reply)
    if type(reply) is Status:
        return reply.wire
    kind = type(reply)
    if kind is int:
        return encode_integer(reply)
    if reply is None:
        return b"$-1\r\n" if protocol == 2 else b"_\r\n"
    if kind is list:
        return _encode_items(ARRAY, reply, protocol)
    if type(reply) is Map:
        return _encode_items(ARRAY if protocol == 2 else MAP, reply.items, protocol)
    return _encode_rare(reply, kind, protocol)


def encode_integer(number: int) -> bytes:
    """Encode an integer reply. Small numbers come from lookup tables."""
    if 0 <= number < CACHED_LENGTHS:
        return _INTEGERS[number]
    if 0 < number < 1_000_000:
        small: i64 = number
        return _LEADING_DIGITS[small // 1000] + _LAST_DIGITS[small % 1000]
    return b":%d\r\n" % number


def _encode_items(kind: int, items: list[Reply], protocol: int) -> bytes:
    """Encode an aggregate whose first byte is ``kind``."""
    wire = encode_plain(kind, items, protocol)
    if wire is not None:
        return wire
    count = len(items) // 2 if kind == MAP else len(items)
    parts = [encode(item, protocol) for item in items]
    parts.insert(0, b"%b%d\r\n" % (_KINDS[kind], count))
    return b"".join(parts)


def join_plain(kind: int, items: list[Reply], protocol: int) -> bytes | None:
    """The Python fallback for `encode_plain` of scanner.c. It takes only arrays of strings."""
    if kind != ARRAY or set(map(type, items)) != {bytes}:
        return None
    return join_request(items)


def _encode_rare(reply: Reply, kind: type, protocol: int) -> bytes:
    if kind is bytearray:
        return b"$%d\r\n%b\r\n" % (len(reply), reply)
    if kind is bool:
        if protocol == 2:
            return b":1\r\n" if reply else b":0\r\n"
        return b"#t\r\n" if reply else b"#f\r\n"
    if kind is float:
        text = format_double(reply)
        return b"$%d\r\n%b\r\n" % (len(text), text) if protocol == 2 else b",%b\r\n" % text
    if kind is Error:
        return encode_error(reply.text)
    if kind is Constant:
        return reply.resp2 if protocol == 2 else reply.resp3  # type: ignore[no-any-return]
    if kind is Verbatim:
        if protocol == 2:
            return b"$%d\r\n%b\r\n" % (len(reply.text), reply.text)
        return b"=%d\r\n%b:%b\r\n" % (len(reply.text) + 4, reply.format, reply.text)
    if kind is BigNumber:
        if protocol == 2:
            return b"$%d\r\n%b\r\n" % (len(reply.text), reply.text)
        return b"(%b\r\n" % reply.text
    assert kind is SetReply or kind is Push, kind
    first = ARRAY if protocol == 2 else SET if kind is SetReply else PUSH
    return _encode_items(first, reply.items, protocol)


def encode_error(text: bytes) -> bytes:
    """Encode an error. Line breaks become spaces, or nothing at the end, as in Redis."""
    if b"\n" in text or b"\r" in text:
        text = text.rstrip(b"\r\n").replace(b"\r", b" ").replace(b"\n", b" ")
    return b"-" + text + CRLF


def join_request(argv: list[bytes]) -> bytes:
    """The Python fallback for `encode_request` of scanner.c."""
    return b"".join([b"*%d\r\n" % len(argv), *[b"$%d\r\n%b\r\n" % (len(w), w) for w in argv]])


def scan_requests(data: bytes, bulk_limit: int, requests: list[list[bytes]]) -> int:
    """The Python fallback for `take_requests` of scanner.c."""
    max_size: i64 = bulk_limit
    end: i64 = len(data)
    begin: i64 = 0
    while begin < end:
        at: i64 = begin + 1
        if data[begin] != 42:  # b"*"
            break
        count: i64 = 0
        start: i64 = at
        while at < end:
            digit: i64 = data[at] - 48
            if digit < 0 or digit > 9:
                break
            count = count * 10 + digit
            at += 1
        # Leave empty requests, and counts that are incomplete, malformed or very long, to the slow
        # path.
        if count == 0 or at - start > 7 or at + 1 >= end or data[at] != 13 or data[start] == 48:
            break
        at += 2
        argv: list[bytes] = []
        while count > 0:
            if at >= end or data[at] != 36:  # b"$"
                return begin
            at += 1
            size: i64 = 0
            start = at
            while at < end:
                digit = data[at] - 48
                if digit < 0 or digit > 9:
                    break
                size = size * 10 + digit
                at += 1
            if (
                at == start
                or at - start > 10
                or at + 1 >= end
                or data[at] != 13
                or (data[start] == 48 and at - start > 1)
                or size > max_size
            ):
                return begin
            start = at + 2
            at = start + size + 2
            if at > end or data[at - 2] != 13 or data[at - 1] != 10:
                return begin
            argv.append(data[start : start + size])
            count -= 1
        requests.append(argv)
        begin = at
    return begin


def scan_requests_with_ends(
    data: bytes, bulk_limit: int, requests: list[list[bytes]], ends: list[int], offset: int
) -> int:
    """The Python fallback for `take_requests_with_ends` of scanner.c."""
    before = len(requests)
    used = scan_requests(data, bulk_limit, requests)
    for at in range(before, len(requests)):
        offset += len(encode_request(requests[at]))
        ends.append(offset)
    return used


class PlainArgument:
    """The Python fallback for `Argument` of scanner.c: a large argument that arrives in chunks."""

    __slots__ = ("missing", "_chunks")

    def __init__(self, size: int, data: bytes, start: int) -> None:
        self.missing = size + len(CRLF)
        self._chunks: list[bytes] = []
        self.add(data[start:])

    def add(self, data: bytes) -> int:
        used = min(len(data), self.missing)
        self._chunks.append(data[:used])
        self.missing -= used
        return used

    def advance(self, count: int) -> None:
        # This is never called. Sockets cannot read directly into this class, because it is not a
        # buffer (`Wire.can_fill` is false).
        raise NotImplementedError

    def take(self) -> bytes:
        return b"".join(self._chunks)[: -len(CRLF)]


def choose_version(name: str, plain: object) -> Any:
    """Return the attribute ``name`` of scanner.c, or the fallback ``plain`` if C is not used."""
    return getattr(import_module("sentrio.node.native.scanner"), name) if USE_C else plain


encode_request: Final[Callable[[list[bytes]], bytes]] = choose_version(
    "encode_request", join_request
)
"""Encode a request, for a server or the command log, as an array of bulk strings."""

encode_plain: Final[Callable[[int, list[Reply], int], bytes | None]] = choose_version(
    "encode_plain", join_plain
)
"""Encode an aggregate at once, given its first byte, its items and the protocol.

Return None unless the items are strings, 64-bit integers, doubles with at most six decimals,
nulls, and arrays of these."""

make_argument: Final[Callable[[int, bytes, int], Argument]] = choose_version(
    "Argument", PlainArgument
)

take_requests: Final[Callable[[bytes, int, list[list[bytes]]], int]] = choose_version(
    "take_requests", scan_requests
)
"""Append the complete multi-bulk requests at the start of data to a list.

The arguments are the data, the largest size of an argument, and the list. Return the offset of the
first byte that was not parsed: the start of a request that is incomplete, empty or not in canonical
form."""

take_requests_with_ends: Final[Callable[[bytes, int, list[list[bytes]], list[int], int], int]] = (
    choose_version("take_requests_with_ends", scan_requests_with_ends)
)
"""Parse requests like `take_requests`, and also append each request's end offset to a second list.

The last argument is the offset at which the data begins.
"""


LARGE_ARGUMENT_BYTES: Final = 16 * 1024
MAX_INLINE_BYTES: Final = 64 * 1024  # PROTO_INLINE_MAX_SIZE
MAX_ARGUMENTS: Final = 2**31 - 1
# The size limit for arguments in a command log. It is effectively unlimited, because the arguments
# were checked when they first arrived.
MAX_LOGGED_BULK_BYTES: Final = 1 << 40
# Limits for clients that have not authenticated (in Redis since 6.2.6).
MAX_UNAUTHENTICATED_ARGUMENTS: Final = 10
MAX_UNAUTHENTICATED_BULK_BYTES: Final = 16384


class RequestParser:
    """Parses the requests of one connection.

    - ``error``: the message of a protocol error, without "ERR ", or None. :meth:`feed` still
      returns the requests before the error, and must not be called again.
    - ``size``: the approximate number of bytes buffered for an incomplete request.
    - ``argument``: the buffer for a large incomplete argument (LARGE_ARGUMENT_BYTES or more were
      missing), or None. The caller may read directly into the buffer and then call :meth:`advance`,
      instead of calling :meth:`feed`.
    - ``sends_large``: the last request had a large argument, so the next request may have one too.
    - ``bulk_limit``: the maximum length of an argument (proto-max-bulk-len).
    - ``unauthenticated``: the client has not authenticated. Smaller limits apply, and :meth:`feed`
      returns at most one request, because that request may authenticate the client. The caller must
      then feed the bytes from :meth:`take_rest`.
    """

    __slots__ = (
        "error",
        "size",
        "argument",
        "sends_large",
        "bulk_limit",
        "unauthenticated",
        "_held",
        "_held_size",
        "_need",
        "_argv",
        "_missing",
        "_rest",
    )

    def __init__(self, bulk_limit: int = 512 * 1024 * 1024) -> None:
        self.error: bytes | None = None
        self.size = 0
        self.argument: Argument | None = None
        self.sends_large = False
        self.bulk_limit = bulk_limit
        self.unauthenticated = False
        # The chunks of an incomplete element, their total size, and the size of the whole element
        # (0 if unknown).
        self._held: list[bytes] = []
        self._held_size = 0
        self._need = 0
        # The complete elements of an incomplete request, and the number of missing elements.
        self._argv: list[bytes] = []
        self._missing = 0
        self._rest = b""

    def take_rest(self) -> bytes:
        """Remove and return the bytes that followed an unauthenticated client's request."""
        rest = self._rest
        self._rest = b""
        return rest

    @property
    def missing_bytes(self) -> int:
        """The number of bytes that the incomplete element still needs, or 0 if unknown."""
        if self.argument is not None:
            return self.argument.missing
        return self._need - self._held_size if self._held else 0

    @property
    def unparsed(self) -> int:
        """The number of bytes that are held for the incomplete element."""
        if self.argument is not None:
            return self._need - self.argument.missing
        return self._held_size if self._held else 0

    @property
    def arguments(self) -> list[bytes]:
        """The complete arguments of the incomplete request. The caller must not change them."""
        return self._argv

    def feed(self, data: bytes) -> list[list[bytes]]:
        r"""Return the requests that ``data`` completes, in order. Empty requests are skipped.

        >>> parser = RequestParser()
        >>> parser.feed(b"PING\r\n*2\r\n$3\r\nGET\r\n"), parser.feed(b"$1\r\nk\r\n")
        ([[b'PING']], [[b'GET', b'k']])
        """
        requests: list[list[bytes]] = []
        if self.size:
            self.size += len(data)
            if self.argument is not None:
                used = self.argument.add(data)
                if self.argument.missing:
                    return requests
                self._take_argument(requests)
                data = data[used:]
                if not data:
                    return requests
            elif self._held:
                self._held.append(data)
                self._held_size += len(data)
                if self._held_size < self._need:
                    return requests
                data = b"".join(self._held)
                self._held = []
        if self.size:
            at = self._parse(data, requests, True)
            if at < 0:
                return requests
            self.size = 0
            if at == len(data):
                return requests
            data = data[at:]
        if self.unauthenticated:
            at = 0 if requests else self._parse(data, requests, True)
            self._rest = data[at:] if at >= 0 else b""
            return requests
        at = take_requests(data, self.bulk_limit, requests)
        if at:
            self.sends_large = False
        if at < len(data):
            self._parse(data[at:], requests, False)
        return requests

    def advance(self, size: int) -> list[list[bytes]]:
        """Record that the caller has read ``size`` bytes directly into ``argument``.

        Return a list with the request if it is now complete, and otherwise an empty list.
        """
        requests: list[list[bytes]] = []
        assert self.argument is not None
        self.size += size
        self.argument.advance(size)
        if not self.argument.missing:
            self._take_argument(requests)
        return requests

    def _take_argument(self, requests: list[list[bytes]]) -> None:
        assert self.argument is not None
        self._argv.append(self.argument.take())
        self.argument = None
        self.sends_large = True
        self._missing -= 1
        if not self._missing:
            requests.append(self._argv)
            self._argv = []
            self.size = 0

    def _parse(self, data: bytes, requests: list[list[bytes]], once: bool) -> int:
        """Parse ``data`` exactly as Redis does, and append to ``requests``.

        Stop at the end of ``data`` or, with ``once``, after the first request. If parsing stops
        between two requests, return that offset. Otherwise return -1: either an incomplete request
        has been buffered, or ``error`` is set.
        """
        at = 0
        end = len(data)
        while at < end:
            after = self._parse_element(data, at)
            if after < 0:
                if self.error is None:
                    self.size = max(self.size, end)
                    if self._need - (end - at) >= LARGE_ARGUMENT_BYTES:
                        start = _find_cr(data, at) + 2
                        self.argument = make_argument(self._need - 2 - (start - at), data, start)
                    else:
                        self._held = [data[at:]]
                        self._held_size = end - at
                return -1
            at = after
            if self._missing == 0:
                if self._argv:
                    requests.append(self._argv)
                    self._argv = []
                if once:
                    return at
        if self._missing:
            self.size = max(self.size, end)
            return -1
        return at

    def _parse_element(self, data: bytes, at: int) -> int:
        """Parse one header, bulk string or inline command at ``data[at:]``. Return its end.

        Return -1 if the element is incomplete (it needs ``_need`` bytes) or ``error`` is set.
        """
        self._need = 0
        if self._missing:
            return self._parse_bulk(data, at)
        if data[at] != 42:  # b"*"
            return self._parse_inline(data, at)
        line_end = _find_cr(data, at)
        if line_end < 0 or line_end + 1 >= len(data):
            if len(data) - at > MAX_INLINE_BYTES:
                self.error = b"Protocol error: too big mbulk count string"
            return -1
        count = _parse_length(data, at + 1, line_end)
        if count is None or count > MAX_ARGUMENTS:
            self.error = b"Protocol error: invalid multibulk length"
            return -1
        if self.unauthenticated and count > MAX_UNAUTHENTICATED_ARGUMENTS:
            self.error = b"Protocol error: unauthenticated multibulk length"
            return -1
        self._missing = max(count, 0)
        return line_end + 2

    def _parse_bulk(self, data: bytes, at: int) -> int:
        line_end = _find_cr(data, at)
        if line_end < 0 or line_end + 1 >= len(data):
            if len(data) - at > MAX_INLINE_BYTES:
                self.error = b"Protocol error: too big bulk count string"
            return -1
        if data[at] != 36:  # b"$"
            self.error = b"Protocol error: expected '$', got '%c'" % data[at]
            return -1
        size = _parse_length(data, at + 1, line_end)
        if size is None or size < 0 or size > self.bulk_limit:
            self.error = b"Protocol error: invalid bulk length"
            return -1
        if self.unauthenticated and size > MAX_UNAUTHENTICATED_BULK_BYTES:
            self.error = b"Protocol error: unauthenticated bulk length"
            return -1
        start = line_end + 2
        after = start + size + 2
        if after > len(data):
            self._need = after - at
            return -1
        self._argv.append(data[start : start + size])
        self._missing -= 1
        return after

    def _parse_inline(self, data: bytes, at: int) -> int:
        line_end = data.find(b"\n", at)
        if line_end < 0:
            if len(data) - at > MAX_INLINE_BYTES:
                self.error = b"Protocol error: too big inline request"
            return -1
        line = data[at:line_end]
        if line.endswith(b"\r"):
            line = line[:-1]
        argv = split_words(line)
        if argv is None:
            self.error = b"Protocol error: unbalanced quotes in request"
            return -1
        self._argv = argv
        return line_end + 1


MAX_FAST_DIGITS: Final = 10  # lengths with up to this many digits are parsed in a simple loop


def _find_cr(data: bytes, start: i64) -> int:
    """Return the position of the next CR, or -1. For a nearby CR, a loop is faster than `find`."""
    at = start
    while at < len(data) and at <= start + MAX_FAST_DIGITS:
        if data[at] == 13:
            return at
        at += 1
    return data.find(b"\r", at)


def _parse_length(data: bytes, start: i64, end: i64) -> int | None:
    """Parse a count or length as Redis's ``string2ll`` does. Return None if it is invalid."""
    if start < end <= start + MAX_FAST_DIGITS and data[start] != 48:
        number: i64 = 0
        at = start
        while at < end and 48 <= data[at] <= 57:
            number = 10 * number + data[at] - 48
            at += 1
        if at == end:
            return number
    text = data[start:end]
    if not text or len(text) > 20:
        return None
    if text == b"0":
        return 0
    digits = text[1:] if text[:1] == b"-" else text
    if not digits.isdigit() or digits[:1] == b"0":
        return None
    return int(text)
