"""The cluster tool does not give up a shard that still has its keys."""

from __future__ import annotations

from contextlib import closing, suppress
from itertools import product
from typing import Final
from unittest.mock import patch

import pytest
import trio

from sentrio.cluster.operator.admin.membership import add_node, del_node
from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.topology import Topology
from sentrio.cluster.operator.resharding import fixing
from sentrio.cluster.operator.resharding.move_options import MoveOptions
from sentrio.node.client.address import Address
from tests.simulation.safety.faults import attempt
from tests.simulation.two_shards import (
    STILL_KEYS,
    TwoShards,
    get_machine,
    is_recorded,
    run_scenario,
)
from tests.workload.deployment import NotYet

KEY_OF_SLOT_ZERO: Final = b"06S"


def open_pool(cluster: TwoShards) -> closing[NodePool]:
    platform = cluster.platform
    entry = Address(cluster.second[0].host, platform.port)
    return closing(NodePool(platform.connector, entry, cluster.credentials, 5))


async def run_fix(cluster: TwoShards, *, accepts_loss: bool) -> None:
    with open_pool(cluster) as pool:
        await fixing.fix(pool, MoveOptions(), accepts_loss, Display(yes=True))


async def cut_power_after_a_failover(cluster: TwoShards, *, is_planned: bool = True) -> None:
    """Leave the first shard without a node that claims its slots. Only the promoted node runs.

    That node loses its last change of `nodes.conf`, and so restarts as a replica.
    """
    former, promoted = cluster.first
    files, folder = promoted.open_disk()
    before = files.read_all(f"{folder}/nodes.conf")
    viewer, heir = get_machine(cluster.second[0]), get_machine(promoted).myself.name
    if is_planned:
        await cluster.order(promoted, "CLUSTER", "FAILOVER")
    else:
        former.crash(power=True)
    await cluster.wait_until(lambda: viewer.state.owners[0] is viewer.state.find(heir))
    if is_planned:
        await cluster.settle()
        former.crash(power=True)
    promoted.crash(power=True)
    files, folder = promoted.open_disk()
    descriptor = files.create(f"{folder}/nodes.conf")
    files.write_all(descriptor, before)
    files.close(descriptor)
    promoted.start()
    await cluster.wait_until(lambda: viewer.state.owners[0] is None)


@pytest.mark.parametrize("accepts_loss", [False, True])
def test_a_shard_between_masters_keeps_its_slots(accepts_loss: bool) -> None:
    async def scenario(cluster: TwoShards) -> None:
        await cut_power_after_a_failover(cluster)
        with suppress(Refused):
            await run_fix(cluster, accepts_loss=accepts_loss)
        cluster.repair()
        await cluster.verify()

    run_scenario(scenario)


def test_a_shard_that_has_stopped_between_masters_is_given_up_only_on_request() -> None:
    async def scenario(cluster: TwoShards) -> None:
        await cut_power_after_a_failover(cluster)
        with pytest.raises(Refused, match="is not lost"):
            await run_fix(cluster, accepts_loss=True)
        cluster.first[1].crash(power=False)
        with pytest.raises(Refused, match="--fix-with-unreachable-masters"):
            await run_fix(cluster, accepts_loss=False)
        await run_fix(cluster, accepts_loss=True)
        assert await cluster.write(cluster.second[0])

    run_scenario(scenario)


def test_a_shard_that_returns_before_the_operator_confirms_keeps_its_slots() -> None:
    async def scenario(cluster: TwoShards) -> None:
        async def return_meanwhile(pool: NodePool, topology: Topology) -> list[object]:
            cluster.repair()
            await cluster.settle()
            return []

        for node in cluster.first:
            node.crash(power=False)
        # This step is the last one that waits before the operator is asked.
        with patch.object(fixing, "find_in_doubt", return_meanwhile), suppress(Failed):
            await run_fix(cluster, accepts_loss=True)
        await cluster.verify()

    run_scenario(scenario)


def test_a_shard_that_has_stopped_after_an_automatic_failover_keeps_its_slots() -> None:
    async def scenario(cluster: TwoShards) -> None:
        await cut_power_after_a_failover(cluster, is_planned=False)
        cluster.first[1].crash(power=False)
        with suppress(Refused):
            await run_fix(cluster, accepts_loss=False)
        cluster.repair()
        await cluster.verify()

    run_scenario(scenario)


