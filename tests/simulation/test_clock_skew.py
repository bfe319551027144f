"""A transaction has one time while clocks agree. Otherwise, a wrong clock stays in its shard."""

from __future__ import annotations

from typing import Final

import pytest
import trio

from sentrio.cluster.managed.commands.routers import ANNOUNCE_INTERVAL_SECONDS
from sentrio.cluster.operator.observer.health import assess
from sentrio.cluster.operator.observer.observer import DeploymentObserver, observe_once
from sentrio.cluster.transactions.protocol.locks import key_lock
from sentrio.cluster.transactions.protocol.messages import KEEP, TICKET, TRY, WAIT, make_request
from sentrio.cluster.transactions.protocol.participant import COORDINATOR_TIMEOUT_MS
from sentrio.node.client.address import Address
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.login import Credentials
from sentrio.node.engine.command import Command
from tests.plugins.suites import long
from tests.simulation.process import Process as Simulated
from tests.simulation.routed import Pipeline, Scene, play
from tests.simulation.two_shards import get_participant
from tests.workload.platform import Process

TAKE: Final = ("SET", "{a}lock", "second", "NX", "PX", 8000)
COUNT: Final[Pipeline] = [("INCR", "{b}tries"), ("INCR", "{a}tries")] * 3
SCRIPT: Final = "redis.call('INCR', KEYS[1]) return redis.call(unpack(ARGV))"
LEASES: Final = ("{a}lease", "{b}lease")
RENEW: Final[Pipeline] = [("MULTI",), *[("SET", key, 1, "PX", 8000) for key in LEASES], ("EXEC",)]


def step_clock(process: Process, seconds: float) -> None:
    assert isinstance(process, Simulated)
    process.clock.step(seconds)


def count_calls(node: Process, subcommand: bytes) -> int:
    assert isinstance(node, Simulated)
    command = node.engine.table.find_logged([b"cluster", subcommand])
    assert isinstance(command, Command)
    return command.calls


async def list_warnings(scene: Scene) -> list[str]:
    """Return what the health verdict says about clocks, after the router's next announcement."""
    await trio.sleep(ANNOUNCE_INTERVAL_SECONDS + 1)
    entry = Address(scene.master.host, scene.simulation.port)
    observer = DeploymentObserver(scene.simulation.connector, [entry], Credentials(), 5)
    await observer.enter()
    problems = assess(await observe_once(observer)).problems
    return [problem.text for problem in problems if "clock" in problem.text]


@pytest.mark.parametrize("role", ["master", "router"])
def test_a_wrong_clock_neither_steals_nor_shortens_a_lock(role: str) -> None:
    attempts: list[tuple[Pipeline, int]] = [
        ([*COUNT, TAKE, *COUNT], len(COUNT)),
        ([("EVAL", SCRIPT, 1, "{b}tries", *TAKE)], 0),
    ]

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        for seconds in (10, -10):
            for pipeline, at in attempts:
                await client.call("MSET", "{a}tries", 0, "{b}tries", 0)
                await client.call("SET", "{a}lock", "first", "PX", 8000)
                step_clock(getattr(scene, role), seconds)
                for _ in range(2):  # only the first one surprises the router
                    assert (await client.pipeline(pipeline))[at] is None
                await client.pipeline(RENEW)
                for key in LEASES:
                    assert 7500 < await client.call("PTTL", key) <= 8250
                step_clock(getattr(scene, role), -seconds)

    play(scenario)


def test_a_value_that_changes_shards_keeps_its_time_to_live() -> None:
    async def check(client: AsyncConnection, source: str, target: str, member: str) -> None:
        await client.pipeline([("SADD", source, member), ("PEXPIRE", source, 8000)])
        await client.call("SADD", target, member + "s", member * 2)
        assert await client.call("SUNIONSTORE", target, target, source) == 3
        assert await client.call("DEL", source, target) == 2
        await client.call("HSETEX", source, "PX", 4000, "FIELDS", 1, "field", member)
        await client.call("PEXPIRE", source, 8000)
        for command in ("COPY", "RENAME"):
            await client.call(command, source, target)
            assert 7000 < await client.call("PTTL", target) <= 8250
            assert 3000 < (await client.call("HPTTL", target, "FIELDS", 1, "field"))[0] <= 4250
            await client.call("DEL", target)

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        step_clock(scene.master, 10)
        for member in ("small", "large" * 30_000):
            await check(client, "a", "b", member)
            await check(client, "b", "a", member)

    play(scenario)


