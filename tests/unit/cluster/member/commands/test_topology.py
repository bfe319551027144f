"""CLUSTER SLOTS and CLUSTER SHARDS: replies are encoded once, and never outdated."""

from __future__ import annotations

import random
from collections.abc import Callable

import hiredis
import pytest

from sentrio.cluster.member.commands.topology import MAX_CACHED_AUDIENCES, TopologyEncoder
from sentrio.cluster.member.endpoints import ENDPOINT_HOSTNAME, ENDPOINT_IP, ENDPOINT_UNKNOWN
from sentrio.cluster.protocol.state import (
    FAIL,
    HANDSHAKE,
    MASTER,
    MYSELF,
    PFAIL,
    REPLICA,
    ClusterNode,
    State,
    random_name,
)
from sentrio.node.protocol.client_addresses import ClientAddresses, parse_network, parse_routes
from sentrio.node.protocol.slots import SLOTS
from tests.support.engine.topologies import check_topology

NETWORKS = ("0.0.0.0/0", "10.0.0.0/8", "10.1.0.0/16", "10.1.0.7/32", "::/0", "fd00::/8")
CLIENTS = ("10.1.0.7", "10.1.0.8", "10.2.0.1", "192.168.0.1", "fd00::1", "2001:db8::1")


class Drawn:
    """A cluster of masters and replicas that changes at random, in the view of ``myself``."""

    def __init__(self, draw: random.Random) -> None:
        self.draw = draw
        self.state = State(ClusterNode(random_name(draw), MYSELF | MASTER, 0))
        self.offset = 0
        self.endpoint = ENDPOINT_IP
        for _ in range(5):
            self.add()
        self.topology = TopologyEncoder(self.state, lambda: self.offset)

    def node(self) -> ClusterNode:
        return self.draw.choice(list(self.state.nodes.values()))

    def add(self) -> None:
        node = ClusterNode(random_name(self.draw), MASTER | self.draw.choice([0, HANDSHAKE]), 0)
        node.move_to((f"10.0.0.{self.draw.randrange(9)}", 7000, 17000, 0))
        self.state.add(node)

    def remove(self) -> None:
        node = self.node()
        if node is not self.state.myself:
            self.state.remove(node)

    def rename(self) -> None:
        self.state.rename(self.node(), random_name(self.draw))

    def move_slots(self) -> None:
        node = self.node()
        if node.is_master:
            first = self.draw.randrange(SLOTS)
            self.state.move((1 << self.draw.randrange(first, SLOTS) + 1) - (1 << first), node)

    def change_slot(self) -> None:
        slot = self.draw.randrange(SLOTS)
        self.state.unassign(slot)
        node = self.node()
        if node.is_master and self.draw.random() < 0.5:
            self.state.assign(slot, node)

    def change_role(self) -> None:
        node, master = self.node(), self.node()
        if node is master or not master.is_master or node.replicas:
            self.state.make_master(node)
        else:
            self.state.unassign_all(node)
            self.state.set_master(node, master)

    def change_flags(self) -> None:
        self.node().flags ^= self.draw.choice([FAIL, PFAIL, HANDSHAKE])

    def change_offset(self) -> None:
        self.node().offset = self.draw.choice([0, 0, 1, 2, 1 << 40])
        self.offset = self.draw.choice([0, 1, 2])

    def change_address(self) -> None:
        node = self.node()
        node.ip = self.draw.choice(["", "10.0.0.1", "::1"])
        node.port = self.draw.choice([0, 7000])
        node.tls_port = self.draw.choice([0, 7001])
        node.hostname = self.draw.choice(["", "one.example", "two.example"])

    def change_client_addresses(self) -> None:
        routes = []
        for network in self.draw.sample(NETWORKS, self.draw.randrange(len(NETWORKS))):
            routes += [network, self.draw.choice(["192.0.2.1", "out.example", "*"])]
            routes += self.draw.choices(["*", "1", "2"], k=2)
        self.state.set_client_addresses(
            self.node(),
            ClientAddresses(
                self.draw.choice(["", "192.0.2.3"]),
                self.draw.choice(["", "2001:db8::3"]),
                self.draw.choice([0, 3]),
                self.draw.choice([0, 4]),
                parse_routes(routes),
            ),
        )

    def change_endpoint(self) -> None:
        self.endpoint = self.draw.choice([ENDPOINT_IP, ENDPOINT_HOSTNAME, ENDPOINT_UNKNOWN])


