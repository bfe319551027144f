"""A master's stream from a socket that the test fills. The test decides when it is read."""

from __future__ import annotations

import socket
from collections.abc import Iterator

import pytest

from sentrio.node.protocol.resp import encode_request
from sentrio.node.replication.executor import StreamExecutor
from sentrio.node.replication.master_reader import (
    CLIENT_ACTIVITY_WINDOW_NS,
    GETACK_WINDOW_NS,
    MAX_BURST_GAP_NS,
    MasterReader,
)
from tests.support.engine.inprocess import LocalServer

CHUNK = encode_request([b"INCR", b"number"])
STEP_NS = MAX_BURST_GAP_NS // 5


class Stream:
    """A master's socket, and the reader at its other end."""

    def __init__(self) -> None:
        self.server = LocalServer()
        self.master, sock = self.server.server.network.pair()
        self.sock = sock
        session = self.server.engine.open_session()
        execution = StreamExecutor(
            self.server.engine, session, lambda _: None, lambda: None, lambda _: False
        )
        self.heard = 0
        self.grown = b""
        self.reader = MasterReader(
            self.server.server.loop,
            execution,
            sock,
            self._hear,
            self._feed,
            on_halt=lambda: None,
            on_getack=lambda sock, is_requested: None,
            on_frame=lambda frame: True,
        )
        self.reader.begin()

    def _hear(self, size: int) -> None:
        self.heard += size

    def _feed(self, data: bytes) -> None:
        self.grown += data

    def close(self) -> None:
        self.reader.end()
        self.master.close()
        self.sock.close()
        self.server.close()

    def pass_chunk(self, wait_ns: int = STEP_NS) -> bool:
        """Send a chunk after a delay. Return whether the next read is to be delayed."""
        self.server.clock.ns += wait_ns
        self.master.send(CHUNK)
        return self.reader.on_readable()

    def flow(self, nanoseconds: int) -> bool:
        """Send chunks for this long. Return whether the next read is to be delayed."""
        for _ in range(nanoseconds // STEP_NS + 2):
            self.pass_chunk()
        return self.pass_chunk()


@pytest.fixture
def stream() -> Iterator[Stream]:
    opened = Stream()
    yield opened
    opened.close()


def test_sustained_stream_delays_reads_until_it_ends(stream: Stream) -> None:
    assert not stream.pass_chunk()
    assert not stream.pass_chunk()  # only after clients have sent nothing for a while
    assert stream.flow(CLIENT_ACTIVITY_WINDOW_NS)
    assert stream.pass_chunk()
    stream.server.clock.ns += STEP_NS
    assert not stream.reader.on_readable()  # no data have arrived
    assert stream.heard == len(stream.grown)
    assert stream.server.connect()("GET", "number") == b"%d" % (stream.heard // len(CHUNK))


def test_sporadic_chunks_are_executed_immediately(stream: Stream) -> None:
    for _ in range(3000):
        assert not stream.pass_chunk(2 * MAX_BURST_GAP_NS)


def test_client_activity_disables_the_read_delay(stream: Stream) -> None:
    statistics = stream.server.server.loop.statistics
    assert stream.flow(CLIENT_ACTIVITY_WINDOW_NS)
    statistics.reads += 1
    assert not stream.pass_chunk()
    assert not stream.flow(CLIENT_ACTIVITY_WINDOW_NS // 3)
    statistics.reads = 0  # CONFIG RESETSTAT
    assert not stream.flow(CLIENT_ACTIVITY_WINDOW_NS // 3)
    assert stream.flow(CLIENT_ACTIVITY_WINDOW_NS)


def test_getack_disables_the_read_delay(stream: Stream) -> None:
    assert stream.flow(CLIENT_ACTIVITY_WINDOW_NS)
    stream.reader.ack_requested = True
    assert not stream.pass_chunk()
    assert not stream.flow(GETACK_WINDOW_NS // 3)
    assert stream.flow(GETACK_WINDOW_NS)


def test_losing_the_master_ends_the_read_delay(stream: Stream) -> None:
    assert stream.flow(CLIENT_ACTIVITY_WINDOW_NS)
    stream.master.shutdown(socket.SHUT_WR)
    assert not stream.reader.on_readable()
    assert isinstance(stream.reader.failure, EOFError)
