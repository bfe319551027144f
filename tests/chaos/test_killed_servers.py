"""Masters and replicas are killed at the worst moments."""

from __future__ import annotations

import os
import random

import pytest

from sentrio.testing import wait_until
from tests.chaos.conftest import StartKind
from tests.chaos.history import Writer
from tests.chaos.scenes import await_link, await_progress, follow, online, stat
from tests.support.clients.wire import Client, info
from tests.support.deployments.replicas import Traffic, connections_lost, digest, wait_for_equality

KEY_DELAY = "300"  # µs for each key, so that a snapshot takes long enough to be interrupted


@pytest.mark.parametrize("kinds", [("ours", "redis", "ours"), ("ours", "ours", "redis")])
def test_repeatedly_killed_replica_catches_up(start: StartKind, kinds: tuple[str, ...]) -> None:
    """During the stream and during a snapshot; the master and the other replica are unaffected."""
    master, steady, victim = (start(kind) for kind in kinds)
    with Client(master) as client, Writer(master, 1) as writer:
        Traffic(client, 81).run(1500)
        follow(steady, master)
        follow(victim, master)
        await_link(steady, victim)
        client("CONFIG", "SET", "rdb-key-save-delay", KEY_DELAY)
        for moment in ("stream", "snapshot", "stream"):
            if moment == "stream":
                await_link(victim)
            else:
                wait_until(
                    lambda: info(client, "persistence")["rdb_bgsave_in_progress"] == "1",
                    "the snapshot",
                )
            victim.kill()
            await_progress(writer.safe, 50)
            victim.start()
            follow(victim, master)
        client("CONFIG", "SET", "rdb-key-save-delay", "0")
        await_link(victim)
    assert writer.failures == 0
    assert connections_lost(steady) == 0
    with Client(master) as upper, Client(steady) as one, Client(victim) as other:
        wait_for_equality(upper, one, other)
        for client in (upper, one, other):
            writer.check_complete(client)


@pytest.mark.long
@pytest.mark.parametrize(
    ("kinds", "load"), [(("redis", "ours"), "disabled"), (("ours", "ours"), "swapdb")]
)
def test_replica_keeps_its_data_if_the_master_dies_during_a_full_resync(
    start: StartKind, kinds: tuple[str, str], load: str
) -> None:
    """The replica keeps its old data until it has received the whole snapshot."""
    master = start(kinds[0], "--appendonly", "yes", "--appendfsync", "always")
    replica = start(kinds[1], "--repl-diskless-load", load)
    with Client(master) as upper, Client(replica) as lower:
        for n in range(100):  # more than the master buffers before it sends
            upper("SET", f"large:{n}", os.urandom(10_000))
        upper("CONFIG", "SET", "rdb-key-save-delay", "50000")
        lower("SET", "own", "data")
        before = digest(lower)
        follow(replica, master)
        wait_until(
            lambda: info(upper, "persistence")["rdb_bgsave_in_progress"] == "1", "the snapshot"
        )
        wait_until(
            lambda: int(info(lower, "replication").get("master_sync_read_bytes", 0)) > 0,
            "that it comes",
        )
    master.kill()
    with Client(replica) as lower:
        wait_until(
            lambda: info(lower, "replication").get("master_sync_in_progress") == "0",
            "that the replica gives up",
        )
        assert digest(lower) == before
    master.start()
    await_link(replica)
    with Client(master) as upper, Client(replica) as lower:
        Traffic(upper, 84).run(300)
        wait_for_equality(upper, lower)


@pytest.mark.long
@pytest.mark.parametrize("kinds", [("ours", "redis"), ("ours", "ours")])
def test_master_killed_under_load_keeps_acknowledged_writes(
    start: StartKind, kinds: tuple[str, str]
) -> None:
    """With `appendfsync always`, it and its replica have all acknowledged writes afterwards."""
    draw = random.Random(85)
    master = start(kinds[0], "--appendonly", "yes", "--appendfsync", "always")
    replica = start(kinds[1])
    follow(replica, master)
    await_link(replica)
    with Writer(master) as writer:
        for _ in range(2):
            await_progress(writer.acknowledged, draw.randrange(50, 200))
            master.kill()
            with Client(replica) as client:
                writer.look(client)
            master.start()
            await_link(replica)
    with Client(master) as upper, Client(replica) as lower:
        wait_until(lambda: online(upper) == 1, "the replica")
        wait_for_equality(upper, lower)
        for client in (upper, lower):
            writer.check_complete(client)
        assert stat(upper, "sync_full") >= 1
