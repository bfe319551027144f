"""A master's stream from a socket that the test fills. The test decides when it is read."""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Iterator
from threading import get_native_id

import pytest

from sentrio.node.protocol.resp import encode_request
from sentrio.node.replication.executor import StreamExecutor
from sentrio.node.replication.master_reader import (
    CLIENT_ACTIVITY_WINDOW_NS,
    GETACK_WINDOW_NS,
    MAX_BURST_GAP_NS,
    MasterReader,
)
from sentrio.node.system.scheduling import Scheduling
from tests.inprocess import LocalServer

CHUNK = encode_request([b"INCR", b"number"])
STEP_NS = MAX_BURST_GAP_NS // 5


class Policy(Scheduling):
    """Records whether the thread gives way, but does not change its policy."""

    def set_batch_policy(self, on: bool) -> None:
        self.has_batch_policy = on


class Stream:
    """A master's socket, and the reader at its other end."""

    def __init__(self) -> None:
        self.server = LocalServer()
        self.policy = Policy()
        self.master, sock = self.server.server.network.pair()
        self.sock = sock
        session = self.server.engine.open_session()
        execution = StreamExecutor(
            self.server.engine, session, lambda _: None, lambda: None, lambda _: False
        )
        self.heard = 0
        self.grown = b""
        self.reader = MasterReader(
            self.server.server.hub,
            execution,
            self.policy,
            sock,
            self._hear,
            self._feed,
            on_halt=lambda: None,
            on_getack=lambda sock, is_requested: None,
            on_frame=lambda frame: None,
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
        """Send chunks for this long. Return whether the server gives way at the end."""
        for _ in range(nanoseconds // STEP_NS + 3):
            self.pass_chunk()
        return self.policy.has_batch_policy


@pytest.fixture
def stream() -> Iterator[Stream]:
    opened = Stream()
    yield opened
    opened.close()


def test_sustained_stream_delays_reads_until_it_ends(stream: Stream) -> None:
    assert not stream.pass_chunk()
    assert not stream.pass_chunk()  # only after clients have sent nothing for a while
    assert not stream.policy.has_batch_policy
    assert stream.flow(CLIENT_ACTIVITY_WINDOW_NS)
    assert stream.pass_chunk()
    stream.server.clock.ns += STEP_NS
    assert not stream.reader.on_readable()  # no data have arrived
    assert not stream.policy.has_batch_policy
    assert stream.heard == len(stream.grown)
    assert stream.server.connect()("GET", "number") == b"%d" % (stream.heard // len(CHUNK))


def test_sporadic_chunks_are_executed_immediately(stream: Stream) -> None:
    for _ in range(3000):
        assert not stream.pass_chunk(2 * MAX_BURST_GAP_NS)
    assert not stream.policy.has_batch_policy


def test_client_activity_disables_read_delay_and_batch_policy(stream: Stream) -> None:
    statistics = stream.server.server.hub.statistics
    assert stream.flow(CLIENT_ACTIVITY_WINDOW_NS)
    statistics.reads += 1
    assert not stream.pass_chunk()
    assert not stream.policy.has_batch_policy
    assert not stream.flow(CLIENT_ACTIVITY_WINDOW_NS // 3)
    statistics.reads = 0  # CONFIG RESETSTAT
    assert not stream.flow(CLIENT_ACTIVITY_WINDOW_NS // 3)
    assert stream.flow(CLIENT_ACTIVITY_WINDOW_NS)


def test_getack_disables_the_batch_policy(stream: Stream) -> None:
    assert stream.flow(CLIENT_ACTIVITY_WINDOW_NS)
    stream.reader.ack_requested = True
    assert not stream.pass_chunk()
    assert not stream.policy.has_batch_policy
    assert not stream.flow(GETACK_WINDOW_NS // 3)
    assert stream.flow(GETACK_WINDOW_NS)


@pytest.mark.parametrize("breaks", [True, False])
def test_losing_the_master_disables_the_batch_policy(stream: Stream, breaks: bool) -> None:
    assert stream.flow(CLIENT_ACTIVITY_WINDOW_NS)
    if breaks:
        stream.master.shutdown(socket.SHUT_WR)
        assert not stream.reader.on_readable()
        assert isinstance(stream.reader.failure, EOFError)
    else:
        stream.reader.end()
    assert not stream.policy.has_batch_policy


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the policy")
def test_batch_policy_toggles_sched_batch() -> None:
    me = get_native_id()
    scheduling = Scheduling()
    assert os.sched_getscheduler(me) == os.SCHED_OTHER
    for _ in range(2):
        for on, policy in ((True, os.SCHED_BATCH), (False, os.SCHED_OTHER)):
            scheduling.set_batch_policy(on)
            scheduling.set_batch_policy(on)
            assert scheduling.has_batch_policy == on
            assert os.sched_getscheduler(me) == policy


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the policy")
def test_policy_set_by_the_operator_is_kept() -> None:
    me = get_native_id()
    scheduling = Scheduling()
    os.sched_setscheduler(me, os.SCHED_BATCH, os.sched_param(0))
    try:
        for on in (True, False):
            scheduling.set_batch_policy(on)
            assert not scheduling.has_batch_policy
            assert os.sched_getscheduler(me) == os.SCHED_BATCH
    finally:
        os.sched_setscheduler(me, os.SCHED_OTHER, os.sched_param(0))
