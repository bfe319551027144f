"""The sentinels' catalog decides on a cluster's nodes, their health and their slots.

`sentrio/catalog/` describes the protocol. All scenarios run whole servers in virtual time.
"""

from __future__ import annotations

from contextlib import closing
from functools import partial

import pytest
import trio

from sentrio.catalog.messages import CatalogRequest, CatalogResponse, NodeReport
from sentrio.catalog.topology import TopologyDraft, format_node
from sentrio.cluster.managed import catalog_changes
from sentrio.cluster.managed.protocol.client import IDLE_POLL_MS
from sentrio.cluster.protocol.message import PONG
from sentrio.cluster.protocol.state import ClusterNode
from sentrio.node.client.address import Address
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.login import Credentials
from sentrio.node.client.topology import parse_view
from sentrio.node.consensus.codec import encode
from sentrio.node.consensus.votes import Vote
from sentrio.node.protocol.peer_version import GREETING
from sentrio.node.protocol.slots import SLOTS
from tests.simulation.everything import Simulation
from tests.simulation.routed import Scene
from tests.simulation.safety.faults import HeldTraffic, separate
from tests.simulation.sparse_bus import OTHER_KEY, SPARSE, await_catalog, drop_links
from tests.simulation.two_shards import (
    SLOT,
    STILL_KEYS,
    TwoShards,
    get_machine,
    is_recorded,
    run_scenario,
    wipe_sentinel,
)
from tests.workload.deployment import NotYet
from tests.workload.platform import Process
from tests.workload.resharding import recover_quorum


def find(viewer: Process, node: Process) -> ClusterNode | None:
    return get_machine(viewer).state.find(get_machine(node).myself.name)


def test_a_master_that_is_cut_off_from_the_other_shards_keeps_serving() -> None:
    async def scenario(cluster: TwoShards) -> None:
        master = cluster.first[0]
        await await_catalog(cluster)
        cluster.platform.isolate(master.host, [n.host for n in cluster.second], from_clients=False)
        for node in (master, cluster.second[0]):
            await cluster.call(node, "PUBLISH", "news", "so that the links are in use")
        await trio.sleep(6)
        assert await cluster.write(master)
        await cluster.call(cluster.second[0], "SET", OTHER_KEY, 1)
        assert not any(n.failed for each in cluster.nodes for n in get_machine(each).state.others())

    run_scenario(scenario, "cluster-node-timeout 1000")


@pytest.mark.parametrize("line", ["", SPARSE])
def test_all_nodes_learn_of_a_failover_a_failure_and_a_recovery(line: str) -> None:
    async def scenario(cluster: TwoShards) -> None:
        (master, replica), viewer = cluster.first, cluster.second[1]
        await await_catalog(cluster)
        await drop_links(cluster)
        seen = find(viewer, master)
        assert seen is not None
        master.crash(power=False)
        with trio.fail_after(1):
            await cluster.wait_until(lambda: not seen.slot_count and is_recorded(replica))
        assert get_machine(viewer).state.owners[SLOT] is find(viewer, replica)
        with trio.fail_after(5):
            await cluster.wait_until(lambda: seen.failed)
        master.start()
        with trio.fail_after(5):
            await cluster.wait_until(lambda: not seen.failed and seen.is_replica)
        await cluster.verify()

    run_scenario(scenario, line)


def test_without_sentinels_the_shards_serve_and_changes_are_refused() -> None:
    async def scenario(cluster: TwoShards) -> None:
        master, other = cluster.first[0], await cluster.identify(cluster.second[0])
        await await_catalog(cluster)
        cluster.sentinel.crash(power=False)
        await trio.sleep(3)
        for words in (
            ("FORGET", other),
            ("DELSLOTS", SLOT),
            ("SETSLOT", SLOT, "MIGRATING", other),
            ("MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", other),
        ):
            reply = await cluster.route(master, "CLUSTER", *words)
            assert isinstance(reply, ErrorReply)
            assert reply.text.startswith("TRYAGAIN The cluster cannot be changed")
            assert await cluster.write(master)

    run_scenario(scenario)


