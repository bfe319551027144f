"""Lets a Sentrio node stand in for a Redis with modules, since the tests have no such server."""

from __future__ import annotations

import socket
import socketserver
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Final

from sentrio.testing import ServerProcess

FULL_RESYNC_REQUEST: Final = b"PSYNC\r\n$1\r\n?\r\n$2\r\n-1\r\n"


def _forward(
    source: socket.socket,
    sink: socket.socket,
    replacements: Mapping[bytes, bytes],
    full_resync: bytes = b"",
) -> None:
    """Forward bytes until the connection ends. With ``full_resync``, answer PSYNC with that."""
    with suppress(OSError):
        while data := source.recv(1 << 20):
            if full_resync and FULL_RESYNC_REQUEST in data:
                source.sendall(full_resync)
                continue
            for old, new in replacements.items():
                data = data.replace(old, new)
            sink.sendall(data)
    with suppress(OSError):
        sink.shutdown(socket.SHUT_RDWR)


@contextmanager
def disguise(
    node: ServerProcess,
    snapshot: bytes = b"",
    stream: bytes = b"",
    replacements: Mapping[bytes, bytes] | None = None,
) -> Iterator[str]:
    """Yield the address of a proxy that removes Sentrio's name from the node's INFO.

    If ``snapshot`` is given, a replica gets it instead of the node's data, followed by ``stream``.
    ``replacements`` are applied to all that the node sends.
    """
    edits = {b"sentrio_version": b"renamed_version", **(replacements or {})}
    head = f"+FULLRESYNC {node.info()['master_replid']} 0\r\n${len(snapshot)}\r\n".encode()
    full_resync = head + snapshot + stream if snapshot else b""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with socket.create_connection((node.host, node.port)) as upstream:
                receiver = threading.Thread(target=_forward, args=(upstream, self.request, edits))
                receiver.start()
                _forward(self.request, upstream, {}, full_resync)
                receiver.join()

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()
