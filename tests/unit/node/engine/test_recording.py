"""A stream's changes and their records must reach the command log in one transaction."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from sentrio.node.engine.engine import Engine
from sentrio.node.engine.recording import (
    MAX_UNACKNOWLEDGED_BYTES,
    REPLY_OVERHEAD_BYTES,
    RecordedStream,
)
from sentrio.node.engine.session import GATE_STREAM, Session
from sentrio.node.protocol.resp import take_requests
from tests.support.engine.inprocess import LocalServer


def make_entry(stream: RecordedStream) -> list[bytes]:
    return [b"ECHO", b"%d %b" % (stream.floor, stream.take_records())]


class RecordedEngine:
    """An engine whose entries are ``ECHO <floor> <records>``."""

    def __init__(self, engine: Engine) -> None:
        self.engine = engine
        self._chunks: list[bytes] = []
        engine.marks_replies = True
        engine.command_log.attach(self._chunks.append)

    def open(self) -> Session:
        session = self.engine.open_session()
        session.wake = lambda: None
        session.stream = RecordedStream(session, b"name", make_entry)
        session.set_gate(GATE_STREAM, True)
        return session

    def run(self, session: Session, *requests: bytes) -> list[bytes]:
        """Execute requests as the event loop does, and return what they have logged."""
        self.engine.recorder.begin()
        for request in requests:
            self.engine.execute(session, request.split())
        self.engine.recorder.end()
        logged: list[list[bytes]] = []
        take_requests(b"".join(self._chunks), 1 << 30, logged)
        self._chunks.clear()
        return [b" ".join(argv) for argv in logged if argv[0] != b"SELECT"]


@pytest.fixture
def node() -> Iterator[RecordedEngine]:
    with LocalServer() as server:
        yield RecordedEngine(server.engine)


def test_consecutive_requests_share_an_entry(node: RecordedEngine) -> None:
    assert node.run(node.open(), b"INCR a", b"GET a", b"INCR b") == [
        *(b"MULTI", b"INCR a", b"INCR b", b"ECHO 0 0 4 :1\r\n2 4 :1\r\n", b"EXEC")
    ]


def test_the_log_catches_up_before_a_command_without_keys(node: RecordedEngine) -> None:
    logged = node.run(node.open(), b"INCR a", b"WAIT 0 0", b"INCR a")
    assert logged.count(b"EXEC") == 2


def test_a_write_without_effect_is_logged_with_the_next_change(node: RecordedEngine) -> None:
    session = node.open()
    assert node.run(session, b"DEL a") == []
    assert b"ECHO 0 0 4 :0\r\n1 4 :1\r\n" in node.run(session, b"INCR a")


def test_a_served_pop_is_recorded_with_the_push(node: RecordedEngine) -> None:
    assert node.run(node.open(), b"BLMOVE a b LEFT LEFT 0") == []
    logged = node.run(node.open(), b"RPUSH a x")
    assert logged[-3:] == [b"ECHO 0 0 7 $1\r\nx\r\n", b"ECHO 0 0 4 :1\r\n", b"EXEC"]
    assert logged.count(b"EXEC") == 1


def test_a_forgotten_record_raises_the_logged_floor(node: RecordedEngine) -> None:
    session = node.open()
    assert session.stream is not None
    session.stream.size = 2 * MAX_UNACKNOWLEDGED_BYTES - REPLY_OVERHEAD_BYTES
    assert node.run(session, b"INCR a", b"GET a") == [b"MULTI", b"INCR a", b"ECHO 1 ", b"EXEC"]


def test_a_reply_is_recorded_once_however_often_it_is_named(node: RecordedEngine) -> None:
    session = node.open()
    assert session.stream is not None
    for _ in range(3):
        session.stream.keep(0)
    assert b"ECHO 0 0 5 $-1\r\n1 4 :1\r\n" in node.run(session, b"GET a", b"INCR a")
