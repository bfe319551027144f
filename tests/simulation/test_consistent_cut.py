"""A power cut may lose the last transactions across shards, but never half of one.

All scenarios run whole servers in virtual time. Keys tagged b and c belong to the first shard, and
those tagged a and d to the second, which decides.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from typing import Final

import pytest
import trio

from sentrio.node.client.codec import Reply
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.info import parse_info
from sentrio.node.protocol.slots import key_slot
from tests.plugins.suites import long
from tests.simulation.contents import describe_data
from tests.simulation.disk import _File
from tests.simulation.everything import Node
from tests.simulation.test_cross_slot import at_step, get_participant
from tests.simulation.test_exactly_once import Pipeline, Scene, play
from tests.simulation.test_large_values import CHUNKS, list_values
from tests.simulation.two_shards import SLOT
from tests.workload.deployment import NotYet, Shard
from tests.workload.resharding import move_slot

Scenario = Callable[[Scene, AsyncConnection], Awaitable[None]]

TRANSFER: Final[Pipeline] = [("MULTI",), ("DECRBY", "{b}x", 3), ("INCRBY", "{a}x", 3), ("EXEC",)]
OPENING: Final = ("MSET", "{b}x", 100, "{a}x", 100)


@pytest.fixture(autouse=True)
def _lose_all_that_is_not_synced(monkeypatch: pytest.MonkeyPatch) -> None:
    def fall(file: _File, draw: random.Random, orderly: bool) -> None:
        file.content = bytearray(file.flushed)
        file.flush()

    monkeypatch.setattr(_File, "fall", fall)


def run(scenario: Scenario, *lines: str) -> None:
    """Run a scenario in which only :func:`sync_disks` makes writes durable."""
    play(scenario, "appendfsync no", *lines)


def list_nodes(shard: Shard) -> list[Node]:
    return [node for node in shard if isinstance(node, Node)]


async def sync_disks(*shards: Shard) -> None:
    await trio.sleep(0.3)  # for the decisions to be forgotten
    for node in (node for shard in shards for node in list_nodes(shard)):
        assert node.replication.sync.sync_aof()


def crash(shard: Shard, *, power: bool) -> None:
    for node in shard:
        node.crash(power=power)


async def read_report(scene: Scene, shard: Shard) -> str:
    master = scene.cluster.list_roles(shard)[0]
    info = parse_info(await scene.cluster.call(master, "INFO", "replication"))
    return info.get("sync_last_rollback", "")


async def recover(scene: Scene) -> None:
    """Start all nodes, and wait until no gap is left and the replicas equal their masters."""
    cluster = scene.cluster
    cluster.repair()
    await cluster.settle()

    async def check() -> None:
        for node in cluster.nodes:
            participant = get_participant(node)
            if participant.dependencies.gaps or participant.prepared:
                raise NotYet(f"{node.name} is recovering")

    await cluster.insist(check)
    await trio.sleep(0.1)
    for shard in cluster.shards:
        one, other = (describe_data(node.keyspace) for node in list_nodes(shard))
        assert one == other


def describe(scene: Scene) -> list[object]:
    return [describe_data(list_nodes(shard)[0].keyspace) for shard in scene.cluster.shards]


async def read(client: AsyncConnection, *keys: str) -> Reply:
    return await client.call("MGET", *keys)


@pytest.mark.parametrize(
    ("loser", "other_restarts"), [(0, True), (1, False), long(0, False), long(1, True)]
)
def test_no_client_sees_half_a_transaction(loser: int, other_restarts: bool) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        shards = scene.cluster.shards
        await client.pipeline([OPENING, *TRANSFER])
        await sync_disks(*shards)
        await client.pipeline([*TRANSFER, ("PING",)])
        await client.pipeline(TRANSFER)
        await trio.sleep(0.3)
        crash(shards[loser], power=True)
        if other_restarts:
            crash(shards[1 - loser], power=False)
        scene.cluster.repair()
        assert await read(client, "{b}x", "{a}x") == [b"97", b"103"]
        await recover(scene)
        assert (await read_report(scene, shards[loser])).startswith("2 writes were rolled back")
        master = scene.cluster.list_roles(shards[1 - loser])[0]
        assert isinstance(master, Node)
        folder = master.engine.config.text("dir")
        (name,) = (n for n in master.files.list_folder(folder) if n.startswith("rolled-back-"))
        assert master.files.read_all(f"{folder}/{name}").count(b"CRBY") == 2

    run(scenario)


def test_rollback_undoes_only_writes_that_depend_on_a_lost_transaction() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        first, second = scene.cluster.shards
        await client.pipeline([OPENING, ("RPUSH", "{a}list", 1, 2), ("SET", "{a}gone", 1)])
        await client.pipeline([("LMOVE", "{a}list", "{a}moved", "LEFT", "LEFT"), ("PING",)])
        await sync_disks(first, second)
        await client.pipeline([*TRANSFER[:-1], ("INCR", "{a}gone"), ("EXEC",)])
        await trio.sleep(0.3)
        crash(first, power=True)
        # The second shard goes on serving.
        await client.pipeline([("MULTI",), ("DECR", "{a}x"), ("RPUSH", "{a}moved", 3), ("EXEC",)])
        # These requests share one transaction of the log.
        unrelated = [("SET", "{a}other", "kept"), ("COPY", "{a}moved", "{d}copy")]
        related = [("MULTI",), ("SET", "{d}copy", 1), ("PUBLISH", "news", 1), ("SET", "{d}too", 1)]
        await client.pipeline([*unrelated, *related, ("EXEC",), ("APPEND", "{a}other", "!")])
        await client.call("DEL", "{a}gone")
        await recover(scene)
        assert await read(client, "{b}x", "{a}x", "{a}other", "{a}gone") == [
            *(b"100", b"100", b"kept!", b"1")
        ]
        assert await client.call("LRANGE", "{a}moved", 0, -1) == [b"1"]
        assert await client.call("EXISTS", "{d}copy", "{d}too") == 0

    run(scenario)


def test_keys_of_other_databases_and_unrelated_large_values_stay() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        first, second = scene.cluster.shards
        large = list_values("{b}large")["string"]
        await client.pipeline([OPENING, *large, ("SELECT", 1), OPENING, ("SELECT", 0)])
        await sync_disks(first, second)
        await client.pipeline([*TRANSFER, ("RENAME", "{b}large", "{a}large")])
        await trio.sleep(0.3)
        crash(first, power=True)
        scene.simulation.cut([node.host for node in first], [node.host for node in second])
        for node in first:
            node.start()
        await scene.cluster.order(scene.router, "GET", "{b}x")  # once it has stopped waiting
        await client.pipeline([("SELECT", 1), ("DEL", "{a}x"), ("SELECT", 0)])
        await client.pipeline([*list_values("{c}new")["string"], ("RENAME", "{c}new", "{a}new")])
        await recover(scene)
        assert await read(client, "{b}x", "{a}x", "{a}large") == [b"100", b"100", None]
        assert await client.call("EXISTS", "{a}new", "{b}large") == 2
        assert await client.pipeline([("SELECT", 1), ("GET", "{a}x")]) == [b"OK", None]

    run(scenario, CHUNKS, "cluster-databases 2", "cluster-recovery-timeout 1000")


def test_rollback_undoes_a_lost_ttl_and_honors_an_earlier_one() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        first, second = scene.cluster.shards
        await client.pipeline([OPENING, ("SET", "{a}brief", 1, "PX", 4000)])
        await sync_disks(first, second)
        await client.pipeline([*TRANSFER[:-1], ("INCR", "{a}brief"), ("EXEC",)])
        await client.pipeline([*TRANSFER[:-1], ("PEXPIRE", "{a}x", 200), ("EXEC",)])
        crash(first, power=True)
        await trio.sleep(5)
        await recover(scene)
        assert await read(client, "{b}x", "{a}x", "{a}brief") == [b"100", b"100", None]

    run(scenario, "cluster-rollback-window 2000")


def test_a_dependent_transaction_goes_from_all_its_shards() -> None:
    """The second transfer is complete in both logs, but the first one is not."""

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        first, second = scene.cluster.shards
        await client.call(*OPENING)
        await sync_disks(first, second)
        await client.pipeline(TRANSFER)
        await trio.sleep(0.3)
        crash(first, power=True)
        scene.simulation.cut([node.host for node in first], [node.host for node in second])
        for node in first:
            node.start()
        await scene.cluster.order(scene.router, "GET", "{b}x")  # once it has stopped waiting
        await client.pipeline([("MULTI",), ("DECR", "{a}x"), ("INCR", "{c}y"), ("EXEC",)])
        assert await read(client, "{c}y") == [b"1"]
        await recover(scene)
        assert await read(client, "{b}x", "{a}x", "{c}y") == [b"100", b"100", None]

    run(scenario, "cluster-recovery-timeout 1000")


@pytest.mark.parametrize("is_rewritten", [False, long(True)])
def test_lost_and_forgotten_commit_is_rolled_back_or_reported(is_rewritten: bool) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        first, second = scene.cluster.shards
        await client.call(*OPENING)
        await sync_disks(first, second)
        sync = list_nodes(first)[0].replication.sync
        at_step(scene, "prepared", lambda: None if sync.sync_aof() else pytest.fail("no fsync"))
        await client.pipeline(TRANSFER)
        await scene.cluster.wait_until(lambda: not get_participant(second[0]).outcomes)
        crash(first, power=True)
        if is_rewritten:
            await rewrite(scene, client)
        await recover(scene)
        if is_rewritten:
            assert "were not rolled back" in await read_report(scene, first)
        else:
            assert await read(client, "{b}x", "{a}x") == [b"100", b"100"]

    run(scenario)


@pytest.mark.parametrize("preamble", ["yes", long("no")])
def test_values_of_all_types_come_back_from_the_base(preamble: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        first, second = scene.cluster.shards
        await client.call("FT.CREATE", "index", "PREFIX", 1, "none:", "SCHEMA", "text", "TEXT")
        kinds = list(list_values(""))
        await client.call("SELECT", 3)
        for kind in kinds:
            await client.pipeline(list_values(f"{{a}}{kind}")[kind])
        await client.call("EXPIRE", "{a}set", 1000)
        await scene.cluster.call(second[0], "BGREWRITEAOF")
        await trio.sleep(1)
        await client.pipeline([("LPOP", "{a}list"), ("JSON.ARRPOP", "{a}json")])
        await sync_disks(first, second)
        before = describe(scene)
        for kind in kinds:
            await client.call("RENAME", f"{{a}}{kind}", f"{{b}}{kind}")
        crash(first, power=True)
        await recover(scene)
        assert describe(scene) == before

    run(scenario, CHUNKS, "cluster-databases 4", f"aof-use-rdb-preamble {preamble}")


@pytest.mark.parametrize(
    ("victim", "history"),
    [("{a}source", "log"), ("{a}source", "base"), ("{a}sums", "base"), ("{a}source", "renamed")],
)
def test_both_keys_of_a_compaction_rule_are_rolled_back(victim: str, history: str) -> None:
    """The logged samples name the source alone."""

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        first, second = scene.cluster.shards
        source = "{a}old" if history == "renamed" else "{a}source"
        await client.pipeline([OPENING, ("TS.CREATE", "{a}model"), ("TS.CREATE", "{a}sums")])
        await client.call("COPY", "{a}model", source)
        await client.call("TS.CREATERULE", source, "{a}sums", "AGGREGATION", "sum", 10)
        if history == "base":
            await rewrite(scene, client)
        await client.call("TS.ADD", source, 1, 1)
        if history == "renamed":
            await client.call("RENAME", source, "{a}source")
        await client.call("TS.ADD", "{a}source", 11, 2)
        await sync_disks(first, second)
        await client.pipeline([*TRANSFER[:-1], ("TS.ADD", victim, 21, 3), ("EXEC",)])
        await trio.sleep(0.3)
        crash(first, power=True)
        await client.call("TS.ADD", "{a}source", 31, 4)
        await recover(scene)
        assert (await read_report(scene, first)).startswith("2 writes were rolled back")
        assert await client.call("TS.RANGE", "{a}sums", "-", "+") == [[0, b"1"]]
        await client.call("TS.ADD", "{a}source", 41, 5)
        assert await client.call("TS.RANGE", "{a}sums", "-", "+") == [[0, b"1"], [10, b"2"]]

    run(scenario)


def test_a_rewrite_keeps_the_log_until_the_other_shards_have_synced() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        first, second = scene.cluster.shards
        await client.call(*OPENING)
        await sync_disks(first, second)
        await client.pipeline(TRANSFER)
        crash(first, power=True)
        await scene.cluster.call(second[0], "BGREWRITEAOF")
        await trio.sleep(1)
        await recover(scene)
        assert await read(client, "{b}x", "{a}x") == [b"100", b"100"]
        await trio.sleep(2)
        info = parse_info(await scene.cluster.call(second[0], "INFO", "persistence"))
        assert (info["aof_rewrite_in_progress"], info["aof_last_bgrewrite_status"]) == ("0", "ok")

    run(scenario)


def test_a_flush_is_never_torn() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        first, second = scene.cluster.shards
        await client.call(*OPENING)
        await sync_disks(first, second)
        await client.call("FLUSHALL")
        crash(first, power=True)
        await recover(scene)
        assert await client.call("DBSIZE") == 0

    run(scenario)


async def write_late(scene: Scene, client: AsyncConnection) -> None:
    await trio.sleep(3)
    await client.call("INCR", "{a}x")


async def rewrite(scene: Scene, client: AsyncConnection) -> None:
    await scene.cluster.call(scene.cluster.second[0], "BGREWRITEAOF")
    await trio.sleep(7)


async def sort_by_pattern(scene: Scene, client: AsyncConnection) -> None:
    await client.pipeline([("RPUSH", "{a}ids", 1), ("SET", "{a}name1", "ada")])
    await client.call("SORT", "{a}ids", "GET", "{a}name*", "STORE", "{a}names")
    await client.pipeline([("MULTI",), ("INCR", "{a}x"), ("RPUSH", "{a}names", "bob"), ("EXEC",)])


@pytest.mark.parametrize(
    ("event", "reason"),
    [(write_late, "rollback-window"), long(rewrite, "base of the"), long(sort_by_pattern, "SORT")],
)
def test_impossible_rollback_is_reported(event: Scenario, reason: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        first, second = scene.cluster.shards
        await client.call(*OPENING)
        await sync_disks(first, second)
        await client.pipeline(TRANSFER)
        crash(first, power=True)
        await event(scene, client)
        before = describe_data(list_nodes(second)[0].keyspace)
        await recover(scene)
        assert describe(scene)[1] == before
        report = await read_report(scene, first)
        assert "were not rolled back" in report
        assert reason in report

    run(scenario, "cluster-rollback-window 1000")


@pytest.mark.long
def test_a_slot_move_tears_nothing() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        first, second = scene.cluster.shards
        await client.call(*OPENING)
        await sync_disks(first, second)
        await client.pipeline(TRANSFER)
        assert key_slot(b"{b}x") == SLOT
        await move_slot(scene.cluster, SLOT, second, key_by_key=False)
        crash(first, power=True)
        await recover(scene)
        assert await read(client, "{b}x", "{a}x") == [b"97", b"103"]

    run(scenario)


def test_shard_serves_after_the_recovery_timeout_if_another_stays_down() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        first, second = scene.cluster.shards
        await client.call(*OPENING)
        await sync_disks(first, second)
        await client.pipeline(TRANSFER)
        crash(first, power=False)
        crash(second, power=True)
        for node in first:
            node.start()
        await scene.cluster.wait_until(
            lambda: any(n.ready and get_participant(n).locks.is_closed for n in list_nodes(first))
        )
        refusal = await scene.cluster.route(first[0], "GET", "{b}x")
        assert isinstance(refusal, ErrorReply)
        assert await client.call("GET", "{b}x") == b"97"
        await recover(scene)
        assert await read(client, "{b}x", "{a}x") == [b"100", b"100"]

    run(scenario, "cluster-recovery-timeout 8000", "cluster-require-full-coverage no")


@pytest.mark.parametrize("victim", [0, long(1)])
@pytest.mark.parametrize("attribute", ["prepared", long("outcomes")])
def test_a_second_power_cut_during_the_recovery(victim: int, attribute: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        shards = scene.cluster.shards
        await client.call(*OPENING)
        await sync_disks(*shards)
        await client.pipeline(TRANSFER)
        await trio.sleep(0.3)
        crash(shards[0], power=True)
        participant = get_participant(shards[1][0])
        happened = scene.cluster.when(
            shards[1][0],
            lambda: bool(getattr(participant, attribute)),
            lambda: crash(shards[victim], power=True),
        )
        scene.cluster.repair()
        with trio.fail_after(30):
            await happened.wait()
        await recover(scene)
        assert await read(client, "{b}x", "{a}x") == [b"100", b"100"]

    run(scenario)


def test_a_shard_may_take_long_to_prepare_its_rollback() -> None:
    """A key of a million elements takes seconds, in each attempt."""

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        first, second = scene.cluster.shards
        await client.call(*OPENING)
        await sync_disks(first, second)
        await client.pipeline(TRANSFER)
        await trio.sleep(0.3)
        crash(first, power=True)
        master, replica = list_nodes(second)
        participant = get_participant(master)
        # The reply to PREPARE waits for the replica, and the coordinator's next request for that.
        await scene.cluster.call(master, "CONFIG", "SET", "sync-replica-timeout", 10_000)
        happened = scene.cluster.when(
            master, lambda: bool(participant.prepared), lambda: replica.hold_up(2, "runnable")
        )
        await recover(scene)
        assert happened.is_set()
        assert participant.aborted == 0
        assert await read(client, "{b}x", "{a}x") == [b"100", b"100"]

    run(scenario)


def test_the_coordinator_may_take_long_to_restore_its_keys() -> None:
    """A key of a million elements holds it up for seconds, in each attempt."""

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        first, second = scene.cluster.shards
        await client.call(*OPENING)
        await sync_disks(first, second)
        await client.pipeline(TRANSFER)
        await trio.sleep(0.3)
        crash(first, power=True)
        participant = get_participant(second[0])

        def hold_up() -> None:
            for node in list_nodes(first):
                node.hold_up(1.8, "runnable")

        def has_changes() -> bool:
            return any(part.changes for part in participant.parts.values())

        happened = scene.cluster.when(second[0], has_changes, hold_up)
        await recover(scene)
        assert happened.is_set()
        assert participant.aborted == 0
        assert await read(client, "{b}x", "{a}x") == [b"100", b"100"]

    run(scenario)


def test_malformed_steps_are_refused() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        commit = b"*3\r\n$1\r\nt\r\n$1\r\n1\r\n$1\r\nx\r\n"
        steps: Pipeline = [
            ("LOCK", "recovery1", SLOT, 8192),
            ("LOCK", "other", SLOT, 8192),
            ("LOCK", "recovery2", "slot", 8192),
            ("NONSENSE", "recovery1"),
            ("TRACE", "recovery1", 1000, "", commit),
            ("TRACE", "recovery1", 1000, "*", ""),
            ("SETASIDE", "recovery1", "../rolled-back-1.aof"),
            ("PREPARE", "recovery1"),
        ]
        with scene.connect(scene.master) as node:
            locked, *others = await node.pipeline(
                [("CLUSTER", "TRANSACTION_RECOVERY", *step) for step in steps]
            )
        assert locked == b""
        assert all("malformed" in reply.text for reply in others)
        assert await client.call("INCR", "{b}x") == 1

    run(scenario)
