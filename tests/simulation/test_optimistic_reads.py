"""Reads across shards take one round and no locks, and notice every change that could tear them."""

from __future__ import annotations

from typing import Final

import pytest
import trio

from sentrio.cluster.transactions.protocol.locks import key_lock
from sentrio.cluster.transactions.protocol.messages import COMMIT, KEEP, MORE, TRY, make_request
from sentrio.cluster.transactions.protocol.optimistic import SKIPS_PER_FAILURE
from sentrio.node.client.codec import Reply, Request
from sentrio.node.client.connection import AsyncConnection
from tests.simulation.everything import Node
from tests.simulation.routed import Pipeline, Scene, play
from tests.simulation.two_shards import get_participant
from tests.workload.platform import Process

MGET: Final = ("MGET", "a", "b")


def count_rounds(scene: Scene) -> tuple[int, int]:
    """Return the first shard's requests without and with locks since the last call."""
    assert isinstance(scene.master, Node)
    commands = scene.master.engine.table.commands[b"cluster"].subcommands
    assert commands is not None
    counts = commands[b"transaction_read"].calls, commands[b"transaction_ro"].calls
    for command in commands.values():
        command.reset_stats()
    return counts


class Validator:
    """Asks a master about the key "b", as a router would."""

    def __init__(self, scene: Scene) -> None:
        self.node: Process = scene.master
        self._cluster = scene.cluster
        self._position: list[Reply] = [-1, 0]

    async def ask(self, ahead_ms: int = 0, mode: str = "VALIDATE") -> Reply:
        """Return the status since the last call, for a router whose clock is ahead."""
        assert isinstance(self.node, Node)
        time = int(self.node.clock.wall() * 1000) + ahead_ms
        steps = ("AS", 2, 0, 2, "READ", 2, "EXISTS", "b")
        request = ("CLUSTER", "TRANSACTION_READ", mode, *self._position, time, *steps)
        status, *self._position = (await self._cluster.call(self.node, *request))[:3]
        return status


def test_reads_take_one_round_and_two_after_a_write(monkeypatch: pytest.MonkeyPatch) -> None:
    # A pipeline that arrives in chunks is forwarded request by request.
    monkeypatch.setattr("tests.simulation.network.MAX_CHUNKS", 1)
    reads: list[tuple[Pipeline, Reply]] = [
        ([MGET], [b"1", b"2"]),
        ([("EXISTS", "a", "b", "c")], 2),
        ([("GET", "a"), ("HGETALL", "{b}cart"), ("HGET", "{a}user", "name")], None),
        ([("MULTI",), ("GET", "b"), MGET, ("EXEC",)], [b"2", [b"1", b"2"]]),
    ]

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call(*MGET)
        assert count_rounds(scene) == (2, 0)
        await client.call("MSET", "a", 1, "b", 2)
        # A read that overtakes the COMMIT, on its own connection, needs locks.
        participants = [get_participant(node) for node in scene.cluster.nodes]
        await scene.cluster.wait_until(lambda: not any(each.parts for each in participants))
        count_rounds(scene)
        assert await client.call(*MGET) == [b"1", b"2"]
        assert count_rounds(scene) == (2, 0)
        await trio.sleep(3)
        for pipeline, reply in reads:
            await client.call("MSET", "d", 1, "f", 1)
            assert (await client.pipeline(pipeline))[-1] == reply
            assert count_rounds(scene) == (1, 0), pipeline
        for key, rounds in (("a", 2), ("b", 1)):
            await client.call("SET", key, key)
            assert key.encode() in await client.call(*MGET)
            assert count_rounds(scene) == (rounds, 0)

    play(scenario)


def test_every_kind_of_change_is_stamped() -> None:
    changes: list[Request] = [
        ("XADD", "b", "*", "field", 1),
        ("XGROUP", "CREATE", "b", "group", 0),
        ("PEXPIRE", "b", 100_000),
        ("DEBUG", "RELOAD"),
        ("DEL", "b"),
        ("FLUSHALL",),
        ("SET", "b", 1, "PX", 500),
    ]

    async def scenario(scene: Scene, _client: AsyncConnection) -> None:
        validator = Validator(scene)
        assert await validator.ask() == b"STALE"
        for change in changes:
            await scene.cluster.call(scene.master, *change)
            assert [await validator.ask(), await validator.ask()] == [b"STALE", b"DONE"], change
        await trio.sleep(0.6)
        assert await scene.cluster.call(scene.master, "GET", "b") is None
        assert await validator.ask() == b"STALE"
        with scene.connect(scene.master) as rival:
            request = make_request(b"id", TRY, {key_lock(b"b"): True}, KEEP, [], False)
            await rival.call(*request, "AS", 2, 0, 2, "WRITE", 3, "SET", "b", 2)
            assert await validator.ask() == b"UNAVAILABLE"
            await rival.call(*make_request(b"id", MORE, {}, COMMIT, [], True))
        assert await validator.ask() == b"STALE"

    play(scenario)