def test_a_slot_changes_its_owner_everywhere_by_one_command_each() -> None:
    async def scenario(cluster: TwoShards) -> None:
        await await_catalog(cluster)

        def is_owner(node: Process | None) -> bool:
            return all(
                get_machine(each).state.owners[1] is (node and find(each, node))
                for each in cluster.nodes
            )

        await cluster.call(cluster.first[0], "CLUSTER", "DELSLOTS", 1)
        await cluster.wait_until(partial(is_owner, None))
        await cluster.call(cluster.second[0], "CLUSTER", "ADDSLOTS", 1)
        cluster.second[0].crash(power=False)
        await cluster.wait_until(partial(is_recorded, cluster.second[1]))
        cluster.repair()
        await cluster.settle()
        assert is_owner(cluster.second[1])

    run_scenario(scenario)


def test_a_forgotten_node_stays_out_until_it_is_met_again() -> None:
    async def scenario(cluster: TwoShards) -> None:
        removed, viewer = cluster.second[1], cluster.first[1]
        await await_catalog(cluster)
        name = await cluster.identify(removed)
        viewer.crash(power=False)
        await cluster.call(cluster.first[0], "CLUSTER", "FORGET", name)
        viewer.start()
        await trio.sleep(IDLE_POLL_MS / 1000 + 2)
        assert [node for node in cluster.nodes if find(node, removed)] == [removed]
        await cluster.meet(cluster.first[0], removed)
        await await_catalog(cluster)
        await cluster.verify()

    run_scenario(scenario, "cluster-blacklist-ttl 1")


def test_a_replica_forgets_its_removed_master_once_it_has_another() -> None:
    async def scenario(cluster: TwoShards) -> None:
        removed, replica = cluster.second
        await await_catalog(cluster)
        name, machine = await cluster.identify(removed), get_machine(replica)
        removed.crash(power=False)
        await cluster.call(cluster.first[0], "CLUSTER", "FORGET", name)
        await cluster.wait_until(lambda: name in machine.catalog.view.topology.removed)
        assert name in machine.state.nodes
        await cluster.call(
            replica, "CLUSTER", "REPLICATE", await cluster.identify(cluster.first[0])
        )
        await cluster.wait_until(lambda: name not in machine.state.nodes)

    run_scenario(scenario, split=SLOTS)


@pytest.mark.long
def test_an_old_request_to_join_does_not_bring_a_forgotten_node_back() -> None:
    """For a few seconds, the sentinels pass on the report with which a node has joined."""

    async def scenario(cluster: TwoShards) -> None:
        removed, proposer = cluster.second[1], cluster.first[1]
        await await_catalog(cluster)
        name = await cluster.identify(removed)
        catalog = get_machine(proposer).catalog
        entry = format_node(catalog.view.topology.nodes[name])
        removed.crash(power=False)
        await cluster.call(cluster.first[0], "CLUSTER", "FORGET", name)
        await cluster.wait_until(lambda: name in catalog.view.topology.removed)
        follower, now = catalog.follower, get_machine(proposer).now
        assert follower is not None
        report = NodeReport(name, entry, "", 0, 0, True)
        vote = Vote(follower.catalog.describe(catalog.epoch))
        response = CatalogResponse(follower.id, follower.catalog.voters[0], vote, reports=(report,))
        follower.receive(follower.sentinels[0], response, now)
        assert follower.list_reports(now) == [report]
        draft = TopologyDraft(catalog.view.topology)
        catalog.planner.add_reports(draft, follower)
        assert draft.list_changes() == {}

    run_scenario(scenario)


# Creation and recovery.


@pytest.mark.parametrize("kind", ["plain", "managed"])
def test_a_node_of_another_cluster_is_never_admitted(kind: str) -> None:
    async def scenario(cluster: TwoShards) -> None:
        member = cluster.first[0]
        sentinels = f"sync-sentinels {cluster.sentinel.host}:{cluster.platform.port}"
        lines = ["cluster-enabled yes", "cluster-node-timeout 1000"]
        other = cluster.create("x", "node", [*lines, sentinels if kind == "managed" else ""])
        other.start()
        await cluster.assign_slots({other: (0, SLOTS - 1)})
        await cluster.meet(member, other)
        await cluster.meet(other, member)
        await trio.sleep(3)
        for node, count in ((member, len(cluster.nodes)), (other, 1)):
            assert len(parse_view(await cluster.call(node, "CLUSTER", "NODES")).members()) == count
        await cluster.verify()

    run_scenario(scenario)


