"""A client for tests that preserves the RESP type of everything in a reply.

Ordinary clients convert replies to convenient types: RESP3 sets to Python sets, `+OK` to `OK`.
Here, two replies are equal only if their types and texts are.
"""

from __future__ import annotations

import select
import socket
from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from itertools import islice
from typing import Final, TypeAlias

from sentrio.node.client.info import parse_info
from sentrio.testing import ServerProcess, scale_timeout, wait_until

Argument: TypeAlias = bytes | str | int | float


@dataclass(frozen=True, slots=True)
class Simple:
    """`+text`."""

    text: bytes


@dataclass(frozen=True, slots=True)
class Error(Exception):
    """`-text`. It is returned, not raised. As an exception, it never ends a `wait_until`."""

    text: bytes


@dataclass(frozen=True, slots=True)
class Double:
    """`,text`, exactly as received."""

    text: bytes


@dataclass(frozen=True, slots=True)
class Boolean:
    """`#t` or `#f`."""

    value: bool

    def __bool__(self) -> bool:
        return self.value


@dataclass(frozen=True, slots=True)
class BigNumber:
    """`(text`."""

    text: bytes


@dataclass(frozen=True, slots=True)
class Verbatim:
    """`=length`, then a format of three letters, a colon and the text."""

    format: bytes
    text: bytes


@dataclass(frozen=True, slots=True)
class Null:
    """A null. `wire` tells its three forms apart: `$-1`, `*-1` (both RESP2) and `_`.

    It is false, like `None`: a wait for the value of a key must not end while there is none.
    """

    wire: bytes

    def __bool__(self) -> bool:
        return False


@dataclass(frozen=True, slots=True)
class Map:
    """`%n`: the pairs in the order received."""

    pairs: list[tuple[Reply, Reply]]


@dataclass(frozen=True, slots=True)
class Set:
    """`~n`: the members in the order received."""

    members: list[Reply]


@dataclass(frozen=True, slots=True)
class Push:
    """`>n`: an out-of-band message."""

    items: list[Reply]


NULL_BULK: Final = Null(b"$-1")
NULL_ARRAY: Final = Null(b"*-1")
NULL: Final = Null(b"_")
OK: Final = Simple(b"OK")
QUEUED: Final = Simple(b"QUEUED")
PONG: Final = Simple(b"PONG")

# A bulk string is bytes, an integer int, an array list.
Reply: TypeAlias = (
    bytes
    | int
    | list["Reply"]
    | Simple
    | Error
    | Double
    | Boolean
    | BigNumber
    | Verbatim
    | Null
    | Map
    | Set
    | Push
)


class ProtocolViolation(Exception):
    """The server sent something that is not RESP."""


class Closed(ConnectionError):
    """The server closed the connection before a whole reply arrived."""


def encode(arguments: Sequence[Argument]) -> bytes:
    """Encode one request as a multi-bulk array."""
    parts = [b"*%d\r\n" % len(arguments)]
    for argument in arguments:
        text = to_bytes(argument)
        parts.append(b"$%d\r\n%s\r\n" % (len(text), text))
    return b"".join(parts)


def to_bytes(argument: Argument) -> bytes:
    """Return an argument's text, as a client would send it."""
    if isinstance(argument, bytes):
        return argument
    if isinstance(argument, float):
        return repr(argument).encode()
    return str(argument).encode()


