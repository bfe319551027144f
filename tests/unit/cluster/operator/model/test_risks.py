"""What `sentrio cluster check` warns of in a cluster that works."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from typing import Final

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sentrio.cluster.operator.admin.commands import RISKS
from sentrio.cluster.operator.model.balance import plan_evacuation, plan_promotions
from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.model.guarantees import SyncReport
from sentrio.cluster.operator.model.inventory import Inventory, ServerFacts
from sentrio.cluster.operator.model.risks import RULES, diagnose_risks
from sentrio.cluster.operator.model.topology import Topology
from sentrio.cluster.operator.model.users import UserReport
from sentrio.node.client.address import Address
from tests.unit.cluster.operator.model.drawn import Node, topology

SETTINGS: Final = {
    "appendonly": "yes",
    "save": "",
    "bind": "*",
    "protected-mode": "no",
    "requirepass": "hunter2",
    "masteruser": "",
    "masterauth": "hunter2",
    "cluster-secret": "sesame",
    "cluster-node-timeout": "5000",
    "maxmemory": "1000",
    "repl-timeout": "60",
    "repl-ping-replica-period": "10",
    "sync-replica-timeout": "1000",
}
RING: Final = ((1, 2), (2, 3), (3, 1))


def draw(shards: tuple[tuple[int, ...], ...]) -> Topology:
    """Return a cluster from the numbers of the hosts of each shard, beginning with its master's."""
    nodes: list[Node] = []
    for slot, hosts in enumerate(shards):
        master = len(nodes)
        nodes.append(Node(master, [slot], host=f"10.0.0.{hosts[0]}"))
        for host in hosts[1:]:
            nodes.append(Node(len(nodes), master=master, host=f"10.0.0.{host}"))
    return topology(*nodes)


def describe(cluster: Topology, sentinels: tuple[int, ...] = (1, 2, 3)) -> Inventory:
    return Inventory(
        [
            ServerFacts(each.address, settings={**SETTINGS, "port": str(each.address.port)})
            for each in cluster.in_order()
        ],
        [
            ServerFacts(Address(f"10.0.0.{host}", 26379 + number), down_after=2000)
            for number, host in enumerate(sentinels)
        ],
        [ServerFacts(Address("10.0.0.1", 6379))],
    )


def report(cluster: Topology, inventory: Inventory) -> str:
    """Return the risks. The cluster is a managed one if it has sentinels."""
    for member in cluster.members.values():
        member.sync = SyncReport("serving" if inventory.sentinels else "", is_eligible=True)
    found = diagnose_risks(cluster, inventory)
    assert all(finding.warning for finding in found)
    return "\n".join(f"{finding.kind}: {finding.text}" for finding in found)


def test_a_sound_cluster_has_no_risks() -> None:
    assert report(draw(RING), describe(draw(RING))) == ""
    assert tuple(RULES) == RISKS


@pytest.mark.parametrize(
    ("shards", "sentinels", "expected"),
    [
        (((1, 1), (1, 1), (1, 1)), (1, 1, 1), "placement: All nodes are on the host 10.0.0.1"),
        (((1, 1), (2, 3), (3, 2)), (1, 2, 3), "one shard, and are on the host 10.0.0.1 together"),
        (RING, (2, 2, 3), "placement: 2 of the 3 sentinels are on the host 10.0.0.2"),
        (((1, 2), (1, 2), (2, 1)), (), "placement: 2 of the 3 masters are on the host 10.0.0.1"),
        (((1, 2), (2, 3), (1, 3)), (1, 2, 3), "`sentrio cluster failover --balance`"),
        (((1, 2), (2, 3), (3,)), (), "no-failover: No replica can replace 10.0.0.3:7004"),
    ],
)
def test_placement(
    shards: tuple[tuple[int, ...], ...], sentinels: tuple[int, ...], expected: str
) -> None:
    (line,) = report(draw(shards), describe(draw(shards), sentinels)).splitlines()
    assert expected in line


def test_zones_count_in_place_of_hosts() -> None:
    inventory = describe(draw(RING))
    for node in inventory.nodes:
        node.info = {"availability_zone": "b" if node.address.host == "10.0.0.3" else "a"}
    shard, sentinels = report(draw(RING), inventory).splitlines()
    assert "10.0.0.1:7000 and 10.0.0.2:7001 are copies of one shard, and are in the zone a" in shard
    assert "2 of the 3 sentinels are in the zone a" in sentinels


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"cluster-require-full-coverage": "yes"}, "one shard without a master stops all"),
        ({"appendonly": "no"}, "persistence: Nothing is saved on"),
        ({"appendonly": "no", "save": "60 1"}, "persistence: There are only snapshots"),
        ({"cluster-secret": ""}, "password: Anyone who can reach the cluster bus"),
        ({"cluster-secret": "", "tls-cluster": "yes"}, ""),
        ({"cluster-secret": "", "bind": "127.0.0.1 -::1"}, ""),
        ({"cluster-secret-optional": "yes"}, "password: Anyone who can reach the cluster bus"),
        ({"requirepass": "new"}, ""),
        ({"requirepass": "sesame"}, "`masterauth` is not the nodes' password"),
        (
            {"requirepass": "", "masterauth": "", "cluster-secret": "", "bind": "127.0.0.1"},
            "`masterauth` is not the nodes' password",
        ),
        ({"masteruser": "replica", "masterauth": "other"}, ""),
        ({"sync-replica-timeout": "3000"}, "timeouts: `sync-replica-timeout` is 3000 ms"),
        ({"repl-timeout": "10"}, "timeouts: `repl-timeout` (10 s) does not exceed"),
    ],
)
def test_settings_of_all_nodes(changes: dict[str, str], expected: str) -> None:
    inventory = describe(draw(RING))
    for node in inventory.nodes:
        node.settings = {**node.settings, **changes}
    lines = report(draw(RING), inventory).splitlines()
    assert [expected in line for line in lines] == ([True] if expected else [])


