"""Whatever stops new writes lets decided transactions end, and leaves the data readable."""

from __future__ import annotations

from hashlib import sha1
from typing import Final

import pytest
import trio

from sentrio.cluster.router.execution.batch import MAX_QUICK_BYTES
from sentrio.cluster.transactions.protocol import messages as m
from sentrio.cluster.transactions.protocol.locks import key_lock
from sentrio.node.client.codec import Reply
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.engine.component import find_component
from sentrio.node.protocol.slots import key_slot
from sentrio.node.services.clients.pause import BY_FAILOVER, FOREVER, PAUSE_WRITE, Pause
from tests.plugins.suites import long
from tests.simulation.everything import Node
from tests.simulation.routed import Pipeline, Scene, play, send_together
from tests.simulation.two_shards import get_participant
from tests.workload.platform import Process

PAUSE: Final = ("CLIENT", "PAUSE", 600_000, "WRITE")
MAX_READ_SECONDS: Final = 0.5
SCRIPT: Final = b"#!lua flags=no-writes\nreturn redis.call('MGET', unpack(KEYS))"
LIBRARY: Final = """#!lua name=shop
redis.register_function{function_name='read', flags={'no-writes'},
    callback=function(keys) return redis.call('MGET', unpack(keys)) end}
redis.register_function('write', function(keys) return redis.call('INCR', keys[1]) end)"""
CALLS: Final = (
    *(("EVALSHA", sha1(SCRIPT).hexdigest()), ("EVAL", SCRIPT), ("EVAL_RO", SCRIPT)),
    *(("FCALL", "read"), ("FCALL_RO", "read")),
)
# The keys "b" and "c" are on the first shard, and "a" on the second.
READS: Final[list[Pipeline]] = [
    *([(*call, len(keys), *keys)] for call in CALLS for keys in ("b", "ab")),
    *([words.split()] for words in ("GET b", "GET {b}expired", "MGET a b {b}expired", "KEYS ?")),
    *([words.split()] for words in ("DBSIZE", "SCAN 0", "INFO")),
    [("GET", "a"), ("GET", "b"), ("EVAL_RO", SCRIPT, 1, "a"), ("FCALL", "read", 1, "b")],
    [("MULTI",), ("GET", "a"), ("FCALL", "read", 1, "b"), ("EXEC",)],
]
# Each of these adds 1 to "b".
WRITES: Final[list[Pipeline]] = [
    [("INCR", "b"), ("GET", "c")],
    [("FCALL", "write", 1, "b")],
    [("FCALL", "write", 2, "b", "a")],
    [("WATCH", "{b}watched"), ("MULTI",), ("INCR", "b"), ("EXEC",)],
    [("MULTI",), ("INCR", "a"), ("INCR", "b"), ("EXEC",)],
    [("INCR", "b"), ("INCR", "a"), ("GET", "b"), ("GET", "a")],
    [("MULTI",), ("GET", "a"), ("INCR", "b"), ("EXEC",)],  # only one of its shards commits
]
GATES: Final = [
    *("paused node", "paused nodes", "paused router", "min-sync-replicas"),
    *map(long, ("min-replicas-to-write", "maxmemory", "full disks", "overfull disks")),
]


async def stop_writes(scene: Scene, gate: str) -> None:
    """Stop the writes of the first shard, at least."""
    cluster, master = scene.cluster, scene.master
    assert isinstance(master, Node)
    if gate == "paused nodes":
        for node in (master, cluster.second[0]):
            await cluster.call(node, *PAUSE)
    elif gate.startswith("paused"):
        await cluster.call(master if gate == "paused node" else scene.router, *PAUSE)
    elif gate.endswith("disks"):
        for node in cluster.first:
            assert isinstance(node, Node)
            node.disk.room = 0
        # The larger value does not even fit into the space that the log has reserved.
        value = bytes(200_000 if gate == "full disks" else 1_500_000)
        await cluster.route(master, "SET", "{b}last", value)
    else:
        await cluster.call(master, "CONFIG", "SET", gate, 2)


async def prepare(link: AsyncConnection, master: Process, key: bytes, other: bytes) -> None:
    """Prepare a SET of ``key`` as a part of the transaction that is named after its suffix."""
    slots = [key_slot(key), key_slot(other)]
    request = m.make_request(key[3:], m.TRY, {key_lock(key): True}, m.PREPARE, slots, True)
    m.add_step(request, m.TOKEN, [b"%d" % get_participant(master).token])
    m.add_step(request, m.DURABLE, [])
    m.add_step(request, m.CONTEXT, [b"0", b"2"])
    m.add_step(request, m.WRITE, [b"SET", key, b"1"])
    assert (await link.call(*request))[0] == b"DONE"


def make_ending(key: bytes, ending: bytes) -> list[bytes]:
    return m.make_request(key[3:], m.MORE, {}, ending, [key_slot(key)], True)


