"""A small client that sends requests in pipelines and reads their replies."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple

import hiredis
import trio

from sentrio.cluster.operator.deployment.errors import StillLoading, Unreachable, WrongPassword
from sentrio.node.protocol.resp import encode_request
from sentrio.node.system.network import Connector, find_addresses, socket_of

WINDOW: Final = 256
"""The most requests in flight, so that neither side buffers a whole long pipeline."""
RECEIVE_SIZE: Final = 65536

Word = bytes | str | int
# bytes (also for simple strings) | int | None | list | ErrorReply
Reply = Any


class Address(NamedTuple):
    """The address at which a node listens. The host may be empty until :meth:`on` completes it."""

    host: str
    port: int

    def on(self, host: str) -> Address:
        """Return the same address, or if it has no host, the port on this one."""
        return self if self.host else Address(host, self.port)

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"


class NodeAddress(Address):
    """The address of a known node of a cluster. It equals the plain address.

    A connection to it fails if another server answers there.
    """

    node_id: str

    def __new__(cls, host: str, port: int, node_id: str = "") -> NodeAddress:
        address = super().__new__(cls, host, port)
        address.node_id = node_id
        return address


def get_node_id(address: Address) -> str:
    """Return the ID of the node that must answer at an address, or "" if any server may."""
    return address.node_id if isinstance(address, NodeAddress) else ""


class Credentials(NamedTuple):
    """A user and its password. Without a user, the default one; without a password, no AUTH."""

    user: str = ""
    password: str = ""

    def words(self) -> list[str]:
        """Return the arguments of AUTH."""
        if not self.password:
            return []
        return [self.user, self.password] if self.user else [self.password]

    def migrate_words(self) -> list[str]:
        """Return the same credentials as arguments of MIGRATE."""
        if not self.password:
            return []
        if self.user:
            return ["AUTH2", self.user, self.password]
        return ["AUTH", self.password]


class ErrorReply(Exception):
    """An error reply. Pipelines return it as a value; :meth:`Connection.call` raises it."""

    origin = "A node"
    """The node's address and the command. :meth:`Connection.call` sets it."""

    @property
    def text(self) -> str:
        """The whole error line."""
        return str(self.args[0])

    @property
    def code(self) -> str:
        """The first word of the error."""
        return self.text.partition(" ")[0]


def parse_address(text: str) -> Address:
    """Parse `host:port`, `[v6]:port` or `v6:port`, optionally followed by `@` and the bus port.

    A port alone gives an address without a host. Raises ValueError.
    """
    host, colon, port = text.partition("@")[0].rpartition(":")
    if bool(colon) != bool(host) or not port.isdecimal() or not 0 < int(port) < 65536:
        raise ValueError(f"'{text}' is not an address. Use host:port, or a port alone.")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    return Address(host, int(port))


async def resolve_host(host: str) -> str:
    """Return a host's IP address, since CLUSTER MEET accepts no names. Raises Unreachable."""
    try:
        found = await find_addresses(host)
    except OSError as error:
        raise Unreachable(f"{host}: {error.strerror or error}") from None
    # Prefer IPv4 where a name has both kinds of address: most clusters use it.
    return min(found, key=lambda address: ":" in address)


def _explain(error: Exception) -> str:
    """Describe a connection error, without the address."""
    if isinstance(error, OSError) and error.errno:
        return os.strerror(error.errno)
    return str(error) or "connection lost"


def parse_info(reply: Reply) -> dict[str, str]:
    """Return the fields of a reply to INFO or CLUSTER INFO. Any other reply has none."""
    if not isinstance(reply, bytes):
        return {}
    lines = reply.decode(errors="replace").splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


def count_by_database(reply: Reply) -> dict[int, int]:
    """Return the number of keys of each database that has any, from a reply to INFO keyspace."""
    return {
        int(name.removeprefix("db")): int(figures.partition(",")[0].removeprefix("keys="))
        for name, figures in parse_info(reply).items()
    }


def encode_words(words: Sequence[Word]) -> bytes:
    """Encode one request."""
    return encode_request([w if isinstance(w, bytes) else str(w).encode() for w in words])


