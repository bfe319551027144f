"""A transaction over two shards is all or nothing, at whichever step of its commit a server fails.

All scenarios run whole servers in virtual time.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from functools import partial
from typing import Final

import pytest
import trio

from sentrio.node.client.codec import Reply
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable
from tests.plugins.suites import long
from tests.simulation.routed import SCRIPT, Scene, play
from tests.simulation.transaction_steps import (
    FAULTS,
    FIRST_KEY,
    SECOND_KEY,
    STEPS,
    TRANSFER,
    at_step,
    crash,
)
from tests.simulation.two_shards import get_participant

QUICK: Final = {("preparation replicated", "router loses power")}


async def read_both(scene: Scene) -> list[Reply]:
    """Return both keys when the cluster has recovered, and nothing is left of the transaction."""
    cluster = scene.cluster
    cluster.repair()
    await cluster.settle()
    states = "open", "prepared", "decisions"
    await cluster.insist(partial(cluster.check_no_transactions, cluster.nodes, *states))
    return [await cluster.route(scene.master, "GET", key) for key in (FIRST_KEY, SECOND_KEY)]


@pytest.mark.parametrize(
    ("step", "fault"),
    [(s, f) if (s, f) in QUICK else long(s, f) for s in STEPS for f in FAULTS],
)
def test_transaction_is_atomic_with_a_fault_at_any_step(step: str, fault: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        await client.call("MGET", FIRST_KEY, SECOND_KEY)  # the router learns the tokens
        await trio.sleep(0.1)
        happened = at_step(scene, step, partial(FAULTS[fault], scene))
        replies: list[Reply] = [None]

        async def transfer() -> None:
            with contextlib.suppress(Unreachable):
                replies.extend(await client.pipeline(TRANSFER))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(transfer)
            with trio.fail_after(1):
                await happened.wait()
            await trio.sleep(2 if "router" in fault or "master" in fault else 0.1)
            if "router" in fault:
                await cluster.check_no_transactions(cluster.nodes, "open", "prepared")
                nursery.cancel_scope.cancel()
            cluster.repair()
        if "router" not in fault:
            assert replies[-1] == [1, 1]
        values = await read_both(scene)
        assert values == [b"1", b"1"] or (values == [None, None] and replies == [None])

    play(scenario, "appendfsync always")


@pytest.mark.long
def test_a_prepare_whose_reply_is_lost_is_not_sent_again() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        at_step(scene, "prepared", scene.lose_replies)
        assert (await scene.send_and_kill(client, TRANSFER))[-1] == [1, 1]

    play(scenario)


@contextlib.asynccontextmanager
async def stay_prepared(scene: Scene, client: AsyncConnection) -> AsyncIterator[None]:
    """Prepare the transfer on both shards, while neither can learn that of the other."""
    cluster = scene.cluster

    def separate() -> None:
        scene.router.crash(power=False)
        hosts = [node.host for node in cluster.second]
        for node in cluster.first:
            cluster.platform.isolate(node.host, hosts, from_clients=False)

    at_step(scene, "preparation replicated", separate)
    with pytest.raises(Unreachable):
        await client.pipeline(TRANSFER)
    assert get_participant(scene.master).prepared
    yield
    assert any(node.is_running and get_participant(node).prepared for node in cluster.first)


@pytest.mark.long
@pytest.mark.parametrize("preamble", ["yes", "no"])
def test_prepared_transaction_survives_an_aof_rewrite(preamble: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        async with stay_prepared(scene, client):
            for node in cluster.nodes:
                await cluster.order(node, "BGREWRITEAOF")
            await trio.sleep(1)
        crash(scene, 0, 1, 2, 3, power=True)
        assert await read_both(scene) == [b"1", b"1"]

    play(scenario, "appendfsync always", f"aof-use-rdb-preamble {preamble}")


@pytest.mark.long
@pytest.mark.parametrize("load", ["disabled", "swapdb"])
def test_prepared_transaction_survives_a_full_resync(load: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        async with stay_prepared(scene, client):
            scene.replica.crash(power=False)
            files, folder = scene.replica.open_disk()
            for name in files.list_folder(f"{folder}/appendonlydir"):
                files.remove(f"{folder}/appendonlydir/{name}")
            scene.replica.start()
            await cluster.order(scene.replica, "PING")
            await cluster.wait_until(lambda: bool(get_participant(scene.replica).prepared))
            await trio.sleep(1)
        scene.kill()
        cluster.platform.heal()
        await cluster.wait_until(lambda: get_participant(scene.replica).committed == 1)
        assert await read_both(scene) == [b"1", b"1"]

    play(scenario, f"repl-diskless-load {load}")


@pytest.mark.long
@pytest.mark.parametrize("place", [0, 2])
@pytest.mark.parametrize("step", ["prepared", "committed"])
def test_a_long_script_only_delays_the_commit(step: str, place: int) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        happened = at_step(scene, step, lambda: None)
        calls = round(1.5 / cluster.platform.call_seconds)

        async def run_script(other: AsyncConnection) -> None:
            await happened.wait()
            (reply,) = await other.pipeline([("EVAL", SCRIPT, 1, "{d}" if place else "{c}", calls)])
            assert reply == 1 or reply.code == "UNCONFIRMED"  # the sentinel replaces a busy master

        with scene.connect(cluster.nodes[place]) as other:
            await other.call("PING")
            async with trio.open_nursery() as nursery:
                nursery.start_soon(run_script, other)
                assert (await client.pipeline(TRANSFER))[-1] == [1, 1]
        assert await read_both(scene) == [b"1", b"1"]

    play(scenario)


@pytest.mark.long
def test_a_locked_key_expires_only_after_the_commit() -> None:
    """Otherwise the increment would make a new key, which never expires."""

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("SET", FIRST_KEY, 5, "PX", 500)
        async with stay_prepared(scene, client):
            await trio.sleep(1.5)
        assert await read_both(scene) == [None, b"1"]

    play(scenario)


@pytest.mark.long
def test_a_locked_key_is_not_evicted() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster = scene.cluster
        await client.pipeline([("SET", FIRST_KEY, 5), ("SET", "{c}", 5)])
        async with stay_prepared(scene, client):
            await cluster.call(scene.master, "CONFIG", "SET", "maxmemory", 1)
            assert isinstance(await cluster.route(scene.master, "SET", "{c}", 6), ErrorReply)
            await cluster.call(scene.master, "CONFIG", "SET", "maxmemory", 0)
            assert await cluster.route(scene.master, "GET", "{c}") is None
        assert await read_both(scene) == [b"6", b"1"]

    play(scenario, "maxmemory-policy allkeys-random")
