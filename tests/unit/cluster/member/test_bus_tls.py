"""The handshake and the records of a closed cluster bus, against someone on the wire."""

from __future__ import annotations

import random
import ssl

import pytest

from sentrio.cluster.member.bus_auth import (
    MAX_WARNINGS_PER_INTERVAL,
    WARNING_INTERVAL_MS,
    BusAuthenticator,
)
from sentrio.cluster.member.bus_tls import BusContexts, LinkTls
from sentrio.cluster.protocol.message import Malformed
from sentrio.node.system.log import Log
from tests.support.engine.inprocess import FakeClock

OLD, NEW, OTHER = b"old", b"new", b"other"


def shake_hands(client: LinkTls, server: LinkTls) -> tuple[LinkTls, LinkTls]:
    client.shake_hands(b"")
    server.shake_hands(client.take_output())
    assert client.shake_hands(server.take_output())
    assert server.shake_hands(client.take_output())
    return client, server


def connect(client: list[bytes], server: list[bytes]) -> tuple[LinkTls, LinkTls]:
    """Return the ends of a link between nodes with these secrets."""
    return shake_hands(
        BusContexts(client).begin(is_server=False), BusContexts(server).begin(is_server=True)
    )


@pytest.mark.parametrize(
    ("one", "other"), [([OLD], [OLD, NEW]), ([OLD, NEW], [NEW, OLD]), ([NEW, OLD], [NEW])]
)
def test_adjacent_stages_of_a_secret_rotation_can_connect(
    one: list[bytes], other: list[bytes]
) -> None:
    for client, server in (connect(one, other), connect(other, one)):
        assert server.decrypt(client.encrypt(b"ping")) == b"ping"


@pytest.mark.parametrize("intruder", [[OTHER], [OTHER, OLD]])
def test_both_ends_must_present_the_secret(intruder: list[bytes]) -> None:
    for ends in ((intruder, [OLD]), ([OLD], intruder)):
        with pytest.raises(Malformed, match="another cluster-secret"):
            connect(*ends)


def test_a_client_without_a_certificate_is_refused() -> None:
    anonymous = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    anonymous.set_ecdh_curve("prime256v1")
    anonymous.check_hostname = False
    anonymous.verify_mode = ssl.CERT_NONE
    with pytest.raises(Malformed, match="did not return a certificate"):
        shake_hands(LinkTls(anonymous, False), BusContexts([OLD]).begin(is_server=True))


def test_a_packet_may_arrive_with_the_end_of_the_handshake() -> None:
    contexts = BusContexts([OLD])
    client, server = contexts.begin(is_server=False), contexts.begin(is_server=True)
    client.shake_hands(b"")
    server.shake_hands(client.take_output())
    client.shake_hands(server.take_output())
    assert server.shake_hands(client.take_output() + client.encrypt(b"ping"))
    assert server.decrypt(b"") == b"ping"


def test_records_may_be_split_anywhere() -> None:
    draw = random.Random(1)
    one, other = connect([OLD], [OLD])
    packets = [draw.randbytes(size) for size in (1, 2256, 16_384, 16_385, 200_000, 3)]
    wire = b"".join(map(one.encrypt, packets))
    received, at = b"", 0
    while at < len(wire):
        size = draw.choice([1, 1, 2, 17, 5000, 70_000])
        received += other.decrypt(wire[at : at + size])
        at += size
    assert received == b"".join(packets)


def test_a_repeated_record_ends_the_link() -> None:
    one, other = connect([OLD], [OLD])
    with pytest.raises(Malformed, match="TLS reports"):
        other.decrypt(one.encrypt(b"first") * 2)


def test_warnings_are_rate_limited_but_all_failures_are_counted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    lines: list[str] = []
    monkeypatch.setattr(Log, "warning", lambda _, text: lines.append(text))
    now = 1
    authenticator = BusAuthenticator(Log(FakeClock()), lambda: now)
    for number in range(1000):
        authenticator.note_failure(f"10.0.0.{number // 10}", "it has no cluster-secret")
    assert len(set(lines)) == len(lines) == MAX_WARNINGS_PER_INTERVAL
    now += WARNING_INTERVAL_MS
    authenticator.note_failure("10.0.0.0", "it has no cluster-secret")
    assert lines[-1] == lines[0]
    assert authenticator.failures == 1001
