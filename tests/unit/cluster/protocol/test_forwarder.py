"""For how long a grant lets a publisher skip messages, whichever version has sent it."""

from __future__ import annotations

from typing import Final

import pytest

from sentrio.cluster.protocol.interest.forwarder import RENEWAL_MARGIN_MS, USABLE_LEASE_MS
from sentrio.cluster.protocol.interest.updates import MAX_EXTENSION_MS, Update, decode_update
from sentrio.cluster.protocol.message import MODULE, PUBLISH
from tests.unit.cluster.protocol.stage import Stage

CHANNEL: Final = b"news"


def publish(stage: Stage, now: int, text: bytes = b"") -> None:
    stage.now = now
    stage.machine.forward(CHANNEL, text, False, now)


def list_requests(stage: Stage) -> list[int]:
    """Return the times at which the publisher has asked for a lease."""
    return [decode_update(packet.message).lease for packet in stage.packets(MODULE)]


def list_texts(stage: Stage) -> list[bytes]:
    return [packet.message for packet in stage.packets(PUBLISH)]


def obtain_grant(extension_ms: int) -> Stage:
    """Return a publisher whose only peer has answered its first request for a lease."""
    stage = Stage("am")
    link, forwarder = stage.node("a").link, stage.machine.forwarder
    assert link is not None
    forwarder.attach(link)
    publish(stage, stage.now, b"first")
    assert list_requests(stage) == [stage.now]
    forwarder.process(link, Update(lease=stage.now + extension_ms))
    stage.forget_past()
    return stage


@pytest.mark.parametrize("extension_ms", [0, MAX_EXTENSION_MS])
def test_a_lease_is_used_and_renewed_for_as_long_as_it_was_granted(extension_ms: int) -> None:
    """An older node only echoes the time of the request, even if it has no subscribers."""
    stage = obtain_grant(extension_ms)
    end = stage.now + USABLE_LEASE_MS + extension_ms
    renewal = end - RENEWAL_MARGIN_MS
    for now in (renewal - 1, renewal, end - 1):
        publish(stage, now, b"skipped")
    assert list_requests(stage) == [renewal]
    publish(stage, end, b"buffered")
    assert list_texts(stage) == []
    publish(stage, renewal + USABLE_LEASE_MS, b"sent")
    assert list_texts(stage) == [b"buffered", b"sent"]


def test_a_grant_beyond_the_largest_extension_is_ignored() -> None:
    stage = obtain_grant(MAX_EXTENSION_MS + 1)
    publish(stage, stage.now + USABLE_LEASE_MS, b"second")
    assert list_texts(stage) == [b"first", b"second"]
