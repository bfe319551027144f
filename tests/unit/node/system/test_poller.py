"""Tests of the pollers by which the event loop waits for sockets."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from socket import socketpair
from threading import Timer

from sentrio.node.system.poller import READABLE, WRITABLE, Poller, open_poller
from sentrio.testing import scale_timeout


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
def watching() -> Iterator[Pair]:
    with closing(open_poller()) as poller:
        pair = Pair(poller)
        with pair.watched, pair.other:
            yield pair


def test_events() -> None:
    with watching() as pair:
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