CHANGES: tuple[Callable[[Drawn], None], ...] = (
    *(Drawn.add, Drawn.remove, Drawn.rename, Drawn.move_slots, Drawn.change_slot),
    *(Drawn.change_role, Drawn.change_flags, Drawn.change_offset, Drawn.change_address),
    *(Drawn.change_client_addresses, Drawn.change_endpoint),
)


@pytest.mark.parametrize("seed", range(6))
def test_replies_reflect_every_topology_change(seed: int) -> None:
    world = Drawn(random.Random(seed))
    for _ in range(60):
        world.draw.choice(CHANGES)(world)
        world.state.check()
        client = world.draw.choice(CLIENTS)
        check_topology(world.topology, world.state, world.endpoint, world.offset, client)


def list_shards(state: State) -> list[tuple[list[int], list[str]]]:
    """Return the bounds of each shard's slots and the names of its nodes, from CLUSTER SHARDS."""
    reader = hiredis.Reader(encoding="ascii")
    reader.feed(TopologyEncoder(state, lambda: 1).shards_reply(ENDPOINT_IP, 2).wire)
    return [(slots, [node[1] for node in nodes]) for _, slots, _, nodes in reader.gets()]


def make_shard(*names: str) -> tuple[State, list[ClusterNode]]:
    """Return a state with masters that have one shard ID, and no slots yet."""
    nodes = [ClusterNode(name, MASTER, 0) for name in names]
    nodes[-1].flags |= MYSELF
    state = State(nodes[-1])
    state.nodes = {node.name: node for node in nodes}
    for node in nodes:
        node.shard = "shard"
    return state, nodes


def test_a_replaced_master_and_its_replica_stay_in_their_shard() -> None:
    state, (dead, late, heir, replica) = make_shard("dead", "late", "heir", "replica")
    dead.flags |= FAIL
    state.set_master(late, dead)
    state.set_master(replica, heir)
    assert list_shards(state) == [([], ["heir", "replica", "dead", "late"])]
    state.move(0b11, heir)
    assert list_shards(state) == [([0, 1], ["heir", "replica", "dead", "late"])]


def test_a_replica_is_listed_in_its_shard_whichever_master_it_still_follows() -> None:
    state, (orphan, chained, demoted, heir) = make_shard("orphan", "chained", "demoted", "heir")
    state.move(0b11, heir)
    orphan.flags = REPLICA
    state.set_master(chained, demoted)
    state.set_master(demoted, heir)
    assert list_shards(state) == [([0, 1], ["heir", "demoted", "orphan", "chained"])]


def test_nodes_that_replicate_each_other_are_both_listed() -> None:
    state, (one, other, _) = make_shard("one", "other", "myself")
    one.shard = other.shard = "headless"
    state.set_master(one, other)
    state.set_master(other, one)
    assert list_shards(state) == [([], ["myself"]), ([], ["one"]), ([], ["other"])]


def test_masters_with_slots_are_never_merged() -> None:
    state, (one, other) = make_shard("one", "other")
    state.move(0b01, one)
    state.move(0b10, other)
    assert list_shards(state) == [([0, 0], ["one"]), ([1, 1], ["other"])]


def test_gossip_does_not_invalidate_the_cached_reply() -> None:
    world = Drawn(random.Random(1))
    for _ in range(5):
        world.move_slots()
    first = world.topology.slots_reply(ENDPOINT_IP, 2)
    for node in world.state.nodes.values():
        node.ping_sent, node.pong_received, node.data_received = 1, 2, 3
        node.flags ^= PFAIL
        node.config_epoch += 1
    world.state.current_epoch += 1
    assert world.topology.slots_reply(ENDPOINT_IP, 2) is first


def test_replies_are_cached_per_audience_up_to_a_limit() -> None:
    world = Drawn(random.Random(1))
    world.move_slots()
    first, second = parse_network("10.0.0.0/8"), parse_network("0.0.0.0/0")
    kept = world.topology.slots_reply(ENDPOINT_IP, 2, audience=first)
    world.topology.slots_reply(ENDPOINT_IP, 2, audience=second)
    assert world.topology.slots_reply(ENDPOINT_IP, 2, audience=first) is kept
    for number in range(MAX_CACHED_AUDIENCES):
        world.topology.slots_reply(ENDPOINT_IP, 2, audience=parse_network(f"192.0.2.{number}"))
    assert world.topology.slots_reply(ENDPOINT_IP, 2, audience=first) is not kept
