"""Links that are cut at any byte, and links that are slow."""

from __future__ import annotations

import os
import random

import pytest

from sentrio.testing import ProxiedPort, wait_until
from tests.chaos.conftest import StartKind
from tests.chaos.history import Writer
from tests.chaos.scenes import await_link, follow, online, stat
from tests.support.clients.wire import Client
from tests.support.deployments.replicas import Traffic, connections_lost, wait_for_equality

CUTS = 15
HANDSHAKE = 8_000  # bytes; a master sends no more than these, with INFO, before the stream begins


@pytest.mark.long_except("kinds0-101")
@pytest.mark.parametrize(
    ("kinds", "seed"),
    [(("ours", "redis"), 101), (("redis", "ours"), 102)],
)
def test_link_cut_at_any_byte_resumes_with_a_partial_resync(
    start: StartKind, kinds: tuple[str, str], seed: int
) -> None:
    """Even within a request or a transaction: the replica continues from its offset each time."""
    draw = random.Random(seed)
    lifetimes = [0, *(draw.randrange(HANDSHAKE, 20_000) for _ in range(CUTS))]
    master, replica = (start(kind) for kind in kinds)
    with Client(master) as upper, ProxiedPort(master.port, lifetimes=lifetimes) as proxy:
        traffic = Traffic(upper, seed)
        traffic.run(500)
        follow(replica, proxy)
        await_link(replica)
        refusals = stat(upper, "sync_partial_err")  # of the first PSYNC
        proxy.disconnect()

        def go_on() -> bool:
            traffic.run(50)
            return proxy.count().disconnections > CUTS

        with Writer(master) as writer:
            wait_until(go_on, f"{CUTS} cuts")
            wait_until(lambda: online(upper) == 1, "the replica")
            await_link(replica)
        with Client(replica) as lower:
            wait_for_equality(upper, lower)
            writer.check_complete(lower)
        assert stat(upper, "sync_full") == 1
        assert stat(upper, "sync_partial_ok") == CUTS + 1
        assert stat(upper, "sync_partial_err") == refusals


@pytest.mark.long
@pytest.mark.parametrize(
    ("kinds", "load"),
    [
        (("ours", "redis"), "disabled"),
        (("redis", "ours"), "disabled"),
        (("redis", "ours"), "swapdb"),
    ],
)
def test_link_cut_during_a_full_resync_is_retried(
    start: StartKind, kinds: tuple[str, str], load: str
) -> None:
    """During the handshake, the snapshot's header, and the snapshot itself."""
    master = start(kinds[0])
    replica = start(kinds[1], "--repl-diskless-load", load)
    with Client(master) as upper:
        for n in range(20):
            upper("SET", f"large:{n}", os.urandom(20_000))
        Traffic(upper, 104).run(500)
        with ProxiedPort(master.port, lifetimes=[9, 120, 200_000]) as proxy:
            follow(replica, proxy)
            with Writer(master) as writer:
                await_link(replica)
            assert proxy.count().disconnections == 3
            with Client(replica) as lower:
                wait_for_equality(upper, lower)
                writer.check_complete(lower)


@pytest.mark.long
@pytest.mark.parametrize("kinds", [("ours", "redis"), ("redis", "ours")])
def test_full_resync_over_a_slow_link_does_not_time_out(
    start: StartKind, kinds: tuple[str, str]
) -> None:
    """A full resync succeeds that takes longer than `repl-timeout`, and delays no other replica."""
    master, steady = start(kinds[0]), start("ours")
    replica = start(kinds[1], "--repl-timeout", "3")
    with Client(master) as upper, ProxiedPort(master.port, window=8192) as proxy:
        proxy.throttle(300_000)
        for n in range(60):
            upper("SET", f"large:{n}", os.urandom(20_000))
        follow(steady, master)
        await_link(steady)
        follow(replica, proxy)
        with Writer(master, 1) as writer:
            await_link(replica)
        assert len(writer.safe) == len(writer.acknowledged)
        assert stat(upper, "sync_full") == 2
        assert connections_lost(replica) == 0
        with Client(replica) as lower, Client(steady) as other:
            wait_for_equality(upper, other, lower)
            writer.check_complete(lower)