def test_a_wait_for_locks_does_not_hide_that_the_router_is_ahead() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.pipeline(RENEW)
        step_clock(scene.router, COORDINATOR_TIMEOUT_MS / 1000)
        with scene.connect(scene.master) as silent:
            locks = {key_lock(b"{b}lease"): True}
            await silent.call(*make_request(b"other", TRY, locks, KEEP, [], False))
            await client.pipeline(RENEW)
        assert await client.call("PTTL", "{b}lease") <= 8250

    play(scenario)


def test_a_router_that_is_ahead_commits_although_every_attempt_waits_for_locks() -> None:
    async def occupy(scene: Scene, txid: bytes) -> None:
        locks = {key_lock(b"{b}lease"): True}
        table = get_participant(scene.master).locks
        while True:
            with scene.connect(scene.master) as rival:
                request = make_request(txid, WAIT, locks, KEEP, [], False)
                await rival.call(*request, TICKET, 1, table.last_ticket + 1)
                await scene.cluster.wait_until(lambda: table.waiting[txid].is_granted)
                await trio.sleep(0.25)
            await scene.cluster.wait_until(lambda: txid not in table.waiting)

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        step_clock(scene.router, 0.4)
        async with trio.open_nursery() as nursery:
            for txid in (b"first", b"second", b"third"):
                nursery.start_soon(occupy, scene, txid)
            await trio.sleep(0.1)
            with trio.fail_after(5):
                assert (await client.pipeline(RENEW))[-1] == [b"OK", b"OK"]
            nursery.cancel_scope.cancel()

    play(scenario)


def test_a_script_does_not_read_the_wrong_clock_of_its_batch() -> None:
    # SELECT makes the router run the script.
    expire = "redis.call('SELECT', 0) redis.call('EXPIREAT', '{a}tries', redis.call('TIME')[1] + 8)"

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        # In the end, the router agrees with the wrong clock, as it would on the same host.
        for process, keys in ((scene.master, ["b", "a"]), (scene.router, ["a"])):
            step_clock(process, -10)
            for _ in range(2):
                await client.pipeline([*COUNT, ("EVAL", expire, len(keys), *keys), *COUNT])
                assert await client.call("TTL", "{a}tries") > 5

    play(scenario)


def test_a_corrected_clock_brings_back_one_time_and_one_attempt() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async def count_deadlines() -> int:
            await client.pipeline(RENEW)
            return len({await client.call("PEXPIRETIME", key) for key in LEASES})

        assert await count_deadlines() == 1
        step_clock(scene.master, 3600)
        assert await client.call("GET", "{b}lease") is None
        assert await count_deadlines() == 2
        step_clock(scene.master, -3600)
        for _ in range(2):
            await count_deadlines()
            await trio.sleep(0.3)
        waits = count_calls(scene.master, b"transaction_ro")
        assert await count_deadlines() == 1
        assert count_calls(scene.master, b"transaction_ro") == waits

    play(scenario)


@pytest.mark.parametrize(("role", "seconds"), [long("master", 0.6), ("router", -0.6)])
def test_the_verdict_names_the_wrong_clock(
    role: str, seconds: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A simulated socket has no real descriptor to wait for.
    monkeypatch.setattr(AsyncConnection, "wait_closed", staticmethod(trio.sleep_forever))

    async def scenario(scene: Scene, _client: AsyncConnection) -> None:
        process = getattr(scene, role)
        step_clock(process, seconds)
        (warning,) = await list_warnings(scene)
        assert process.host in warning
        assert ("ahead of" if seconds > 0 else "behind") in warning
        step_clock(process, -seconds)
        assert await list_warnings(scene) == []

    play(scenario)


def test_an_overloaded_router_is_not_taken_for_a_wrong_clock() -> None:
    async def scenario(scene: Scene, _client: AsyncConnection) -> None:
        router, name = scene.router, b"router_announce"
        assert isinstance(router, Simulated)
        before = count_calls(scene.master, name)
        await scene.cluster.when(
            scene.master,
            lambda: count_calls(scene.master, name) > before,
            lambda: router.starve(0.8),
        ).wait()
        await trio.sleep(1)
        (entry,) = await scene.cluster.call(scene.master, "CLUSTER", "ROUTERS")
        assert entry[entry.index(b"clock-skew-ms") + 1] == 0

    play(scenario)