class Connection:
    """A connection for one task at a time, opened on first use and again after a failure.

    ``timeout`` is in seconds and limits each wait for replies. All requests apply to ``database``.
    All methods raise Unreachable, after which the connection is closed.
    """

    def __init__(
        self,
        network: Connector,
        address: Address,
        credentials: Credentials,
        timeout: float,
        database: int = 0,
    ) -> None:
        self.address = address
        self.database = database
        self._network = network
        self._credentials = credentials
        self._timeout = timeout
        self._stream: trio.abc.Stream | None = None
        self._reader = hiredis.Reader(replyError=ErrorReply)

    async def connect(self) -> None:
        """Open the connection without sending a request.

        If this fails, the caller knows that none of its requests was executed.
        """
        with trio.move_on_after(self._timeout) as scope:
            try:
                await self._open()
            except (OSError, trio.BrokenResourceError, hiredis.ProtocolError) as error:
                self.close()
                raise Unreachable(f"{self.address}: {_explain(error)}") from None
            except BaseException:
                self.close()
                raise
        if scope.cancelled_caught:
            raise Unreachable(f"{self.address}: no connection within {self._timeout:g} s")

    async def call(self, *words: Word, patience: float = 0.0) -> Reply:
        """Send a request and return its reply. Raises ErrorReply.

        ``patience`` (seconds) is added to the timeout.
        """
        reply = (await self.pipeline([words], patience=patience))[0]
        if isinstance(reply, ErrorReply):
            command = words[0].decode() if isinstance(words[0], bytes) else words[0]
            reply.origin = f"{self.address}: {command}"
            raise reply
        return reply

    async def pipeline(
        self, requests: Iterable[Sequence[Word]], patience: float = 0.0
    ) -> list[Reply]:
        """Send requests and return their replies. Errors are returned as ErrorReply values."""
        queue = [encode_words(words) for words in requests]
        replies: list[Reply] = []
        for start in range(0, len(queue), WINDOW):
            part = queue[start : start + WINDOW]
            with trio.move_on_after(self._timeout + patience) as scope:
                try:
                    await self._open()
                    assert self._stream is not None
                    await self._stream.send_all(b"".join(part))
                    replies += [await self._read() for _ in part]
                except (OSError, trio.BrokenResourceError, hiredis.ProtocolError) as error:
                    self.close()
                    raise Unreachable(f"{self.address}: {_explain(error)}") from None
                except BaseException:
                    self.close()
                    raise
            if scope.cancelled_caught:
                limit = self._timeout + patience
                raise Unreachable(f"{self.address}: no answer within {limit:g} s")
        return replies

    async def receive(self, patience: float = 0.0) -> bytes:
        """Return the next received bytes, for data that is not a reply (a snapshot)."""
        await self._open()
        assert self._stream is not None
        try:
            with trio.fail_after(self._timeout + patience):
                data = await self._stream.receive_some(RECEIVE_SIZE)
        except trio.TooSlowError:
            self.close()
            raise Unreachable(f"{self.address}: no data within {self._timeout:g} s") from None
        except (OSError, trio.BrokenResourceError) as error:
            self.close()
            raise Unreachable(f"{self.address}: {_explain(error)}") from None
        if not data:
            self.close()
            raise Unreachable(f"{self.address}: connection closed")
        return bytes(data)

    async def send(self, *words: Word) -> None:
        """Send a request whose answer is read by :meth:`receive`."""
        await self._open()
        assert self._stream is not None
        await self._stream.send_all(encode_words(words))

    async def listen(self, request: Sequence[Word], tell: Callable[[Reply], None]) -> None:
        """Send a request and pass on all replies and messages until the connection ends.

        Always raises Unreachable in the end.
        """
        try:
            await self.send(*request)
            while True:
                tell(await self._read())
        except (OSError, trio.BrokenResourceError, hiredis.ProtocolError) as error:
            raise Unreachable(f"{self.address}: {_explain(error)}") from None
        finally:
            self.close()

    async def wait_closed(self) -> None:
        """Wait until the server closes the connection, which must be idle.

        Wait forever if it is not open.
        """
        sock = socket_of(self._stream)
        if sock is None:
            await trio.sleep_forever()
        else:
            # Nothing but the end can arrive while no request is pending.
            await trio.lowlevel.wait_readable(sock)
            self.close()

    def close(self) -> None:
        """Close the connection at once. Closing it again does nothing."""
        stream, self._stream = self._stream, None
        self._reader = hiredis.Reader(replyError=ErrorReply)
        sock = socket_of(stream)
        if sock is not None:
            sock.close()

    async def _open(self) -> None:
        if self._stream is not None:
            return
        self._stream = await self._network.connect(self.address.host, self.address.port)
        words = self._credentials.words()
        if words:
            await self._stream.send_all(encode_words(["AUTH", *words]))
            reply = await self._read()
            if isinstance(reply, ErrorReply):
                # Before version 6, Redis answers "ERR invalid password".
                kind = WrongPassword if "invalid" in reply.text else Unreachable
                raise kind(f"{self.address}: authentication failed: {reply.text}")
        await self._check_identity()
        if self.database:
            await self._stream.send_all(encode_words(["SELECT", self.database]))
            reply = await self._read()
            if isinstance(reply, ErrorReply):
                self.close()
                raise Unreachable(f"{self.address}: SELECT {self.database}: {reply.text}")

    async def _check_identity(self) -> None:
        """Raise Unreachable unless the expected node answers, or one that may not tell its ID."""
        expected = get_node_id(self.address)
        if not expected:
            return
        assert self._stream is not None
        await self._stream.send_all(encode_words(["CLUSTER", "MYID"]))
        reply = await self._read()
        if isinstance(reply, ErrorReply) and reply.code in ("NOAUTH", "NOPERM", "BUSY"):
            return
        if reply != expected.encode():
            self.close()
            if isinstance(reply, ErrorReply) and reply.code == "LOADING":
                raise StillLoading(f"{self.address}: {reply.text}")
            fault = reply.text if isinstance(reply, ErrorReply) else "another node answers there"
            raise Unreachable(f"{self.address}: {fault}")

    async def _read(self) -> Reply:
        assert self._stream is not None
        while (reply := self._reader.gets()) is False:
            data = await self._stream.receive_some(RECEIVE_SIZE)
            if not data:
                raise OSError("connection closed")
            self._reader.feed(bytes(data))
        return reply
