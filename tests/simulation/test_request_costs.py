"""What a request costs a router, its masters and their replicas: messages and interpreted calls."""

from __future__ import annotations

import inspect
import sys
import traceback
from collections import Counter
from functools import partial
from types import FrameType
from typing import Final

import pytest
import trio

from sentrio.cluster.transactions.protocol.participant import COORDINATOR_TIMEOUT_MS
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.disk.files import Files
from sentrio.node.disk.sync_thread import SystemSyncThread
from sentrio.node.system.compilation import USE_C
from tests.simulation.checkouts import send, set_sync_time
from tests.simulation.disk import _SyncThread
from tests.simulation.everything import Node
from tests.simulation.network import End, Network
from tests.simulation.routed import Scene, play
from tests.simulation.transaction_steps import read_counter
from tests.simulation.two_shards import SLOT, get_participant
from tests.support.checkout.compiled import is_compiled

CHECKOUT: Final = "MULTI; DECR {a}stock; ZINCRBY {b}top 5 ada; LPUSH {b}mail x; EXEC"
CART: Final = "HSET {a}cart 1 1; INCR {b}views; INCR {a}views"
REQUESTS: Final = (
    *("GET {b}k", "SET {b}k 1 EX 1000", "EVAL return(redis.call('INCR',KEYS[1])) 1 {b}n"),
    *("MGET {a}k {b}k", "GET {a}k; GET {b}k; HGETALL {a}cart", "PUBLISH room hello"),
    *(CART, CHECKOUT),
)
REPETITIONS: Final = 20
TASK: Final = "sentrio.node.server.server"  # it calls the event loop once per turn, not per request
# Real clocks, and a real server's watch for stalls, are written in C.
SIMULATED: Final = ("sentrio.node.system.clock", "sentrio.node.system.stall_watch")


def test_a_request_causes_only_the_documented_messages(monkeypatch: pytest.MonkeyPatch) -> None:
    """The numbers are those of cluster/router/__init__.py, for one shard."""
    sent: Counter[tuple[str, str]] = Counter()
    carry = Network.carry

    def count(network: Network, end: End, data: bytes) -> None:
        sent[end.host, end.peer.host] += 1
        carry(network, end, data)

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        router, master, replica = scene.router.host, scene.master.host, scene.replica.host
        routes = [(router, master), (master, replica), (replica, master), (master, router)]

        async def measure(text: str, pause_seconds: float) -> tuple[int, ...]:
            """Return the usual counts, which leave out the periodic messages."""
            samples: Counter[tuple[int, ...]] = Counter()
            for _ in range(9):
                await trio.sleep(pause_seconds)
                await client.call("PING")  # the router refreshes the user's rules, if they are old
                await trio.sleep(0.002)
                sent.clear()
                await send(client, text)
                await trio.sleep(0.003)
                samples[tuple(sent[route] for route in routes)] += 1
            return samples.most_common(1)[0][0]

        scene.simulation.set_latency(0.0001)
        set_sync_time(scene.cluster.nodes, 0.001)
        monkeypatch.setattr(Network, "carry", count)
        assert await measure("GET {b}k", 0) == (1, 0, 0, 1)
        assert await measure("MGET {a}k {b}k", 0) == (1, 0, 0, 1)
        assert await measure("GET {b}k", 0.11) == (1, 1, 1, 1)
        for pause_seconds in (0, 0.11):  # with a lease, and without
            assert await measure("SET {b}k 1", pause_seconds) == (1, 1, 1, 1)
            assert await measure(CART, pause_seconds) == (2, 2, 2, 2)
            assert await measure(CHECKOUT, pause_seconds) == (2, 2, 2, 2)

    play(scenario)