@pytest.mark.long_except("give it another master")
@pytest.mark.parametrize("request_", ["remove its master", "remove it", "give it another master"])
def test_the_only_running_copy_of_a_shard_is_not_emptied(request_: str) -> None:
    async def scenario(cluster: TwoShards) -> None:
        former, promoted, other = [await cluster.identify(node) for node in cluster.nodes[:3]]
        await cut_power_after_a_failover(cluster)
        survivor, display = cluster.first[1], Display(yes=True)
        with open_pool(cluster) as pool, suppress(Refused):
            if request_ == "give it another master":
                address = Address(survivor.host, cluster.platform.port)
                await add_node(pool, address, True, other, display)
            else:
                name = promoted if request_ == "remove it" else former
                await del_node(pool, name, False, MoveOptions(), display)
        assert await cluster.call(survivor, "DBSIZE") == len(STILL_KEYS)
        cluster.repair()
        await cluster.verify()

    run_scenario(scenario)


def test_a_dry_run_tells_the_operator_about_a_shard_without_a_master() -> None:
    async def scenario(cluster: TwoShards) -> None:
        name, other = [await cluster.identify(node) for node in cluster.nodes[1:3]]
        await cut_power_after_a_failover(cluster)
        survivor, display = cluster.first[1], Display(dry_run=True)
        address = Address(survivor.host, cluster.platform.port)
        with open_pool(cluster) as pool:
            with pytest.raises(Refused, match="is not lost"):
                await add_node(pool, address, True, other, display)
            with pytest.raises(Refused, match="is not lost"):
                await del_node(pool, name, False, MoveOptions(), display)
            survivor.crash(power=False)
            with pytest.raises(Refused, match="--accept-loss"):
                await del_node(pool, name, False, MoveOptions(), display)
            with patch.object(Display, "warn") as warn:
                await del_node(pool, name, False, MoveOptions(), display, accepts_loss=True)
            assert "will be lost" in warn.call_args.args[0]

    run_scenario(scenario)


@pytest.mark.long_except("add-node-False", "del-node-True")
@pytest.mark.parametrize("is_promoted", [False, True])
@pytest.mark.parametrize("command", ["add-node", "del-node"])
def test_a_replica_whose_master_fails_meanwhile_is_left(command: str, is_promoted: bool) -> None:
    async def scenario(cluster: TwoShards) -> None:
        master, replica = cluster.first
        name, other = [await cluster.identify(node) for node in cluster.nodes[1:3]]
        address, display = Address(replica.host, cluster.platform.port), Display(yes=True)
        with open_pool(cluster) as pool, suppress(Failed, Refused):
            outdated, survey = [await pool.survey()], pool.survey

            async def survey_early() -> Topology:
                return outdated.pop() if outdated else await survey()

            master.crash(power=True)
            if is_promoted:
                await cluster.wait_until(lambda: is_recorded(replica))
            with patch.object(pool, "survey", survey_early):
                if command == "add-node":
                    await add_node(pool, address, True, other, display)
                else:
                    await del_node(pool, name, False, MoveOptions(), display)
        assert await cluster.call(replica, "DBSIZE") == len(STILL_KEYS)
        cluster.repair()
        await cluster.verify()

    run_scenario(scenario)


def test_a_replaced_master_that_is_cut_off_does_not_get_a_slot_back() -> None:
    """Of two masters that claim a slot, `fix` would prefer the one with more of its keys."""

    async def scenario(cluster: TwoShards) -> None:
        former, promoted = cluster.first
        await cluster.order(former, "SET", KEY_OF_SLOT_ZERO, 1)
        cluster.cut_off(former)
        await cluster.wait_until(lambda: is_recorded(promoted))
        await cluster.order(promoted, "DEL", KEY_OF_SLOT_ZERO)
        with suppress(Failed, Refused):
            await run_fix(cluster, accepts_loss=False)
        assert await cluster.call(promoted, "GET", KEY_OF_SLOT_ZERO) is None
        cluster.repair()
        await cluster.verify()

    run_scenario(scenario)