def test_settings_that_differ_are_shown_unless_they_are_secret() -> None:
    inventory = describe(draw(RING))
    inventory.nodes[2].settings = {**SETTINGS, "maxmemory": "5", "cluster-secret": "other"}
    secret, memory = report(draw(RING), inventory).splitlines()
    assert "`maxmemory` is '5' on 10.0.0.2:7002, and '1000' on the other nodes" in memory
    assert "`cluster-secret` on 10.0.0.2:7002 differs" in secret
    assert "sesame" not in secret


def test_servers_without_a_password() -> None:
    inventory = describe(draw(RING))
    for server in (*inventory.nodes[:2], inventory.sentinels[0]):
        server.is_open = True
    inventory.nodes[1].settings = {**SETTINGS, "bind": "127.0.0.1"}
    expected = "password: Anyone who can reach 10.0.0.1:7000 and 10.0.0.1:26379 can use them"
    assert report(draw(RING), inventory).startswith(expected)


def test_an_unfinished_rotation_is_reported() -> None:
    inventory = describe(draw(RING))
    sentinel = inventory.sentinels[0]
    sentinel.info = {**sentinel.info, "pending_rotations": "secret"}
    inventory = replace(inventory, users={inventory.nodes[0].address: UserReport(passwords=2)})
    secret, password = report(draw(RING), inventory).splitlines()
    assert password.startswith("password: The old password still works.")
    assert "`sentrio cluster password retire --secret`" in secret


def test_timeouts_of_sentinels() -> None:
    inventory = describe(draw(RING))
    inventory.sentinels[0].down_after = 30000
    differ, routers = report(draw(RING), inventory).splitlines()
    assert "ranges from 2000 to 30000" in differ
    assert "`router-timeout`" in routers


def test_a_plain_cluster_whose_replicas_never_take_over() -> None:
    inventory = describe(draw(RING), ())
    for node in inventory.nodes:
        node.settings = {**node.settings, "cluster-replica-no-failover": "yes"}
    assert "no master is ever replaced" in report(draw(RING), inventory)


@pytest.mark.parametrize(
    ("days", "expected"), [(15, ""), (3, "expires in 3 days"), (1, "in 24 hours"), (-1, "expired")]
)
def test_certificates(days: int, expected: str) -> None:
    inventory = describe(draw(RING))
    inventory.routers[0].info = {
        "tls_server_cert_expires_in_seconds": str(days * 86400),
        "tls_client_cert_expires_in_seconds": "0",
        "tls_client_cert_serial": "none",
    }
    lines = report(draw(RING), inventory).splitlines()
    assert [expected in line for line in lines] == ([True] if expected else [])


@given(st.integers(3, 6), st.data())
def test_promotions_give_each_host_of_a_ring_one_master(hosts: int, data: st.DataObject) -> None:
    pairs = [data.draw(st.permutations([n, (n + 1) % hosts])) for n in range(hosts)]
    cluster = draw(tuple(map(tuple, pairs)))
    promoted = {replica.me.master: replica for replica in plan_promotions(cluster)}
    masters = Counter(promoted.get(each.id, each).address.host for each in cluster.masters())
    assert set(masters.values()) == {1}


def test_promotions_even_out_zones_whose_hosts_are_even() -> None:
    cluster = draw(((1, 3), (2, 5), (4, 6)))
    zones = {each.id: "aabbcc"[int(each.address.host[-1]) - 1] for each in cluster.members.values()}
    assert plan_promotions(cluster) == []
    assert [replica.address.host for replica in plan_promotions(cluster, zones)] == ["10.0.0.5"]


def test_an_evacuation_prefers_hosts_without_masters_and_needs_a_copy_elsewhere() -> None:
    promoted = plan_evacuation(draw(((1, 2, 3), (1, 3, 4), (2, 1))), "10.0.0.1")
    assert [replica.address.host for replica in promoted] == ["10.0.0.3", "10.0.0.4"]
    with pytest.raises(Refused, match="no replica on another host"):
        plan_evacuation(draw(((1, 2), (1, 1))), "10.0.0.1")


def test_a_replica_without_its_masters_data_is_not_promoted() -> None:
    cluster = draw(((1, 2), (1, 2)))
    for member in cluster.members.values():
        member.is_link_down = not member.is_master
    assert plan_promotions(cluster) == []