def test_a_catalog_that_has_its_majority_is_not_rewritten() -> None:
    async def scenario(cluster: TwoShards) -> None:
        await await_catalog(cluster)
        myself = get_machine(cluster.second[0]).myself
        words = ("CLUSTER", "BOOTSTRAP", myself.name, myself.shard, f"0-{SLOTS - 1}")
        with pytest.raises(NotYet, match="already has a catalog"):
            await cluster.call(cluster.second[0], *words)
        await cluster.verify()

    run_scenario(scenario)


def test_bootstrap_names_the_missing_sentinels_even_if_its_wait_times_out(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """On a node that stalls, the client's wait can end before the attempt to write the catalog."""

    async def scenario(cluster: TwoShards) -> None:
        await await_catalog(cluster)
        monkeypatch.setattr(catalog_changes, "CONFIRMATION_TIMEOUT_MS", 100)
        node = cluster.second[0]
        myself = get_machine(node).myself
        separate([node], [cluster.sentinel])
        words = ("CLUSTER", "BOOTSTRAP", myself.name, myself.shard, f"0-{SLOTS - 1}")
        with pytest.raises(NotYet, match="all sync-sentinels answer"):
            await cluster.call(node, *words)

    run_scenario(scenario)


@pytest.mark.long_except("current")
@pytest.mark.parametrize("copy", ["current", "outdated", "lost"])
def test_a_lost_catalog_is_recovered_from_the_shards_logs(copy: str) -> None:
    """``copy`` is what the nodes have of the catalog. An outdated one lacks a slot's move."""

    async def scenario(cluster: TwoShards) -> None:
        await await_catalog(cluster)
        follower = get_machine(cluster.first[0]).catalog.follower
        assert follower is not None
        outdated = encode(CatalogRequest(follower.id, "", follower.catalog.describe(0)))
        await cluster.move(cluster.second, key_by_key=False)
        await cluster.settle()
        table = await cluster.call(cluster.second[1], "CLUSTER", "SLOT-TABLE")
        assert table == [b"%d-%d,8192-16383" % (SLOT, SLOT), b"", b""]
        restarted = [] if copy == "current" else cluster.nodes
        for node in restarted:
            node.crash(power=False)
        wipe_sentinel(cluster)
        if copy == "outdated":
            request = "SENTINEL", "SYNC-CATALOG", outdated
            await cluster.insist(lambda: cluster.ask(cluster.sentinel, GREETING, request))
        for node in restarted:
            node.start()
        assert await recover_quorum(cluster) == ""
        await await_catalog(cluster)
        await cluster.verify()
        assert cluster.find_home() is cluster.second
        await cluster.move(cluster.first, key_by_key=False)

    run_scenario(scenario)


def test_a_rewritten_catalog_does_not_take_the_lost_voters_of_a_record() -> None:
    async def scenario(cluster: TwoShards) -> None:
        first, second = cluster.first[0], cluster.second[0]
        await await_catalog(cluster)
        wipe_sentinel(cluster)
        await cluster.assign_slots({first: (0, SLOTS // 2 - 1), second: (SLOTS // 2, SLOTS - 1)})
        await trio.sleep(3)
        assert b"sync_catalog_lost:0" in await cluster.call(first, "INFO", "replication")

    run_scenario(scenario)


@pytest.mark.long
def test_recovery_goes_on_without_a_node_only_on_request(
    capsys: pytest.CaptureFixture[str],
) -> None:
    async def scenario(cluster: TwoShards) -> None:
        master, replica = cluster.second
        await cluster.call(master, "SET", OTHER_KEY, 1)
        master.crash(power=False)
        wipe_sentinel(cluster)
        assert "--accept-loss" in await recover_quorum(cluster)
        assert await recover_quorum(cluster, accepts_loss=True) == ""
        assert await cluster.call(replica, "GET", OTHER_KEY) == b"1"
        master.start()
        await cluster.verify()

    run_scenario(scenario)
    assert "other nodes may have had a newer one" in capsys.readouterr().out


def test_recovery_takes_no_slot_from_a_serving_shard_for_an_outdated_log() -> None:
    async def scenario(cluster: TwoShards) -> None:
        master, stale = cluster.first
        await trio.sleep(1)
        stale.crash(power=False)
        owner = cluster.second[0]
        for source, slot, target in ((master, SLOT, owner), (owner, SLOTS - 1, master)):
            words = ("SLOTSRANGE", slot, slot, "NODE", await cluster.identify(target))
            await cluster.call(source, "CLUSTER", "MIGRATESLOTS", *words)
            await trio.sleep(2)
        await cluster.call(owner, "SET", STILL_KEYS[0], "new")
        master.crash(power=False)
        stale.start()
        await trio.sleep(2)
        wipe_sentinel(cluster)
        cluster.voter = owner
        assert await recover_quorum(cluster, accepts_loss=True) == ""
        assert await cluster.route(stale, "GET", STILL_KEYS[0]) == b"new"

    run_scenario(scenario)


def test_a_shard_that_returns_after_a_recovery_keeps_its_keys() -> None:
    async def scenario(cluster: TwoShards) -> None:
        await cluster.call(cluster.second[0], "SET", OTHER_KEY, 1)
        for node in cluster.second:
            node.crash(power=False)
        wipe_sentinel(cluster)
        for _ in range(2):
            assert "cluster fix" in await recover_quorum(cluster, accepts_loss=True)
            cluster.repair()
        master = next(filter(is_recorded, cluster.second))
        await cluster.order(master, "CLUSTER", "ADDSLOTSRANGE", SLOTS // 2, SLOTS - 1)
        assert await cluster.order(master, "GET", OTHER_KEY) == b"1"

    run_scenario(scenario)


@pytest.mark.long
def test_the_sentinels_monitor_a_cluster_that_is_recreated_on_the_same_nodes() -> None:
    async def scenario(cluster: TwoShards) -> None:
        master, replica = cluster.first
        await cluster.call(master, "FLUSHALL")
        for node in reversed(cluster.nodes):
            await cluster.call(node, "CLUSTER", "RESET")
        await cluster.assign_slots({master: (0, SLOTS - 1)})
        await cluster.meet(replica, master)
        await cluster.order(replica, "CLUSTER", "REPLICATE", await cluster.identify(master))
        await trio.sleep(3 * IDLE_POLL_MS / 1000)
        master.crash(power=False)
        await cluster.wait_until(partial(is_recorded, replica))

    run_scenario(scenario)


# Large clusters.


@pytest.mark.long
def test_the_shards_of_a_large_cluster_need_no_links_to_each_other() -> None:
    async def scenario(cluster: TwoShards) -> None:
        await await_catalog(cluster)
        await drop_links(cluster)
        await trio.sleep(10)
        for node in cluster.nodes:
            machine = get_machine(node)
            linked = [other.shard for other in machine.state.others() if other.link]
            assert linked == [machine.myself.shard]
            assert b"disconnected" not in await cluster.call(node, "CLUSTER", "NODES")
        await cluster.move(cluster.second, key_by_key=False)
        await cluster.verify()

    run_scenario(scenario, SPARSE)


@pytest.mark.long
def test_a_subscriber_gets_the_first_message_from_a_node_without_a_link() -> None:
    async def scenario(cluster: TwoShards) -> None:
        await await_catalog(cluster)
        await drop_links(cluster)
        address = Address(cluster.second[1].host, cluster.platform.port)
        with closing(
            AsyncConnection(cluster.platform.connector, address, Credentials(), 1)
        ) as subscriber:
            await subscriber.call("SUBSCRIBE", "news")
            await cluster.call(cluster.first[0], "PUBLISH", "news", STILL_KEYS[0])
            assert await subscriber.read() == [b"message", b"news", STILL_KEYS[0]]

    run_scenario(scenario, SPARSE)


def test_a_router_finds_a_promoted_replica_that_the_other_shards_do_not_know() -> None:
    async def scenario(cluster: TwoShards) -> None:
        await await_catalog(cluster)
        scene = Scene(cluster)
        scene.router.start()
        await cluster.order(scene.router, "DBSIZE")
        await drop_links(cluster)
        for node in cluster.first:  # one of these nodes is the one that the router asks
            scene.simulation.lose(node.host, cluster.sentinel.host)
        cluster.second[0].crash(power=False)
        with scene.connect() as client, trio.fail_after(0.15):
            assert await client.call("SET", OTHER_KEY, 1) == b"OK"

    run_scenario(scenario, SPARSE)


@pytest.mark.long_except("options0")
@pytest.mark.parametrize("options", [(), ("FORCE",)])
def test_a_manual_failover_needs_no_link_to_other_shards(options: tuple[str, ...]) -> None:
    async def scenario(cluster: TwoShards) -> None:
        replica = cluster.first[1]
        await await_catalog(cluster)
        await drop_links(cluster)
        await cluster.call(replica, "CLUSTER", "FAILOVER", *options)
        with trio.fail_after(1):
            await cluster.wait_until(partial(is_recorded, replica))
        await cluster.verify()

    run_scenario(scenario, SPARSE)


def test_a_fully_linked_node_keeps_redialing_a_crashed_node_without_backoff() -> None:
    async def scenario(cluster: TwoShards) -> None:
        listener, publisher = cluster.second[1], cluster.first[1]
        await await_catalog(cluster)
        address = Address(listener.host, cluster.platform.port)
        with closing(
            AsyncConnection(cluster.platform.connector, address, Credentials(), 1)
        ) as subscriber:
            await subscriber.call("SUBSCRIBE", "news")
            seen = find(listener, publisher)
            assert seen is not None
            publisher.crash(power=False)
            await trio.sleep(10)
            attempts = set()
            for _ in range(50):
                attempts.add(seen.dialed_at)
                await trio.sleep(0.1)
            assert len(attempts) > 4

    run_scenario(scenario, SPARSE)


@pytest.mark.long
def test_a_router_follows_a_move_that_its_first_node_cannot_learn_of() -> None:
    async def scenario(cluster: TwoShards) -> None:
        source, stale = cluster.first
        await await_catalog(cluster)
        router = cluster.create("r", "router", [f"cluster {stale.host}:{cluster.platform.port}"])
        router.start()
        await cluster.order(router, "DBSIZE")
        informed = [cluster.sentinel.host, cluster.second[0].host]
        cluster.platform.isolate(stale.host, informed, from_clients=False)
        words = ("SLOTSRANGE", SLOT, SLOT, "NODE", await cluster.identify(cluster.second[0]))
        await cluster.call(source, "CLUSTER", "MIGRATESLOTS", *words)
        await cluster.wait_until(lambda: not get_machine(source).slot_moves.any_in_progress)
        assert get_machine(stale).state.owners[SLOT] is find(stale, source)
        assert await cluster.call(router, "EXISTS", STILL_KEYS[0], "f") == 1

    run_scenario(scenario)


# Addresses. A node of a large cluster need not connect to the viewer after it has moved, so these
# tests keep it from doing so, and leave only the catalog.


@pytest.mark.parametrize("is_linked", [True, False])
def test_a_late_ping_does_not_undo_a_change_of_role_for_good(is_linked: bool) -> None:
    """The ping is from before the sender became a replica, and no other follows by itself."""

    async def scenario(cluster: TwoShards) -> None:
        viewer, replica = cluster.first[0], cluster.second[1]
        await await_catalog(cluster)
        await trio.sleep(IDLE_POLL_MS / 1000)
        machine, seen = get_machine(viewer), find(viewer, replica)
        assert seen is not None
        assert seen.inbound is not None
        late = get_machine(replica).packet(PONG)
        get_machine(replica).peers._extend_ping(late, None)
        late.master, late.offset, late.hostname, late.shard = "", 0, "old.example", "0" * 40
        machine.receive(seen.inbound, late, machine.now)
        assert (seen.is_master, seen.hostname) == (True, "old.example")
        if not is_linked:
            await drop_links(cluster)
        # Neither a random ping nor the loss of contact comes so soon.
        with trio.fail_after(3):
            await cluster.wait_until(lambda: seen.master is find(viewer, cluster.second[0]))
        assert (seen.hostname, seen.shard) == ("", get_machine(replica).myself.shard)
        assert seen.offset

    run_scenario(scenario, SPARSE, "cluster-node-timeout 60000")


def test_the_catalog_does_not_undo_a_failover_whose_old_master_died_before_reporting() -> None:
    async def scenario(cluster: TwoShards) -> None:
        (old, heir), viewer = cluster.first, cluster.second[0]
        await await_catalog(cluster)
        name, seen = await cluster.identify(old), find(heir, old)
        assert seen is not None
        assert isinstance(cluster.platform, Simulation)
        cluster.platform.tap(lambda end, data: end.host != old.host or b"SYNC-CATALOG" not in data)
        await cluster.call(heir, "CLUSTER", "FAILOVER")
        await cluster.wait_until(lambda: seen.is_replica)
        old.crash(power=False)
        await cluster.wait_until(lambda: get_machine(viewer).state.nodes[name].failed)
        await cluster.wait_until(lambda: seen.failed)
        assert not get_machine(heir).catalog.view.topology.nodes[name].master
        assert seen.master is get_machine(heir).myself

    run_scenario(scenario)


def test_a_catalog_that_lacks_a_promotion_gives_the_promoted_node_no_rival() -> None:
    async def scenario(cluster: TwoShards) -> None:
        old, heir = cluster.first
        await await_catalog(cluster)
        machine, seen = get_machine(heir), find(heir, old)
        assert seen is not None
        assert isinstance(cluster.platform, Simulation)
        cluster.platform.tap(lambda _, data: b"SYNC-CATALOG" not in data)
        await cluster.call(heir, "CLUSTER", "FAILOVER")
        await cluster.wait_until(lambda: seen.is_replica)
        epoch = machine.myself.config_epoch
        old.crash(power=False)
        await cluster.wait_until(lambda: not machine.catalog.view.is_current)
        assert (seen.master, machine.myself.config_epoch) == (machine.myself, epoch)

    run_scenario(scenario)


@pytest.mark.long
def test_a_silent_node_stays_a_master_while_the_catalog_lacks_its_promotion() -> None:
    async def scenario(cluster: TwoShards) -> None:
        heir, viewer = cluster.first[1], cluster.second[0]
        await await_catalog(cluster)
        hosts, seen = [node.host for node in cluster.first], find(viewer, heir)
        assert seen is not None
        assert isinstance(cluster.platform, Simulation)
        cluster.platform.tap(lambda end, data: end.host not in hosts or b"SYNC-CATALOG" not in data)
        await cluster.call(heir, "CLUSTER", "FAILOVER")
        await cluster.wait_until(lambda: seen.slot_count > 0)
        cluster.platform.isolate(viewer.host, hosts, from_clients=False)
        await trio.sleep(IDLE_POLL_MS / 1000)
        assert get_machine(viewer).catalog.view.topology.nodes[seen.name].master
        assert get_machine(viewer).state.owners[SLOT] is seen

    run_scenario(scenario)


def test_a_planned_failover_redirects_the_clients_of_a_node() -> None:
    async def scenario(cluster: TwoShards) -> None:
        old, heir = cluster.first
        address = Address(old.host, cluster.platform.port)
        with closing(AsyncConnection(cluster.platform.connector, address, Credentials(), 5)) as one:
            client_id = await one.call("CLIENT", "ID")
            assert await one.call("GET", STILL_KEYS[0]) == STILL_KEYS[0]
            await cluster.call(heir, "CLUSTER", "FAILOVER")
            await cluster.wait_until(partial(is_recorded, heir))
            await cluster.settle()
            await trio.sleep(IDLE_POLL_MS / 1000)  # the sentinel has asked both nodes for INFO
            with pytest.raises(ErrorReply, match=f"MOVED {SLOT} {heir.host}"):
                await one.call("SET", STILL_KEYS[0], 1)
            assert await one.call("CLIENT", "ID") == client_id

    run_scenario(scenario)


def test_a_planned_failover_lets_the_master_confirm_its_last_write() -> None:
    async def scenario(cluster: TwoShards) -> None:
        old, heir = cluster.first
        acknowledgements = HeldTraffic([heir], [old], b"ACK")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cluster.call, old, "SET", STILL_KEYS[0], STILL_KEYS[0])
            await trio.sleep(0.02)
            await cluster.call(heir, "CLUSTER", "FAILOVER")
            await trio.sleep(0.05)
            acknowledgements.release()
        await trio.sleep(0.02)
        assert is_recorded(heir)

    run_scenario(scenario)


def test_a_killed_master_stays_in_its_shard() -> None:
    async def scenario(cluster: TwoShards) -> None:
        (old, heir), viewer = cluster.first, cluster.second[0]
        names = [(await cluster.identify(node)).encode() for node in (heir, old)]
        seen = find(viewer, old)
        assert seen is not None
        old.crash(power=False)
        await cluster.wait_until(lambda: seen.failed and not seen.slot_count)
        shards = await cluster.call(viewer, "CLUSTER", "SHARDS")
        members = {slots[0]: [node[1] for node in nodes] for _, slots, _, nodes in shards}
        assert (len(shards), members[0]) == (2, names)

    run_scenario(scenario)


async def await_address(cluster: TwoShards, viewer: Process, node: Process, name: str) -> None:
    """Wait until ``viewer`` has the address of ``node``, whose ID is ``name``."""
    seen = get_machine(viewer).state.nodes[name]
    with trio.fail_after(IDLE_POLL_MS / 1000 + 5):
        await cluster.wait_until(lambda: seen.has_address and seen.ip == node.host)


def test_a_new_address_is_adopted_although_the_old_link_seems_open() -> None:
    async def scenario(cluster: TwoShards) -> None:
        moved, viewer = cluster.first[1], cluster.second[1]
        await await_catalog(cluster)
        name = await cluster.identify(moved)
        seen = get_machine(viewer).state.nodes[name]
        await cluster.wait_until(lambda: seen.link is not None and seen.link.open)
        spare = cluster.create("spare", "node", [])
        cluster.platform.cut([moved.host, spare.host], [viewer.host])
        moved.crash(power=True)
        moved.host, spare.host = spare.host, moved.host
        moved.start()
        await await_address(cluster, viewer, moved, name)

    # With this long timeout, the viewer keeps its link to the old address open.
    run_scenario(scenario, "cluster-node-timeout 60000")


def test_a_starting_node_adopts_an_address_while_it_waits_for_a_pong_at_the_old_one() -> None:
    async def scenario(cluster: TwoShards) -> None:
        moved, viewer = cluster.first
        await await_catalog(cluster)
        name = await cluster.identify(moved)
        foreign = cluster.create("foreign", "node", ["cluster-enabled yes"])
        cluster.platform.cut([foreign.host, cluster.sentinel.host], [viewer.host])
        viewer.crash(power=False)
        moved.crash(power=False)
        moved.host, foreign.host = foreign.host, moved.host
        moved.start()
        foreign.start()
        await cluster.order(foreign, "PING")
        foreign.freeze(True)
        viewer.start()
        await cluster.order(viewer, "PING")
        seen = get_machine(viewer).state.nodes[name]
        entries = get_machine(cluster.second[0]).catalog.view.topology.nodes
        await cluster.wait_until(lambda: entries[name].ip == moved.host)
        await cluster.wait_until(lambda: seen.link is not None and seen.link.open)
        assert seen.ip == foreign.host
        cluster.platform.heal()
        cluster.platform.cut([moved.host], [viewer.host])
        await await_address(cluster, viewer, moved, name)

    run_scenario(scenario, "cluster-node-timeout 60000")


def test_a_node_gets_its_address_back_after_another_server_has_had_it() -> None:
    async def scenario(cluster: TwoShards) -> None:
        absent, viewer = cluster.first[1], cluster.second[1]
        await await_catalog(cluster)
        name = await cluster.identify(absent)
        seen = get_machine(viewer).state.nodes[name]
        foreign = cluster.create("foreign", "node", ["cluster-enabled yes"])
        absent.crash(power=False)
        foreign.host, absent.host = absent.host, foreign.host
        foreign.start()
        await cluster.wait_until(lambda: seen.failed and not seen.has_address)
        foreign.crash(power=False)
        foreign.host, absent.host = absent.host, foreign.host
        cluster.platform.cut([absent.host], [viewer.host])
        absent.start()
        await await_address(cluster, viewer, absent, name)

    run_scenario(scenario)