@pytest.mark.parametrize("gate", GATES)
def test_decided_transactions_end_while_writes_are_stopped(gate: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        other = scene.cluster.second[0]
        with scene.connect(scene.master) as here, scene.connect(other) as there:
            for name in (b"told", b"asking", b"released", b"orphan"):
                await prepare(here, scene.master, b"{b}" + name, b"a")
            for name in (b"told", b"asking", b"alone"):
                await prepare(there, other, b"{a}" + name, b"b")
            await stop_writes(scene, gate)
            await here.call(*make_ending(b"{b}told", m.COMMIT))
            await here.call(*make_ending(b"{b}released", m.RELEASE))
            await there.call(*make_ending(b"{a}asking", m.COMMIT))
        with trio.fail_after(3):
            assert await client.call("EXISTS", "{a}told", "{b}told", "{a}asking", "{b}asking") == 4
            assert await client.call("EXISTS", "{b}released", "{b}orphan", "{a}alone") == 0

    play(scenario)


@pytest.mark.parametrize("size", [1, MAX_QUICK_BYTES + 1], ids=["quick", "slow"])
@pytest.mark.parametrize(
    "last", [("GET", "a"), ("PUBLISH", "news", "text")], ids=["get", "publish"]
)
def test_a_routers_commit_passes_a_pause_that_follows_the_prepare(
    size: int, last: tuple[str, ...]
) -> None:
    """With PUBLISH, the client waits for the commits. A slow transaction has a grace period."""

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        master = scene.master
        assert isinstance(master, Node)
        paused = scene.cluster.when(
            master,
            lambda: bool(get_participant(master).prepared),
            lambda: master.command(*map(str, PAUSE)),
        )
        with trio.fail_after(MAX_READ_SECONDS):
            replies = await client.pipeline(
                [("MULTI",), ("SET", "{a}large", bytes(size)), ("INCR", "b"), last, ("EXEC",)]
            )
            assert replies[-1] in ([b"OK", 1, None], [b"OK", 1, 0])
            assert await client.call("GET", "b") == b"1"
        assert paused.is_set()

    play(scenario)


@pytest.mark.long_except("paused nodes", "paused node")
@pytest.mark.parametrize("gate", GATES)
def test_reads_go_on_beside_stopped_writes(gate: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        written: list[Reply] = []

        async def write(pipeline: Pipeline) -> None:
            written.extend(await send_together(scene, [pipeline]))

        await client.call("FUNCTION", "LOAD", LIBRARY)
        await client.call("EVAL", SCRIPT, 1, "a")  # the first shard does not get to know it
        await client.call("MSET", "a", 0, "b", 0)
        await client.call("SET", "{b}expired", 1, "PX", 100)
        await stop_writes(scene, gate)
        async with trio.open_nursery() as nursery:
            for pipeline in WRITES:
                nursery.start_soon(write, pipeline)
            for _ in range(2):
                with trio.fail_after(MAX_READ_SECONDS):
                    replies = await send_together(scene, READS)
                assert "ErrorReply" not in repr(replies)
                assert replies[0] == [b"0"]
                await trio.sleep(1.2)  # longer than `router-timeout`
            assert len(written) == (0 if gate.startswith("paused") else len(WRITES))
            await client.call("CLIENT", "UNPAUSE")
        assert not gate.startswith("paused") or "ErrorReply" not in repr(written)
        assert int(await client.call("GET", "b")) == len(WRITES) * gate.startswith("paused")

    play(scenario, router_line="router-timeout 1000")


def test_paused_writes_are_dropped_when_their_clients_leave() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await stop_writes(scene, "paused node")
        with trio.move_on_after(0.3):
            await send_together(scene, [[("SET", "b", 1)], [("MSET", "a", 1, "b", 1)]])
        await client.call("CLIENT", "UNPAUSE")
        await trio.sleep(0.3)
        assert await client.call("EXISTS", "a", "b") == 0

    play(scenario)


def test_an_outcome_is_kept_until_it_has_enough_copies() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster, other = scene.cluster, scene.cluster.second[0]
        participants = [get_participant(scene.master), get_participant(other)]
        lost = cluster.when(
            scene.master,
            lambda: bool(participants[0].outcomes),
            lambda: scene.replica.crash(power=True),
        )
        await client.call("MSET", "a", 1, "b", 1)
        await lost.wait()
        await trio.sleep(6)
        assert await client.call("MGET", "a", "b") == [b"1", b"1"]
        assert all(each.outcomes for each in participants)
        scene.replica.start()
        await cluster.wait_until(lambda: not any(each.outcomes for each in participants))

    play(scenario, "min-sync-replicas 1")


def test_the_freeze_of_a_handover_holds_a_commit() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        assert isinstance(scene.master, Node)
        pause = find_component(scene.master.engine.components, Pause)
        with scene.connect(scene.master) as link:
            await prepare(link, scene.master, b"{b}k", b"a")
            await stop_writes(scene, "paused node")
            await stop_writes(scene, "min-sync-replicas")
            pause.begin(PAUSE_WRITE, FOREVER, BY_FAILOVER)
            await link.send(*make_ending(b"{b}k", m.COMMIT))
            await trio.sleep(1.5)
            assert get_participant(scene.master).prepared
            pause.end(BY_FAILOVER)
            await link.read()
        assert not get_participant(scene.master).prepared

    play(scenario)


def test_a_direct_script_in_flight_survives_the_loss_of_the_last_required_replica() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        with scene.connect(scene.master) as writer, scene.connect(scene.master) as reader:
            await writer.call("SET", "b", 1)
            scene.replica.crash(power=True)
            await writer.send("INCR", "c")
            assert await reader.call("EVAL", SCRIPT, 1, "b") == [b"1"]

    play(scenario, "min-sync-replicas 1")