@pytest.mark.parametrize("request_text", ["GET {b}k", "SET {b}k 1"])
def test_other_clients_do_not_wait_for_the_sync_of_a_prepare(request_text: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        scene.simulation.set_latency(0.0001)
        set_sync_time(scene.cluster.nodes, 0.05)
        with scene.connect(scene.master) as other:
            await send(other, request_text)
            for _ in range(5):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(send, client, CHECKOUT)
                    await trio.sleep(0.005)
                    with trio.fail_after(0.005):
                        await send(other, request_text)

    play(scenario)


def test_a_read_that_waits_for_a_lock_does_not_fail_the_next_transaction() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        scene.simulation.set_latency(0.0001)
        set_sync_time(scene.cluster.nodes, 0.005)
        participant = get_participant(scene.master)
        with scene.connect(scene.router) as second, scene.connect(scene.router) as reader:
            for each in (client, second, reader):
                await send(each, CHECKOUT)
                await each.call("ZSCORE", "{b}top", "ada")
            retries = await read_counter(scene, "retries")
            async with trio.open_nursery() as nursery:
                nursery.start_soon(send, client, CHECKOUT)
                await scene.cluster.when(
                    scene.master, participant.locks.has_holders, lambda: None
                ).wait()
                nursery.start_soon(send, second, CHECKOUT)
                assert float(await reader.call("ZSCORE", "{b}top", "ada")) == 20
        assert await read_counter(scene, "retries") == retries

    play(scenario)


def test_a_router_confirms_commits_at_most_four_times_a_second() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        scene.simulation.set_latency(0.0001)
        set_sync_time(scene.cluster.nodes, 0.001)
        end = trio.current_time() + 2
        while trio.current_time() < end:
            await send(client, CHECKOUT)
            await trio.sleep(0.05)
        assert isinstance(scene.master, Node)
        subcommands = scene.master.engine.table.commands[b"cluster"].subcommands
        assert subcommands is not None
        assert 4 <= subcommands[b"transaction_status"].calls <= 8

    play(scenario)


def test_a_slot_move_does_not_wait_for_a_router_to_confirm_commits() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        scene.simulation.set_latency(0.0001)
        set_sync_time(scene.cluster.nodes, 0.001)
        await send(client, CHECKOUT)
        await trio.sleep(0.001)
        scene.router.crash(power=False)
        participant = get_participant(scene.master)
        assert participant.is_using(1 << SLOT)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(scene.cluster.move, scene.cluster.second, key_by_key=False))
            with trio.fail_after(0.9 * COORDINATOR_TIMEOUT_MS / 1000):
                await scene.cluster.wait_until(lambda: not participant.is_using(1 << SLOT))

    play(scenario)


def is_interpreted_in_server(frame: FrameType) -> bool:
    """Return whether a real server would interpret a call. The test's own calls do not count."""
    module = frame.f_globals.get("__name__", "")
    if not module.startswith("sentrio.") or module in (TASK, *SIMULATED) or is_compiled(module):
        return False
    for caller, _ in traceback.walk_stack(frame):
        name = caller.f_globals.get("__name__", "")
        if name == TASK or name.startswith("tests."):
            return name == TASK or caller.f_code is _SyncThread.run.__code__
    return True


def test_the_code_that_the_simulation_replaces_is_not_interpreted() -> None:
    assert inspect.isbuiltin(Files().write)
    assert is_compiled(SystemSyncThread.__module__)


@pytest.mark.skipif(not USE_C, reason="the fallbacks for C are not compiled either")
def test_requests_run_in_compiled_modules_in_all_processes() -> None:
    called: set[tuple[str, str]] = set()

    def note(frame: FrameType, event: str, argument: object) -> None:
        if event == "call" and is_interpreted_in_server(frame):
            called.add((frame.f_globals["__name__"], frame.f_code.co_name))

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        scene.simulation.set_latency(0.00001)
        set_sync_time(scene.cluster.nodes, 0.0001)
        found = {}
        for text in REQUESTS:
            requests: Counter[tuple[str, str]] = Counter()
            for _ in range(REPETITIONS):
                called.clear()
                sys.setprofile(note)
                try:
                    await send(client, text)
                finally:
                    sys.setprofile(None)
                requests.update(called)
            for (module, function), count in requests.items():
                # Periodic work coincides with only a few of the requests.
                if count > REPETITIONS // 2:
                    found[f"{module}: {function}"] = text
        assert not found, "\n".join(f"{place} ({text})" for place, text in sorted(found.items()))

    play(scenario)