def test_a_deadline_between_the_two_clocks_needs_locks() -> None:
    writes: list[Request] = [
        ("SET", "b", 1, "PX", 150),
        ("HSETEX", "b", "PX", 150, "FIELDS", 1, "field", 1),
    ]

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        validator = Validator(scene)
        await scene.cluster.call(scene.master, "DEBUG", "SET-ACTIVE-EXPIRE", 0)
        for write in writes:
            await client.call(*write)
            assert await validator.ask(0, "READ") == b"STALE"
            assert await validator.ask(200, "READ") == b"UNAVAILABLE"
            await trio.sleep(0.15)
            assert await validator.ask(-200) == b"UNAVAILABLE"
            assert await client.call("HGET", "b", "field") is None  # this deletes the key
            assert await validator.ask(-200, "READ") == b"UNAVAILABLE"
        assert await validator.ask(1000, "READ") == b"UNAVAILABLE"

    play(scenario)


def test_a_position_is_void_after_a_slot_move_and_a_failover() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        cluster, validator = scene.cluster, Validator(scene)
        await client.call("FLUSHALL")  # so that no moving key stamps the slot
        for shard, status in ((cluster.second, b"UNAVAILABLE"), (cluster.first, b"STALE")):
            await cluster.move(shard, key_by_key=False)
            await cluster.settle()
            assert await validator.ask() == status
        await client.call("MSET", "a", 1, "b", 2)
        scene.lose_replies()
        assert await scene.send_and_kill(client, [MGET]) == [[b"1", b"2"]]
        validator.node = scene.replica
        assert await validator.ask() == b"STALE"

    play(scenario)


def test_a_read_does_not_show_a_write_that_a_failover_loses() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        assert isinstance(scene.master, Node)
        table = scene.master.engine.keyspace.databases[0].table
        await client.call(*MGET)
        scene.lose_writes()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(scene.cluster.route, scene.master, "SET", "b", "lost")
            await scene.cluster.wait_until(lambda: b"b" in table)
            assert await scene.send_and_kill(client, [MGET]) == [[None, None]]
            nursery.cancel_scope.cancel()

    play(scenario)


def test_hot_keys_are_read_atomically_in_about_two_rounds_and_counted_once() -> None:
    reads = 4 * (1 + SKIPS_PER_FAILURE)

    async def write(scene: Scene, tag: str) -> None:
        with scene.connect() as writer:
            while True:
                await writer.call("INCR", f"{{a}}{tag}")
                await writer.call("INCR", f"{{b}}{tag}")

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        assert isinstance(scene.master, Node)
        await client.call("MSET", "{a}x", 0, "{b}x", 0)
        await scene.cluster.call(scene.master, "CONFIG", "RESETSTAT")
        async with trio.open_nursery() as nursery:
            for tag in "uvwxyz":
                nursery.start_soon(write, scene, tag)
            for _ in range(reads):
                first, second = await client.call("MGET", "{a}x", "{b}x")
                assert int(first) - int(second) in (0, 1)
            nursery.cancel_scope.cancel()
        optimistic, locking = count_rounds(scene)
        assert locking > 0
        assert optimistic + locking <= 2.4 * reads
        assert scene.master.engine.keyspace.statistics.hits == reads

    play(scenario)


def test_a_denied_read_is_logged_once() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("ACL", "SETUSER", "ada", "on", ">secret", "+@all", "~a")
        await client.call("AUTH", "ada", "secret")
        (error,) = await client.pipeline([MGET])
        assert error.text.startswith("NOPERM")
        (entry,) = await scene.cluster.call(scene.router, "ACL", "LOG")
        assert entry[:2] == [b"count", 1]

    play(scenario)
