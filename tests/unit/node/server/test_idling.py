"""An idle server does its periodic work rarely, and returns to the usual pace at once."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from sentrio.cluster.member.bus import BusLink
from sentrio.cluster.protocol.state import FAIL, PFAIL
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component, has_periodic_work
from sentrio.node.replication.replica_restrictions import KEYS_PER_TICK
from sentrio.node.server.server import LOAD_TICK_WORK_NS
from tests.support.engine.cluster_node import MINE, LocalNode
from tests.support.engine.inprocess import LocalServer


def test_every_periodic_component_overrides_idle_time(tmp_path: Path) -> None:
    node = LocalNode(tmp_path)
    for component in node.engine.components:
        kind = type(component)
        answers = kind.idle_time is not Component.idle_time
        assert answers or not has_periodic_work(component), kind
    node.close()


@pytest.mark.parametrize(
    ("begin", "end"),
    [
        ("SET key value EX 1000", "DEL key"),
        ("CLIENT PAUSE 1000 WRITE", "CLIENT UNPAUSE"),
        ("CONFIG SET timeout 100", "CONFIG SET timeout 0"),
        ("CONFIG SET maxmemory-clients 100mb", "CONFIG SET maxmemory-clients 0"),
        ("REPLICAOF 127.0.0.1 1", "REPLICAOF NO ONE"),
    ],
)
def test_time_critical_state_prevents_idling(server: LocalServer, begin: str, end: str) -> None:
    client = server.connect()
    assert server.server.idle_time() == MAX_IDLE_SECONDS
    client(*begin.split())
    assert server.server.idle_time() == 0
    client(*end.split())
    assert server.server.idle_time() == MAX_IDLE_SECONDS


def test_cluster_node_idles_until_its_next_ping(tmp_path: Path) -> None:
    node = LocalNode(tmp_path)
    cluster, other = node.cluster, node.other
    half = cluster.machine.settings.node_timeout // 2
    now = cluster.now()
    assert cluster.idle_time() == 0  # the other node is not connected yet
    other.link = BusLink(other, False, now)
    other.link.open = True
    other.pong_received = now
    cluster.machine.tick(now)
    cluster.settle()
    assert cluster.idle_time() == 1.0
    other.ping_sent = 0
    other.pong_received = now + 200 - half
    assert cluster.idle_time() == 0.2
    other.pong_received = now
    for flag in (PFAIL, FAIL):
        other.flags |= flag
        assert cluster.idle_time() == 0
        other.flags &= ~flag
    assert cluster.idle_time() == 1.0
    waiting = node.connect()
    waiting.send("BLPOP", MINE, 0)
    assert cluster.idle_time() == 0  # the client is redirected if its slot moves
    waiting.close()
    node.close()


async def test_idle_server_ticks_slowly_and_wakes_immediately(
    server: LocalServer, autojump_clock: trio.testing.MockClock
) -> None:
    node = server.server
    counter = Counter(server.engine)
    server.engine.components.append(counter)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(node._run_ticks)
        await trio.sleep(10.0)
        assert 9 <= counter.ticks <= 11
        for _ in range(3):
            await trio.sleep(0.05)
            assert node.loop.idling
            server.connect()("PING")
            node.reconsider_idling()
            assert node.loop.idling
            before = counter.ticks
            counter.has_work = True
            server.connect()("SET", "key", "value")
            node.reconsider_idling()
            await trio.sleep(0.11)
            assert counter.ticks == before + 1
            await trio.sleep(2.05)
            assert counter.ticks >= before + 20
            counter.has_work = False
            await trio.sleep(0.15)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("batches", "spent_ns", "load_ticks"), [(0, 0, 10), (20, 0, 42), (20, LOAD_TICK_WORK_NS, 100)]
)
async def test_a_component_without_work_ticks_only_once_a_second(
    server: LocalServer,
    autojump_clock: trio.testing.MockClock,
    batches: int,
    spent_ns: int,
    load_ticks: int,
) -> None:
    counters = [Counter(server.engine), Counter(server.engine), LoadCounter(server.engine)]
    counters[0].has_work = True
    server.engine.components += counters
    server.server.run_id = "8" + "0" * 39
    async with trio.open_nursery() as nursery:
        nursery.start_soon(server.server._run_ticks)
        for _ in range(200):
            server.server.loop.statistics.cycles += batches
            server.engine.statistics.spent_ns += spent_ns
            await trio.sleep(0.05)
        nursery.cancel_scope.cancel()
    assert [each.ticks for each in counters] == pytest.approx([100, 10, load_ticks], abs=1)


@pytest.mark.parametrize(("batches", "moment"), [(0, 0.0), (20, 0.75)])
async def test_only_idle_servers_do_the_work_of_each_second_together(
    server: LocalServer, autojump_clock: trio.testing.MockClock, batches: int, moment: float
) -> None:
    node, counter = server.server, Counter(server.engine)
    server.engine.components.append(counter)
    node.run_id = "4" + "0" * 39  # a quarter of a second before the whole one
    vars(node)["clock"] = SimpleNamespace(wall=trio.current_time)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(node._run_ticks)
        for _ in range(100):
            node.loop.statistics.cycles += batches
            await trio.sleep(0.05)
        nursery.cancel_scope.cancel()
    assert -0.01 < (counter.ticked_at + 0.01) % 1 - moment < 0.12


async def test_a_writable_replica_with_many_expired_keys_deletes_some_at_each_tick(
    server: LocalServer, autojump_clock: trio.testing.MockClock
) -> None:
    client = server.connect()
    client("REPLICAOF", "127.0.0.1", 1)
    client("CONFIG", "SET", "replica-read-only", "no")
    for number in range(5 * KEYS_PER_TICK):
        client("SET", number, "value", "PX", 500)
    server.engine.clock.sleep(1)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(server.server._run_ticks)
        await trio.sleep(0.45)
        assert client("DBSIZE") == KEYS_PER_TICK
        nursery.cancel_scope.cancel()


async def test_idle_server_wakes_for_a_new_deadline(
    server: LocalServer, autojump_clock: trio.testing.MockClock
) -> None:
    alarm, other = Alarm(server.engine), Counter(server.engine)
    server.engine.components += [alarm, other]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(server.server._run_ticks)
        await trio.sleep(0.15)
        alarm.due = trio.current_time() + 0.4
        server.server.reconsider_idling()
        await trio.sleep(0.35)
        assert (alarm.ticks, other.ticks) == (1, 1)
        await trio.sleep(0.06)
        assert (alarm.ticks, other.ticks) == (2, 1)
        nursery.cancel_scope.cancel()


def test_heartbeats_do_not_hide_a_request_that_leaves_work(server: LocalServer) -> None:
    node, client = server.server, server.connect()
    node.is_undisturbed = True
    client("PING")
    client("INFO")
    node.reconsider_idling()
    assert node.is_undisturbed
    client("SET", "key", "value", "EX", 1000)
    client("PING")
    node.reconsider_idling()
    assert not node.is_undisturbed


class Counter(Component):
    """Counts the turns of the periodic work."""

    ticks = 0
    ticked_at = 0.0
    has_work = False

    def tick(self, now_ns: int) -> None:
        self.ticks += 1
        self.ticked_at = trio.current_time()

    def idle_time(self) -> float:
        return 0.0 if self.has_work else MAX_IDLE_SECONDS


class Alarm(Counter):
    due = float("inf")

    def idle_time(self) -> float:
        return max(0.0, self.due - trio.current_time())


class LoadCounter(Counter):
    follows_load = True
