"""A connection for programs without an event loop."""

from __future__ import annotations

import contextlib
import select
import socket
from collections.abc import Iterator
from typing import TYPE_CHECKING

from sentrio.node.client.address import Address
from sentrio.node.client.codec import (
    INCOMPLETE,
    RECEIVE_BYTES,
    Reply,
    ReplyReader,
    Request,
    Word,
    encode_requests,
    finish_call,
)
from sentrio.node.client.login import MAX_LOGIN_REPLY_BYTES, Credentials, Steps, advance, plan_login

if TYPE_CHECKING:
    from ssl import SSLContext


def log_in(sock: socket.socket, steps: Steps) -> None:
    """Take the steps of a login. Raises OSError, of which Unreachable is a subclass."""
    reader = ReplyReader(max_bytes=MAX_LOGIN_REPLY_BYTES)
    request = advance(steps)
    while request is not None:
        sock.sendall(encode_requests([request]))
        request = advance(steps, _read_reply(sock, reader, "The server"))


def _read_reply(sock: socket.socket, reader: ReplyReader, peer: str) -> Reply:
    while (reply := reader.read()) is INCOMPLETE:
        data = sock.recv(RECEIVE_BYTES)
        if not data:
            raise ConnectionResetError(f"{peer} closed the connection")
        reader.feed(data)
    return reply


class BlockingConnection:
    """A connection for one thread at a time. It opens on first use, and again after it has ended.

    ``timeout``, in seconds, limits connecting and each read and write. With ``tls``, the connection
    is encrypted. With ``decode``, strings in replies are str instead of bytes. ``source`` is the
    local address to connect from. With ``greets``, the login exchanges the protocol version.

    If the server cannot be used, all methods close the connection and raise OSError: the socket's
    own error, InvalidReply, or Unreachable if the login fails.

    ```python
    with closing(BlockingConnection(Address("127.0.0.1", 6379), Credentials(), 5.0)) as connection:
        role = parse_info(connection.call("INFO", "replication"))["role"]
    ```
    """

    def __init__(
        self,
        address: Address,
        credentials: Credentials,
        timeout: float,
        *,
        tls: SSLContext | None = None,
        decode: bool = False,
        source: str = "",
        greets: bool = False,
    ) -> None:
        self.address = address
        self._credentials = credentials
        self._timeout = timeout
        self._tls = tls
        self._decode = decode
        self._greets = greets
        self._source = (source, 0) if source else None
        self._socket: socket.socket | None = None
        self._reader = ReplyReader(decode=decode)
        self._pending = 0  # the number of requests whose replies have not been read

    def call(self, *words: Word) -> Reply:
        """Send a request and return its reply. Raises ErrorReply."""
        self.send(words)
        return finish_call(self.address, words, self.receive()[0])

    def send(self, *requests: Request) -> None:
        """Send requests without waiting, so that several servers can work at the same time.

        The next call must be :meth:`receive`.
        """
        with self._close_on_failure():
            # No reply is pending, so a readable socket means that the server has closed the
            # connection.
            if self._socket is None or select.select([self._socket], [], [], 0)[0]:
                self._open()
            self._write(*requests)

    def receive(self) -> list[Reply]:
        """Return the replies to the last requests. Errors are returned as ErrorReply values."""
        with self._close_on_failure():
            return [self._read() for _ in range(self._pending)]

    def close(self) -> None:
        """Close the connection. The next request opens it again."""
        if self._socket is not None:
            self._socket.close()
            self._socket = None
        self._reader = ReplyReader(decode=self._decode)
        self._pending = 0

    @contextlib.contextmanager
    def _close_on_failure(self) -> Iterator[None]:
        try:
            yield
        except BaseException:
            self.close()
            raise

    def _open(self) -> None:
        self.close()
        self._socket = socket.create_connection(self.address, self._timeout, self._source)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self._tls is not None:
            self._socket = self._tls.wrap_socket(self._socket, server_hostname=self.address.host)
        log_in(self._socket, plan_login(self.address, self._credentials, greets=self._greets))

    def _write(self, *requests: Request) -> None:
        assert self._socket is not None
        self._pending = len(requests)
        self._socket.sendall(encode_requests(requests))

    def _read(self) -> Reply:
        assert self._socket is not None
        reply = _read_reply(self._socket, self._reader, str(self.address))
        self._pending -= 1
        return reply
