"""The replica's side of the handshake, message by message."""

from __future__ import annotations

import pytest

from sentrio.node.client.login import Credentials
from sentrio.node.protocol.peer_version import GREETING, PROTOCOL_VERSION, UPGRADE_STEP
from sentrio.node.protocol.resp import RequestParser
from sentrio.node.replication.handshake import (
    Continue,
    FullResync,
    HandshakeFailure,
    ReplicaHandshake,
    ReplicaInfo,
)

ID = b"0123456789" * 4
ABOUT = ReplicaInfo(port=7001, version=b"7.2.4")


def requests(wire: bytes) -> list[list[bytes]]:
    return RequestParser(1000).feed(wire)


def introduce(handshake: ReplicaHandshake) -> bytes:
    """Complete the handshake up to PSYNC, and return that request."""
    assert requests(handshake.begin()) == [[b"PING"]]
    sent = requests(handshake.receive(b"+PONG"))
    wire = b""
    for _ in sent:
        assert wire == b""
        wire = handshake.receive(b"+OK")
    return wire


def test_replica_sends_auth_and_all_replconf_options() -> None:
    handshake = ReplicaHandshake(
        ReplicaInfo(7001, b"7.2.4", address=b"10.0.0.1", login=Credentials("replica", "secret"))
    )
    handshake.begin()
    assert requests(handshake.receive(b"+PONG")) == [[b"AUTH", b"replica", b"secret"]]
    assert requests(handshake.receive(b"+OK")) == [
        list(GREETING),
        [b"REPLCONF", b"listening-port", b"7001"],
        [b"REPLCONF", b"ip-address", b"10.0.0.1"],
        [b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"],
        [b"REPLCONF", b"version", b"7.2.4"],
    ]
    for _ in range(4):
        assert handshake.receive(b"+OK") == b""
    assert requests(handshake.receive(b"+OK")) == [[b"PSYNC", b"?", b"-1"]]


def test_a_full_synchronization() -> None:
    handshake = ReplicaHandshake(ABOUT)
    assert requests(introduce(handshake)) == [[b"PSYNC", b"?", b"-1"]]
    assert handshake.receive(b"") == b""  # the master is alive
    assert handshake.receive(b"+FULLRESYNC " + ID + b" 1234") == b""
    assert handshake.outcome == FullResync(ID, 1234)


@pytest.mark.parametrize(
    ("line", "id"), [(b"+CONTINUE", ID), (b"+CONTINUE " + b"F" * 40, b"f" * 40)]
)
def test_continue_reply_resumes_the_history(line: bytes, id: bytes) -> None:
    handshake = ReplicaHandshake(ABOUT, ID, 99)
    assert requests(introduce(handshake)) == [[b"PSYNC", ID, b"100"]]
    handshake.receive(line)
    assert handshake.outcome == Continue(id)


@pytest.mark.parametrize(
    ("answer", "goes_on"),
    [
        (b"+sentrio-protocol %d" % PROTOCOL_VERSION, True),
        (b"+sentrio-protocol %d" % (PROTOCOL_VERSION + 1), False),
        (b"-ERR Syntax error in HELLO option 'sentrio-protocol'", False),  # commit 0a4a408f
        (b"-ERR Syntax error in HELLO option 'PROXY'", True),  # Redis and Valkey
        (b"-ERR unknown command `HELLO`", True),  # Redis 5
    ],
)
def test_only_a_sentrio_with_another_version_is_refused(answer: bytes, goes_on: bool) -> None:
    handshake = ReplicaHandshake(ABOUT)
    handshake.begin()
    first, *others = requests(handshake.receive(b"+PONG"))
    assert first == list(GREETING)
    handshake.receive(answer)
    if goes_on:
        for _ in others:
            handshake.receive(b"+OK")
    else:
        assert isinstance(handshake.outcome, HandshakeFailure)
        assert UPGRADE_STEP in handshake.outcome.text
    assert handshake.psync_sent is goes_on


def test_a_master_without_psync_is_refused() -> None:
    handshake = ReplicaHandshake(ABOUT)
    handshake.begin()
    for _ in requests(handshake.receive(b"+PONG")):
        handshake.receive(b"-ERR unknown command 'REPLCONF'")
    assert any("Non critical" in log_line for log_line in handshake.log_lines)
    assert requests(handshake.receive(b"-ERR unknown command 'PSYNC'")) == []
    assert handshake.outcome == HandshakeFailure(
        "Master refuses PSYNC: -ERR unknown command 'PSYNC'"
    )


@pytest.mark.parametrize("line", [b"-NOAUTH Authentication required.", b"-NOPERM no", b"-MISCONF"])
def test_ping_may_be_refused(line: bytes) -> None:
    handshake = ReplicaHandshake(ABOUT)
    handshake.begin()
    assert handshake.receive(line)
    assert handshake.outcome is None


@pytest.mark.parametrize(
    ("line", "text"),
    [
        (b"-MASTERDOWN Link with MASTER is down", "Error reply to PING"),
        (b"hello", "Error reply to PING"),
    ],
)
def test_bad_reply_to_ping_fails_the_handshake(line: bytes, text: str) -> None:
    handshake = ReplicaHandshake(ABOUT)
    handshake.begin()
    assert handshake.receive(line) == b""
    assert isinstance(handshake.outcome, HandshakeFailure)
    assert text in handshake.outcome.text


def test_a_wrong_password() -> None:
    handshake = ReplicaHandshake(ReplicaInfo(1, b"7", login=Credentials("", "wrong")))
    handshake.begin()
    handshake.receive(b"+PONG")
    handshake.receive(b"-WRONGPASS invalid username-password pair or user is disabled.")
    assert isinstance(handshake.outcome, HandshakeFailure)
    assert "Unable to AUTH to MASTER" in handshake.outcome.text


@pytest.mark.parametrize(
    "line",
    [
        b"+FULLRESYNC",
        b"+FULLRESYNC " + ID,
        b"+FULLRESYNC short 1",
        b"+FULLRESYNC " + ID + b" -1",
        b"+FULLRESYNC " + b"x" * 40 + b" 1",
        b"+CONTINUE",  # no partial resync was requested
        b"-BUSY Redis is busy running a script.",
        b"-LOADING Redis is loading the dataset in memory",
        b"-NOMASTERLINK Can't SYNC while not connected with my master",
    ],
)
def test_bad_reply_to_psync_fails_the_handshake(line: bytes) -> None:
    handshake = ReplicaHandshake(ABOUT)
    introduce(handshake)
    assert handshake.receive(line) == b""
    assert isinstance(handshake.outcome, HandshakeFailure)


@pytest.mark.parametrize(
    ("reply", "goes_on"),
    [
        ([b"$40", b"a" * 40], True),
        ([b"$40", b"b" * 40], False),
        ([b"-ERR This instance has cluster support disabled"], False),
        ([b"-NOPERM no permissions to run the 'cluster|myid' command"], True),
    ],
)
def test_only_the_expected_node_is_asked_for_its_data(reply: list[bytes], goes_on: bool) -> None:
    handshake = ReplicaHandshake(ReplicaInfo(1, b"9.0.0", node_id=b"a" * 40))
    handshake.begin()
    for line in (b"+PONG", *[b"+OK"] * 4, *reply):
        handshake.receive(line)
    assert handshake.psync_sent is goes_on
    assert isinstance(handshake.outcome, HandshakeFailure) is not goes_on
