"""Remedies work while transactions wait for a lost shard, and `fix` gives each one outcome."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from typing import Any, Final
from unittest.mock import AsyncMock, patch

import pytest
import trio

from sentrio.cluster.member.slot_moves import dialer
from sentrio.cluster.operator.admin.membership import add_node, del_node, fail_over
from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.resharding import fixing
from sentrio.cluster.operator.resharding.fixing import fix
from sentrio.cluster.operator.resharding.move_options import MoveOptions
from sentrio.cluster.operator.resharding.resolution import resolve_in_doubt
from sentrio.cluster.transactions.protocol import messages
from sentrio.cluster.transactions.protocol.locks import key_lock
from sentrio.cluster.transactions.shard.component import SILENCE_WARNING_MS
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.protocol.slots import key_slot
from tests.plugins.suites import long
from tests.simulation.everything import Node
from tests.simulation.routed import Scene, play, send_together
from tests.simulation.two_shards import get_machine, get_participant, wipe_sentinel
from tests.workload.deployment import NotYet
from tests.workload.platform import Process
from tests.workload.resharding import move_slot, recover_quorum

TXID: Final = b"t1"


class Outage:
    """The shards of the keys `b` and `a` survive. Each further key is on a node that gets lost."""

    def __init__(self, scene: Scene, pool: NodePool) -> None:
        self.scene, self.cluster, self.pool = scene, scene.cluster, pool
        self.masters = {"b": self.cluster.first[0], "a": self.cluster.second[0]}
        self.lost: list[Process] = []

    def start_node(self, name: str) -> Process:
        node = self.cluster.create(name, "node", self.cluster.node_directives)
        node.start()
        return node

    async def add_shard(self, key: str) -> None:
        node = self.masters[key] = self.start_node(key)
        await self.cluster.meet(node, self.masters["b"])
        self.lost.append(node)
        self.cluster.nodes.append(node)
        await move_slot(self.cluster, key_slot(key.encode()), [node], key_by_key=False)
        await self.cluster.settle()

    async def lose(self, prepared: str = "abc") -> None:
        """Prepare an INCR of each of these keys, as a router would, and then lose the shards."""
        for key in prepared:
            slots = [key_slot(each.encode()) for each in dict.fromkeys([key, *self.masters])]
            locks = {key_lock(key.encode()): True}
            request = messages.make_request(TXID, messages.TRY, locks, b"PREPARE", slots, True)
            token = get_participant(self.masters[key]).token
            messages.add_step(request, messages.TOKEN, [b"%d" % token])
            messages.add_step(request, messages.DURABLE, [])
            messages.add_step(request, messages.CONTEXT, [b"0", b"2"])
            messages.add_step(request, messages.WRITE, [b"INCR", key.encode()])
            address = Address(self.masters[key].host, self.cluster.platform.port)
            assert (await self.pool.call(address, *request))[0] == b"DONE"
        for node in self.lost:
            node.crash(power=False)

    async def end(self, key: str, ending: bytes) -> None:
        slots = [key_slot(key.encode())]
        request = messages.make_request(TXID, messages.MORE, {}, ending, slots, True)
        await self.cluster.call(self.masters[key], *request)

    async def await_doubt(self, node: Process) -> None:
        async def check() -> None:
            if b"in_doubt_transactions:1" not in await self.cluster.call(node, "CLUSTER", "INFO"):
                raise NotYet(f"{node.name} has no transaction in doubt")

        await self.cluster.insist(check)

    async def fix(self, accepts_loss: bool = True) -> list[dict[str, Any]]:
        document, is_fixed = await fix(self.pool, MoveOptions(), accepts_loss, Display(yes=True))
        assert is_fixed
        return list(document["transactions"])

    async def expect(self, value: Reply) -> None:
        """Check both surviving keys, and that nothing is left of the transaction."""
        cluster, router = self.cluster, self.scene.router
        assert await cluster.order(router, "MGET", "a", "b", "c") == [value, value, None]
        await cluster.order(router, "DBSIZE")
        nodes = [node for node in cluster.nodes if node.is_running]
        await cluster.insist(lambda: cluster.check_no_transactions(nodes, "prepared", "decisions"))


def run(scenario: Callable[[Outage], Awaitable[None]], *lines: str) -> None:
    async def prepare(scene: Scene, _client: AsyncConnection) -> None:
        platform = scene.simulation
        entry = Address(scene.replica.host, platform.port)
        with closing(NodePool(platform.connector, entry, scene.cluster.credentials, 5)) as pool:
            outage = Outage(scene, pool)
            await outage.add_shard("c")
            await scenario(outage)

    play(prepare, "cluster-require-full-coverage no", *lines)


def test_fix_commits_what_may_have_been_acknowledged_once_the_loss_is_accepted() -> None:
    async def scenario(outage: Outage) -> None:
        cluster, master = outage.cluster, outage.masters["b"]
        await outage.add_shard("d")
        await outage.lose("abcd")
        await outage.await_doubt(master)
        await cluster.call(master, "SAVE")
        assert (await cluster.route(master, "SCAN", 0)).code == "TRYAGAIN"
        with pytest.raises(Refused, match="--fix-with-unreachable-masters"):
            await outage.fix(accepts_loss=False)
        assert get_participant(master).prepared
        (report,) = await outage.fix()
        assert (report["outcome"], report["writes"]) == ("committed", ["INCR b", "INCR a"])
        await outage.expect(b"1")
        cluster.repair()
        await outage.expect(b"1")

    run(scenario)


@pytest.mark.parametrize("value", [None, long(b"1")], ids=["never prepared", "committed"])
def test_fix_follows_a_survivor_that_knows_the_outcome(value: Reply) -> None:
    async def scenario(outage: Outage) -> None:
        one, other = outage.masters["b"].host, outage.masters["a"].host
        outage.cluster.platform.isolate(one, [other], from_clients=False)
        await outage.lose("abc" if value else "bc")
        if value:
            await outage.end("a", messages.COMMIT)
        (report,) = await outage.fix()
        assert report["outcome"] == ("committed" if value else "aborted")
        outage.cluster.platform.heal()
        await outage.expect(value)

    run(scenario)


@pytest.mark.parametrize("ending", [messages.RELEASE, long(messages.COMMIT)])
def test_a_survivor_learns_a_late_outcome_from_another(ending: bytes) -> None:
    async def scenario(outage: Outage) -> None:
        await outage.lose()
        await outage.await_doubt(outage.masters["b"])
        await outage.end("a", ending)
        value = await outage.cluster.order(outage.masters["b"], "GET", "b")
        assert value == (b"1" if ending == messages.COMMIT else None)

    run(scenario)


@pytest.mark.long
@pytest.mark.parametrize("fault", ["interrupt", "a", "b"])
@pytest.mark.parametrize("committed", ["a", "b"])
def test_fix_is_repeated_after_a_fault(fault: str, committed: str) -> None:
    async def scenario(outage: Outage) -> None:
        cluster, master = outage.cluster, outage.masters[committed]
        await outage.lose()
        with trio.CancelScope() as scope, suppress(Failed, Unreachable):
            happened = cluster.when(
                master,
                lambda: not get_participant(master).prepared,
                lambda: (
                    scope.cancel()
                    if fault == "interrupt"
                    else outage.masters[fault].crash(power=True)
                ),
            )
            await outage.fix()
        assert happened.is_set()

        async def repeat() -> None:
            try:
                await outage.fix()
            except Refused as refusal:
                raise NotYet(str(refusal)) from None

        await cluster.insist(repeat)
        await outage.expect(b"1")

    run(scenario)


@pytest.mark.long
def test_a_router_that_outlives_the_shard_does_not_repeat_the_transaction() -> None:
    async def scenario(outage: Outage) -> None:
        async def increment() -> None:
            requests = [("MULTI",), *[("INCR", key) for key in "abc"], ("EXEC",)]
            *_, reply = await client.pipeline(requests)
            assert isinstance(reply, ErrorReply)
            assert reply.code == "UNCONFIRMED"

        with outage.scene.connect() as client:
            await outage.cluster.order(outage.scene.router, "MSET", "a", 0, "b", 0, "c", 0)
            await client.pipeline([("MULTI",), ("MGET", *"abc"), ("EXEC",)])
            outage.lost[0].crash(power=True)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(increment)
                await outage.await_doubt(outage.masters["b"])
                await outage.fix()
        await outage.expect(b"1")

    run(scenario)


async def promote(outage: Outage, how: str = "") -> None:
    replica = await outage.cluster.identify(outage.scene.replica)
    await fail_over(outage.pool, replica, how, 10, Display(yes=True))
    await outage.await_doubt(outage.scene.replica)


async def take_over(outage: Outage) -> None:
    await promote(outage, "TAKEOVER")


async def rewrite_and_restart(outage: Outage) -> None:
    cluster = outage.cluster
    for node in cluster.first:
        await cluster.call(node, "BGREWRITEAOF")
    await cluster.insist(lambda: cluster.find_master(cluster.first))
    for node in cluster.first:
        node.crash(power=True)
        node.start()
    await cluster.order(outage.scene.router, "SET", "{b}other", 1)


async def replace_both_nodes(outage: Outage) -> None:
    cluster = outage.cluster
    master, replica = [await cluster.identify(each) for each in cluster.first]
    node = outage.start_node("new")
    name = await cluster.identify(node)
    address = Address(node.host, cluster.platform.port)
    await add_node(outage.pool, address, True, master, Display(yes=True))
    await outage.pool.wait_for(lambda now: now.is_caught_up(name), "No full resync")
    await del_node(outage.pool, replica, False, MoveOptions(), Display(yes=True))
    outage.scene.replica.crash(power=False)
    await fail_over(outage.pool, name, "", 10, Display(yes=True))
    await outage.await_doubt(node)


def test_fix_ends_no_transaction_if_a_replica_returns_before_the_operator_confirms() -> None:
    async def scenario(outage: Outage) -> None:
        cluster, master, replica = outage.cluster, outage.masters["c"], outage.start_node("c2")
        await cluster.meet(replica, master)
        cluster.nodes.append(replica)
        outage.lost.append(replica)
        await cluster.order(replica, "CLUSTER", "REPLICATE", await cluster.identify(master))
        await cluster.settle()
        await cluster.order(master, "SET", "{c}other", 1)
        await outage.lose("ab")
        await outage.await_doubt(outage.masters["b"])

        async def resolve_late(*arguments: Any) -> list[dict[str, Any]]:
            replica.start()
            await cluster.order(replica, "DBSIZE")
            return await resolve_in_doubt(*arguments)

        with patch.object(fixing, "resolve_in_doubt", resolve_late), suppress(Refused):
            await outage.fix()
        cluster.repair()
        await outage.expect(None)

    run(scenario)


async def move_the_locked_slot(outage: Outage) -> None:
    cluster, slot = outage.cluster, key_slot(b"b")
    target = await cluster.identify(outage.masters["a"])
    request = ("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target)
    await cluster.call(outage.masters["b"], *request)


async def forget_the_shard(outage: Outage) -> None:
    (name,) = (await outage.pool.survey()).absent
    await outage.cluster.call(outage.masters["b"], "CLUSTER", "FORGET", name)
    await outage.pool.wait_for(lambda now: not now.absent, "The node was not forgotten")
    with pytest.raises(Refused, match="Transactions wait"):
        await outage.fix(accepts_loss=False)


async def recover_the_sentinel(outage: Outage) -> None:
    wipe_sentinel(outage.cluster)
    assert "cluster fix" in await recover_quorum(outage.cluster, accepts_loss=True)


async def accept_the_loss_of_a_master(outage: Outage) -> None:
    for node in outage.cluster.first:
        node.crash(power=True)
    outage.scene.replica.start()
    await outage.cluster.order(outage.scene.replica, "FAILOVER", "ACCEPT-LOSS")
    await outage.await_doubt(outage.scene.replica)


async def require_full_coverage(outage: Outage) -> None:
    for node in (*outage.cluster.first, *outage.cluster.second):
        await outage.cluster.call(node, "CONFIG", "SET", "cluster-require-full-coverage", "yes")
    await outage.cluster.wait_until(lambda: not get_machine(outage.masters["b"]).state.up)


@pytest.mark.long
@pytest.mark.parametrize(
    "act",
    [
        *(promote, take_over, rewrite_and_restart, replace_both_nodes, move_the_locked_slot),
        *(forget_the_shard, require_full_coverage),
        *(recover_the_sentinel, accept_the_loss_of_a_master),
    ],
)
def test_an_operator_acts_before_the_fix(act: Callable[[Outage], Awaitable[None]]) -> None:
    async def scenario(outage: Outage) -> None:
        await outage.lose()
        await outage.await_doubt(outage.masters["b"])
        await act(outage)
        with trio.fail_after(30):
            (report,) = await outage.fix()
        assert report["outcome"] == "committed"
        await outage.expect(b"1")

    run(scenario)


@pytest.mark.long
@pytest.mark.parametrize("stop", ["CLIENT PAUSE 600000 WRITE", "CONFIG SET min-sync-replicas 2"])
def test_fix_unlocks_the_keys_of_a_survivor_that_refuses_writes(stop: str) -> None:
    async def scenario(outage: Outage) -> None:
        await outage.lose()
        await outage.cluster.call(outage.masters["b"], *stop.split())
        await fix(outage.pool, MoveOptions(), True, Display(yes=True))
        assert await outage.cluster.order(outage.scene.router, "MGET", *"abc") == [b"1", b"1", None]

    run(scenario)


@pytest.mark.parametrize(
    "requests",
    [
        "MSET $1 1 $2 1",
        long("MULTI; SET $1 1; SET $2 1; EXEC"),
        long("SET $1 1; SET $2 1; SET $1 1"),
        long("EVAL redis.call('MSET',KEYS[1],1,KEYS[2],1) 2 $1 $2"),
    ],
)
def test_a_dead_shard_locks_no_keys_of_unrelated_clients(requests: str) -> None:
    lines = [
        requests.replace("$1", f"{{b}}{at}").replace("$2", f"{{{tag}}}{at}")
        for at, tag in enumerate("ac" * 6)
    ]
    pipelines = [[request.split() for request in line.split(";")] for line in lines]

    async def scenario(outage: Outage) -> None:
        cluster, scene = outage.cluster, outage.scene
        await send_together(scene, pipelines)
        await cluster.order(scene.router, "FLUSHALL")
        outage.masters["c"].crash(power=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(send_together, scene, pipelines)
            await trio.sleep(1)
            for at in range(0, len(pipelines), 2):
                assert await cluster.call(scene.master, "GET", f"{{b}}{at}") == b"1"
            assert get_participant(scene.master).parts, "no transaction waits for the dead shard"
            nursery.cancel_scope.cancel()

    run(scenario)


def test_a_lost_connection_is_reported_without_advice_on_slot_moves(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    async def scenario(outage: Outage) -> None:
        monkeypatch.setattr(dialer, "_exchange", AsyncMock(side_effect=trio.BrokenResourceError))
        await outage.lose()
        await outage.await_doubt(outage.masters["b"])
        await trio.sleep(SILENCE_WARNING_MS / 1000)

    run(scenario)
    assert "ended: Connection lost to the other shard. Their slots" in capsys.readouterr().out


def test_a_part_stays_prepared_while_its_node_lacks_a_command(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    async def scenario(outage: Outage) -> None:
        cluster, master = outage.cluster, outage.masters["b"]
        await outage.lose()
        await outage.await_doubt(master)
        await cluster.call(master, "SAVE")  # as after a restart, the commit must repeat the write
        assert isinstance(master, Node)
        with monkeypatch.context() as patch:
            for name in (b"incr", b"INCR"):
                patch.delitem(master.engine.table.lookup, name)
            await outage.end("a", messages.COMMIT)
            await outage.end("b", messages.COMMIT)
            assert (await cluster.route(master, "GET", "b")).code == "TRYAGAIN"
        assert await cluster.order(master, "GET", "b") == b"1"

    run(scenario)
    assert capsys.readouterr().out.count("needs the unknown command INCR") == 1
