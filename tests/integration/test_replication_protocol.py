"""The replica's state machines against a real redis-server as the master."""

from __future__ import annotations

import contextlib
import socket

import pytest

from sentrio.node.protocol.resp import encode_request
from sentrio.node.replication.handshake import Continue, FullResync, ReplicaHandshake, ReplicaInfo
from sentrio.node.replication.payload import Payload
from sentrio.testing import scale_timeout
from tests.conftest import StartServer
from tests.support.clients.wire import Client


class Link:
    """A blocking connection to a master, driven by the state machines."""

    def __init__(self, address: tuple[str, int], id: bytes = b"", position: int = -1) -> None:
        self.sock = socket.create_connection(address, timeout=scale_timeout(20))
        self.data = b""
        handshake = self.handshake = ReplicaHandshake(ReplicaInfo(7001, b"7.2.4"), id, position)
        self.sock.sendall(handshake.begin())
        while handshake.outcome is None:
            self.sock.sendall(handshake.receive(self._line()))

    def _line(self) -> bytes:
        while b"\n" not in self.data:
            self._more()
        line, _, self.data = self.data.partition(b"\n")
        return line.removesuffix(b"\r")

    def _more(self) -> None:
        data = self.sock.recv(65536)
        assert data
        self.data += data

    def fetch(self) -> bytes:
        """Read and return the snapshot; ``data`` is then the beginning of the stream."""
        payload = Payload()
        found = b""
        while not payload.complete:
            if not self.data:
                self._more()
            data, self.data = self.data, b""
            found += payload.feed(data)
        self.data = payload.rest
        return found

    def read_until(self, end: bytes, position: int) -> bytes:
        """Read and return the stream up to ``end``; it begins at the offset ``position``.

        Acknowledges repeatedly, as a replica does: a diskless master starts the stream only when
        the snapshot has been acknowledged, and notices that only after its child has exited.
        """
        self.sock.settimeout(0.1)
        for _ in range(200):
            if self.data.endswith(end):
                return self.data
            acknowledged = b"%d" % (position + len(self.data))
            self.sock.sendall(encode_request([b"REPLCONF", b"ACK", acknowledged]))
            with contextlib.suppress(TimeoutError):
                self._more()
        raise TimeoutError


@pytest.mark.parametrize("diskless", ["yes", "no"])
def test_a_full_and_a_partial_synchronization(start_oracle: StartServer, diskless: str) -> None:
    oracle = start_oracle("--repl-diskless-sync", diskless, "--repl-diskless-sync-delay", "0")
    with Client(oracle) as client:
        client("SET", "before", "1" * 1000)
        link = Link(oracle.address)
        outcome = link.handshake.outcome
        assert isinstance(outcome, FullResync)
        snapshot = link.fetch()
        assert snapshot.startswith(b"REDIS0")
        assert b"before" in snapshot
        client("SET", "meanwhile", "2")
        change = encode_request([b"SET", b"meanwhile", b"2"])
        stream = link.read_until(change, outcome.offset)
        position = outcome.offset + len(stream)
        link.sock.close()

        client("SET", "away", "3")
        again = Link(oracle.address, outcome.id, position)
        assert again.handshake.outcome == Continue(outcome.id)
        assert again.read_until(encode_request([b"SET", b"away", b"3"]), position)
        again.sock.close()

        elsewhere = Link(oracle.address, b"f" * 40, position)
        assert isinstance(elsewhere.handshake.outcome, FullResync)
        elsewhere.sock.close()