@pytest.mark.long_except("CLUSTER FORGET-down", "del-node-down")
@pytest.mark.parametrize("master_state", ["down", "without its log"])
@pytest.mark.parametrize("tool", ["del-node", "CLUSTER FORGET"])
def test_a_stopped_replica_is_not_forgotten_while_no_master_serves_its_keys(
    tool: str, master_state: str
) -> None:
    async def scenario(cluster: TwoShards) -> None:
        master, replica = cluster.first
        name = await cluster.identify(replica)
        await trio.sleep(2)  # until both logs are on disk
        for node in cluster.first:
            node.crash(power=False)
        if master_state == "without its log":
            master.disk.names = {k: v for k, v in master.disk.names.items() if ".aof" not in k}
            master.start()
        await trio.sleep(10)
        if tool == "del-node":
            with open_pool(cluster) as pool, pytest.raises(Refused, match="--accept-loss"):
                await del_node(pool, name, False, MoveOptions(), Display(yes=True))
        else:
            with pytest.raises(NotYet, match="may have the only copy"):
                await cluster.call(cluster.second[0], "CLUSTER", "FORGET", name)
        with open_pool(cluster) as pool:
            await del_node(pool, name, False, MoveOptions(), Display(yes=True), accepts_loss=True)
            assert name not in (await pool.survey()).absent

    run_scenario(scenario)


def test_a_replica_that_stops_with_its_master_before_the_operator_confirms_is_left() -> None:
    async def scenario(cluster: TwoShards) -> None:
        name = await cluster.identify(cluster.first[1])

        def confirm(display: Display, question: str) -> None:
            for node in cluster.first:
                node.crash(power=False)

        refusal = pytest.raises(Refused, match="--accept-loss")
        with open_pool(cluster) as pool, patch.object(Display, "confirm", confirm), refusal:
            await del_node(pool, name, False, MoveOptions(), Display())
        cluster.repair()
        await cluster.verify()

    run_scenario(scenario)


@pytest.mark.long_except("between masters-ADDSLOTS", "between masters-SETSLOT", "down-ADDSLOTS")
@pytest.mark.parametrize(
    ("shard", "command"),
    [*product(["between masters", "down"], ["ADDSLOTS", "SETSLOT"]), ("just gone", "ADDSLOTS")],
)
def test_another_tool_cannot_take_the_slots_of_a_shard_that_has_its_keys(
    shard: str, command: str
) -> None:
    """These are the requests with which `redis-cli --cluster fix` covers a slot."""

    async def scenario(cluster: TwoShards) -> None:
        taker = cluster.second[0]
        name = await cluster.identify(taker)
        await cluster.order(cluster.first[0], "SET", KEY_OF_SLOT_ZERO, 1)
        if shard == "between masters":
            await cut_power_after_a_failover(cluster)
        else:
            for node in cluster.first:
                node.crash(power=False)
            await trio.sleep(10 if shard == "down" else 0)
        if command == "ADDSLOTS":
            requests = [("CLUSTER", "DELSLOTS", 0), ("CLUSTER", "ADDSLOTS", 0)]
            await attempt(taker, ("MULTI",), *requests, ("EXEC",), seconds=5)
        else:
            await attempt(taker, ("CLUSTER", "SETSLOT", 0, "NODE", name), seconds=5)
        await trio.sleep(3)
        cluster.repair()
        await cluster.verify()
        master = await cluster.find_master(cluster.first)
        assert await cluster.call(master, "GET", KEY_OF_SLOT_ZERO) == b"1"

    run_scenario(scenario)


def test_the_acceptance_of_a_loss_holds_for_one_connection() -> None:
    async def scenario(cluster: TwoShards) -> None:
        taker = cluster.second[0]
        taking = [("CLUSTER", "DELSLOTS", 0), ("CLUSTER", "ADDSLOTS", 0)]
        for node in cluster.first:
            node.crash(power=False)
        await trio.sleep(10)
        await cluster.call(taker, "CLUSTER", "ACCEPT-LOSS")
        with pytest.raises(NotYet, match="sentrio cluster fix"):
            await cluster.ask(taker, *taking)
        await cluster.ask(taker, ("CLUSTER", "ACCEPT-LOSS"), *taking)
        with open_pool(cluster) as pool:
            assert (await pool.survey()).owner(0) == await cluster.identify(taker)

    run_scenario(scenario)
