"""The handshake and the records of a closed cluster bus, against someone on the wire."""

from __future__ import annotations

import random

import pytest

from sentrio.cluster.machine.message import Malformed
from sentrio.cluster.mode.bus_auth import (
    MAX_WARNINGS_PER_INTERVAL,
    WARNING_INTERVAL_MS,
    BusAuthenticator,
)
from sentrio.cluster.mode.bus_cipher import (
    FIELD_BYTES,
    MAX_PLAINTEXT_BYTES,
    Initiator,
    LinkCipher,
    Responder,
    derive_key,
)
from sentrio.node.system.log import Log
from tests.inprocess import FakeClock

OLD, NEW, OTHER = (derive_key(secret) for secret in (b"old", b"new", b"other"))


def connect(offered: list[bytes], accepted: list[bytes]) -> tuple[LinkCipher, LinkCipher]:
    """Return the ciphers of the initiator and of the responder."""
    initiator = Initiator(offered)
    responder = Responder(accepted, initiator.hello)
    finished, cipher = initiator.finish(responder.reply)
    return cipher, responder.finish(finished)


def flip(data: bytes, at: int) -> bytes:
    return data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]


@pytest.mark.parametrize(
    ("offered", "accepted", "chosen"),
    [
        ([OLD], [OLD], OLD),
        ([NEW, OLD], [OLD], OLD),
        ([OLD], [NEW, OLD], OLD),
        ([NEW, OLD], [NEW, OLD], NEW),
        ([NEW, OLD], [NEW], NEW),
    ],
    ids=["same", "offered", "accepted", "both", "dropped"],
)
def test_one_common_secret_is_enough(
    offered: list[bytes], accepted: list[bytes], chosen: bytes
) -> None:
    one, other = connect(offered, accepted)
    assert one.shared_key == other.shared_key == chosen
    assert other.decrypt(one.encrypt(b"ping")) == b"ping"
    assert one.decrypt(other.encrypt(b"pong")) == b"pong"


def test_another_secret_gets_no_reply() -> None:
    with pytest.raises(Malformed, match="another cluster-secret"):
        Responder([NEW, OLD], Initiator([OTHER]).hello)


def test_a_recorded_handshake_is_refused_by_both_ends() -> None:
    initiator = Initiator([OLD])
    responder = Responder([OLD], initiator.hello)
    finished, _ = initiator.finish(responder.reply)
    with pytest.raises(Malformed, match="replayed"):
        Responder([OLD], initiator.hello).finish(finished)
    with pytest.raises(Malformed):
        Initiator([OLD]).finish(responder.reply)
    with pytest.raises(Malformed):
        responder.finish(responder.reply[FIELD_BYTES:])  # its own proof
    with pytest.raises(Malformed, match="invalid public key"):
        initiator.finish(bytes(2 * FIELD_BYTES))


def test_a_secret_cannot_be_struck_from_the_offer() -> None:
    initiator = Initiator([NEW, OLD])
    responder = Responder([NEW, OLD], flip(initiator.hello, FIELD_BYTES))
    with pytest.raises(Malformed):
        initiator.finish(responder.reply)


def test_records_may_arrive_in_any_chunks() -> None:
    one, other = connect([OLD], [OLD])
    draw = random.Random(1)
    sizes = (1, MAX_PLAINTEXT_BYTES, MAX_PLAINTEXT_BYTES + 1, 300_000, 2256)
    packets = [draw.randbytes(size) for size in sizes]
    wire = b"".join(map(one.encrypt, packets))
    assert packets[-1][:16] not in wire
    received, at = b"", 0
    while at < len(wire):
        size = draw.choice([1, 1, 2, 17, 5000, 70_000])
        received += other.decrypt(wire[at : at + size])
        at += size
    assert received == b"".join(packets)


@pytest.mark.parametrize("attack", ["change", "repeat", "drop", "reflect", "splice", "empty"])
def test_records_cannot_be_tampered_with(attack: str) -> None:
    one, other = connect([OLD], [OLD])
    first, second = one.encrypt(b"first"), one.encrypt(b"second")
    wires = {
        "change": flip(first, 3),
        "repeat": first + first,
        "drop": second,
        "reflect": other.encrypt(b"first"),
        "splice": connect([OLD], [OLD])[0].encrypt(b"first"),
        "empty": bytes(2),
    }
    with pytest.raises(Malformed, match="altered"):
        other.decrypt(wires[attack])


def test_warnings_are_limited_and_failures_are_not(monkeypatch: pytest.MonkeyPatch) -> None:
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