class Client:
    """One connection: to a server, a loopback port, a host and port, or the path of a Unix socket.

    Operations raise `TimeoutError` after `timeout` seconds without progress.
    """

    def __init__(
        self,
        address: ServerProcess | int | tuple[str, int] | str,
        protocol: int = 2,
        timeout: float = 20.0,
    ) -> None:
        network: AbstractContextManager[object] = nullcontext()
        if isinstance(address, ServerProcess):
            network, address = address.enter_network(), address.address
        elif isinstance(address, int):
            address = ("127.0.0.1", address)
        family = socket.AF_UNIX if isinstance(address, str) else socket.AF_INET
        with network:
            self.socket = socket.socket(family, socket.SOCK_STREAM)
        self.socket.settimeout(scale_timeout(timeout))
        self.socket.connect(address)
        if family == socket.AF_INET:
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._buffer = bytearray()
        self._position = 0
        if protocol != 2:
            hello = self("HELLO", protocol)
            if isinstance(hello, Error):
                raise ProtocolViolation(f"HELLO {protocol}: {hello.text!r}")

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __call__(self, *arguments: Argument) -> Reply:
        """Send one request and read the next reply."""
        self.send(*arguments)
        return self.read()

    def send(self, *arguments: Argument) -> None:
        """Send one request; its reply is read later."""
        self.socket.sendall(encode(arguments))

    def send_raw(self, data: bytes) -> None:
        """Send bytes unchanged."""
        self.socket.sendall(data)

    def pipeline(self, requests: list[list[bytes]]) -> list[Reply]:
        """Send all requests at once, then read as many replies."""
        self.socket.sendall(b"".join(encode(request) for request in requests))
        return [self.read() for _ in requests]

    def send_all(self, requests: Iterable[list[bytes]], at_once: int = 200) -> None:
        """Send all requests, ``at_once`` at a time; raise RuntimeError if one is refused."""
        rest = iter(requests)
        while batch := list(islice(rest, at_once)):
            for reply in self.pipeline(batch):
                if isinstance(reply, Error):
                    raise RuntimeError(f"refused: {reply.text!r}")

    def close(self) -> None:
        """Close the connection. Further calls have no effect."""
        self.socket.close()

    def has_input(self, timeout: float = 0.0) -> bool:
        """Return whether data or the end of the connection arrives within ``timeout`` seconds."""
        if self._position < len(self._buffer):
            return True
        return bool(select.select([self.socket], [], [], timeout)[0])

    def read_rest(self) -> bytes:
        """Return all bytes until the server closes the connection, which it must do in time."""
        rest = bytes(self._buffer[self._position :])
        self._buffer.clear()
        self._position = 0
        while True:
            try:
                data = self.socket.recv(65536)
            except ConnectionResetError:
                return rest
            if not data:
                return rest
            rest += data

    def read(self) -> Reply:
        """Read one whole reply (or push)."""
        reply = self._read_value()
        del self._buffer[: self._position]
        self._position = 0
        return reply

    def _fill(self) -> None:
        try:
            data = self.socket.recv(65536)
        except ConnectionResetError as error:
            raise Closed("connection reset") from error
        if not data:
            raise Closed("connection closed")
        self._buffer += data

    def _read_line(self) -> bytes:
        start = self._position
        while (end := self._buffer.find(b"\r\n", start)) < 0:
            self._fill()
        self._position = end + 2
        return bytes(self._buffer[start:end])

    def _read_text(self, length: int) -> bytes:
        start = self._position
        end = start + length
        while len(self._buffer) < end + 2:
            self._fill()
        if self._buffer[end : end + 2] != b"\r\n":
            raise ProtocolViolation(f"a bulk of {length} bytes does not end in CRLF")
        self._position = end + 2
        return bytes(self._buffer[start:end])

    def _read_values(self, count: int) -> list[Reply]:
        return [self._read_value() for _ in range(count)]

    def _read_value(self) -> Reply:
        line = self._read_line()
        kind, rest = line[:1], line[1:]
        match kind:
            case b"$":
                return NULL_BULK if rest == b"-1" else self._read_text(_length(rest))
            case b":":
                return int(rest)
            case b"*":
                return NULL_ARRAY if rest == b"-1" else self._read_values(_length(rest))
            case b"+":
                return Simple(rest)
            case b"-":
                return Error(rest)
            case b"_" if not rest:
                return NULL
            case b"," if rest in (b"inf", b"-inf", b"nan") or _is_number(rest):
                return Double(rest)
            case b"#" if rest in (b"t", b"f"):
                return Boolean(rest == b"t")
            case b"(":
                int(rest)
                return BigNumber(rest)
            case b"=":
                text = self._read_text(_length(rest))
                if text[3:4] != b":":
                    raise ProtocolViolation(f"a verbatim string without a format: {text!r}")
                return Verbatim(text[:3], text[4:])
            case b"%":
                flat = self._read_values(2 * _length(rest))
                return Map(list(zip(flat[::2], flat[1::2], strict=True)))
            case b"~":
                return Set(self._read_values(_length(rest)))
            case b">":
                return Push(self._read_values(_length(rest)))
            case b"|":
                self._read_values(2 * _length(rest))
                return self._read_value()
            case _:
                raise ProtocolViolation(f"not the start of a reply: {line[:80]!r}")


def info(client: Client, *sections: str) -> dict[str, str]:
    """Return the fields of these sections of INFO, or of the default ones."""
    text = client("INFO", *sections)
    assert isinstance(text, bytes), text
    return parse_info(text)


def client_id(client: Client) -> int:
    """Return the ID that the server has assigned to a connection."""
    number = client("CLIENT", "ID")
    assert isinstance(number, int), number
    return number


def log_in(server: ServerProcess) -> Client:
    """Return a new connection, authenticated if the server's group has a password."""
    client = Client(server)
    if server.access.password:
        client("AUTH", server.access.password)
    return client


def ask(server: ServerProcess, *arguments: Argument) -> Reply:
    """Send one request on such a connection, and return the reply."""
    with log_in(server) as client:
        return client(*arguments)


def call(server: ServerProcess, *arguments: Argument) -> Reply:
    """Do the same as soon as the server has started and is not loading, and assert success."""
    reply: Reply = NULL

    def is_answered() -> bool:
        nonlocal reply
        reply = ask(server, *arguments)
        return not (isinstance(reply, Error) and reply.text.startswith(b"LOADING"))

    wait_until(is_answered, f"an answer to {arguments}")
    assert not isinstance(reply, Error), (arguments, reply)
    return reply


def _length(text: bytes) -> int:
    if not text.isdigit():
        raise ProtocolViolation(f"not a length: {text[:80]!r}")
    return int(text)


def _is_number(text: bytes) -> bool:
    try:
        float(text)
    except ValueError:
        return False
    return True


def render(reply: Reply) -> str:
    """Format a reply, with its types, as one readable line."""
    match reply:
        case bytes():
            return repr(reply)[1:] if len(reply) <= 200 else f"{reply[:200]!r}…({len(reply)})"[1:]
        case int():
            return str(reply)
        case list():
            return "[" + ", ".join(map(render, reply)) + "]"
        case Simple(text):
            return f"+{text.decode('latin-1')}"
        case Error(text):
            return f"-{text.decode('latin-1')}"
        case Double(text):
            return f",{text.decode('latin-1')}"
        case Boolean(value):
            return "#t" if value else "#f"
        case BigNumber(text):
            return f"({text.decode('latin-1')}"
        case Verbatim(form, text):
            return f"={form.decode('latin-1')}:{text!r}"
        case Null(wire):
            return wire.decode()
        case Map(pairs):
            return "%{" + ", ".join(f"{render(k)}: {render(v)}" for k, v in pairs) + "}"
        case Set(members):
            return "~{" + ", ".join(map(render, members)) + "}"
        case Push(items):
            return ">[" + ", ".join(map(render, items)) + "]"
