"""Tests of the pollers by which the hub waits for sockets."""

from __future__ import annotations

import os
import resource
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from socket import socketpair
from threading import Timer

import pytest

from sentrio.node.system.poller import READABLE, WRITABLE, Poller, open_poller
from sentrio.testing import scale_timeout

BUSY_SECONDS = 0.001
PERIOD_MS = 10  # in which the poller counts how often other processes take its processor
ATTEMPTS = range(1000)  # since other processes may take the processor meanwhile


class Pair:
    """A socket that a poller watches, and its other end."""

    def __init__(self, poller: Poller) -> None:
        self.poller = poller
        self.watched, self.other = socketpair()
        poller.register(self.watched.fileno(), READABLE)

    def answer(self, wait: int) -> None:
        """Let the poller find one byte, and read it."""
        assert self.poller.poll(wait) == [(self.watched.fileno(), READABLE)]
        self.watched.recv(1)


@contextmanager
def watching(busy: float) -> Iterator[Pair]:
    with closing(open_poller()) as poller:
        poller.set_busy_poll(round(busy * 1e6))
        pair = Pair(poller)
        with pair.watched, pair.other:
            yield pair


@pytest.mark.parametrize("busy", [0, BUSY_SECONDS])
def test_events(busy: float) -> None:
    with watching(busy) as pair:
        for _ in range(3):
            assert pair.poller.poll(0) == []
            assert pair.poller.poll(2) == []
            pair.other.send(b"x")
            pair.answer(0)
            Timer(0.01, pair.other.send, [b"x"]).start()
            pair.answer(round(scale_timeout(10_000)))
        pair.poller.modify(pair.watched.fileno(), READABLE | WRITABLE)
        assert pair.poller.poll(0) == [(pair.watched.fileno(), WRITABLE)]
        pair.poller.unregister(pair.watched.fileno())
        assert pair.poller.poll(1) == []


def measure_wait(pair: Pair, milliseconds: int) -> float:
    """Return the processor time in seconds that the poller takes to wait for nothing."""
    started = time.thread_time()
    assert pair.poller.poll(milliseconds) == []
    return time.thread_time() - started


def measure_after_batch(busy: float, work: float, *, contested: bool = False) -> float:
    """Return :func:`measure_wait` after many clients were served for ``work`` seconds."""
    with watching(busy) as pair, ExitStack() as stack:
        others = [Pair(pair.poller) for _ in range(9)]
        for each in others:
            stack.enter_context(each.watched)
            stack.enter_context(each.other)
        pair.poller.poll(PERIOD_MS + 1)
        if contested:
            lose_processor(10)
        for each in others:
            each.other.send(b"x")
        assert len(pair.poller.poll(0)) == len(others)
        until = time.monotonic() + work
        for each in others:
            each.watched.recv(1)
        while time.monotonic() < until:
            pass
        return measure_wait(pair, 2)


def lose_processor(times: int) -> None:
    """Let another process take this thread's processor so many times."""
    processors = os.sched_getaffinity(0)
    os.sched_setaffinity(0, [min(processors)])
    try:
        # This is one process. `timeout` leaves its child running if it is terminated too early.
        command = ["sh", "-c", "ulimit -t 60; exec yes"]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as rival:
            enough = resource.getrusage(resource.RUSAGE_THREAD).ru_nivcsw + times
            while resource.getrusage(resource.RUSAGE_THREAD).ru_nivcsw < enough:
                os.sched_yield()
            rival.terminate()
    finally:
        os.sched_setaffinity(0, processors)


@pytest.mark.needs_c
@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
class TestBusyPolling:
    def test_follows_an_event(self) -> None:
        for _ in ATTEMPTS:
            with watching(BUSY_SECONDS) as pair:
                assert measure_wait(pair, 2) < BUSY_SECONDS / 2
                pair.other.send(b"x")
                pair.answer(0)
                if measure_wait(pair, 2) > BUSY_SECONDS * 0.8:
                    return
        pytest.fail("the poller sleeps at once")

    def test_becomes_rare_while_clients_take_longer(self) -> None:
        taken = 0.0
        with watching(BUSY_SECONDS) as pair:
            for _ in range(200):
                pair.other.send(b"x")
                pair.answer(0)
                taken += measure_wait(pair, 2)
        assert taken < 200 * BUSY_SECONDS / 3

    def test_is_left_out_for_many_clients_with_little_work(self) -> None:
        assert any(measure_after_batch(BUSY_SECONDS, 0) < BUSY_SECONDS / 2 for _ in ATTEMPTS)

    def test_is_longer_after_much_work(self) -> None:
        busy = BUSY_SECONDS / 6
        assert any(measure_after_batch(busy, BUSY_SECONDS) > 5 * busy for _ in ATTEMPTS)

    def test_has_a_limit_after_any_work(self) -> None:
        waits = [measure_after_batch(BUSY_SECONDS, 6 * BUSY_SECONDS) for _ in range(9)]
        assert statistics.median(waits) < 2 * BUSY_SECONDS

    def test_is_not_longer_on_a_contested_processor(self) -> None:
        busy = BUSY_SECONDS / 6
        waits = [measure_after_batch(busy, BUSY_SECONDS, contested=True) for _ in range(5)]
        assert statistics.median(waits) < 3 * busy
