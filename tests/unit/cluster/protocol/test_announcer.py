"""How long SUBSCRIBE waits for a publisher that has stopped answering."""

from __future__ import annotations

from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from sentrio.cluster.protocol.interest.announcer import Announcer
from sentrio.cluster.protocol.interest.forwarder import USABLE_LEASE_MS
from sentrio.cluster.protocol.interest.updates import CHANNEL, LEASE_MS, Update
from sentrio.cluster.protocol.state import ClusterLink


@pytest.mark.parametrize("seed", range(3))
def test_a_short_lease_does_not_end_the_long_one_before_it(seed: int) -> None:
    """The publisher may have got only the first grant."""
    sent: list[Update] = []
    machine: Any = SimpleNamespace(
        now=1, random=Random(seed), send_interest=lambda _link, update: sent.append(update)
    )
    announcer, link = Announcer(machine), ClusterLink(None, True, 1)
    announcer.process(link, Update(lease=1))
    held_until = sent[0].lease + USABLE_LEASE_MS
    assert held_until > 2 * LEASE_MS

    announcer.note((CHANNEL, b"news"), 1)
    announcer.announce(1)
    announcer.process(link, Update(sent[-1].version))
    announcer.process(link, Update(lease=2))

    confirmed: list[bool] = []
    announcer.note((CHANNEL, b"sports"), 1)
    assert not announcer.announce(1)
    announcer.await_acknowledgements(lambda: confirmed.append(True))
    delay_ms = announcer.advance(held_until * 11 // 10)  # this node's clock may run faster
    assert delay_ms is not None
    assert not confirmed
    announcer.advance(held_until * 11 // 10 + delay_ms)
    assert confirmed
