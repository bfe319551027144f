"""How the tool interprets a sentinel's replies."""

from __future__ import annotations

import pytest

from sentrio.cluster.operator.model.diagnosis import Finding
from sentrio.cluster.operator.model.local.plan import ClusterPlan
from sentrio.cluster.operator.model.sentinels import (
    ReportedCluster,
    diagnose_sentinel,
    list_shards,
    parse_cluster,
)
from sentrio.cluster.operator.up.readiness import check_sentinel
from sentrio.cluster.operator.up.sentinels import describe
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply, parse_pairs
from tests.unit.cluster.operator.model.drawn import Node, node_id, topology

HERE = Address("127.0.0.1", 27001)
CLUSTER = (
    Node(1, range(8192), epoch=1),
    Node(2, range(8192, 16384), epoch=2),
    Node(3, master=1),
)


def flat(**fields: Reply) -> Reply:
    """Return the fields as a sentinel does: a flat list of names and values."""
    items: list[Reply] = []
    for name, value in fields.items():
        items += [
            name.replace("_", "-").encode(),
            value.encode() if isinstance(value, str) else value,
        ]
    return items


def node(number: int, flags: str = "", port: int = 0) -> Reply:
    return flat(id=node_id(number), ip="127.0.0.1", port=port or 7000 + number, flags=flags)


def shard(name: str, master: Reply, *replicas: Reply, others: int = 2) -> Reply:
    return flat(
        name=name,
        slots_count=8192,
        config_epoch=3,
        num_other_sentinels=others,
        master=master,
        replicas=list(replicas),
    )


def monitored(*shards: Reply) -> ReportedCluster:
    return parse_cluster(HERE, flat(name="shop", quorum=2, shards=list(shards), more=b"later"))


def texts(found: list[Finding]) -> list[str]:
    return [finding.text.removeprefix(f"The sentinel {HERE} ") for finding in found]


def test_healthy_sentinel_has_no_findings() -> None:
    seen = monitored(
        shard("shop/1", node(1, "master"), node(3, "slave")), shard("shop/2", node(2, "master"))
    )
    assert diagnose_sentinel(seen, topology(*CLUSTER)) == []
    assert seen.others == 2
    assert seen.as_json()["shards"][0]["replicas"][0]["id"] == node_id(3)
    _, rows = list_shards(seen)
    assert [row[0] for row in rows] == ["shop/1", "", "shop/2"]
    assert [row[4] for row in rows] == ["ok", "ok", "ok"]


def test_mismatches_with_the_cluster_are_warnings() -> None:
    seen = monitored(
        shard("shop/1", node(3, "master,failover_in_progress"), node(1, "s_down,slave"), others=0),
    )
    found = diagnose_sentinel(seen, topology(*CLUSTER))
    assert all(finding.warning for finding in found)
    assert texts(found) == [
        f"wrongly reports 127.0.0.1:7003 ({node_id(3)[:8]}) as the master of shop/1",
        "reports nodes of shop/1 as down: 127.0.0.1:7001",
        f"does not monitor 127.0.0.1:7001 ({node_id(1)[:8]})",
        f"does not monitor 127.0.0.1:7002 ({node_id(2)[:8]})",
        "knows 0 other sentinels, too few for a quorum of 2",
    ]
    _, rows = list_shards(seen)
    assert [row[4] for row in rows] == ["failover", "s_down"]
    moved = monitored(
        shard("shop/1", node(1, "master", port=9)), shard("shop/2", node(2, "master"))
    )
    assert texts(diagnose_sentinel(moved, topology(*CLUSTER))) == [
        f"has another address for 127.0.0.1:7001 ({node_id(1)[:8]}): 127.0.0.1:9"
    ]


def test_ready_sentinel_knows_all_peers_and_masters() -> None:
    cluster = topology(*CLUSTER)
    both = [shard("shop/1", node(1, "master"), node(3, "slave")), shard("shop/2", node(2))]
    assert check_sentinel(cluster, [monitored(*both)], 2) == ""
    assert "knows 2 of 3 others" in check_sentinel(cluster, [monitored(*both)], 3)
    assert "does not monitor 127.0.0.1:7002" in check_sentinel(cluster, [monitored(both[0])], 2)
    assert "does not monitor" in check_sentinel(cluster, [], 2)


@pytest.mark.parametrize("reply", [None, [b"a"], 5, b"x"])
def test_parse_pairs_rejects_malformed_replies(reply: Reply) -> None:
    with pytest.raises(ValueError, match="not a list of fields"):
        parse_pairs(reply)


def test_config_files() -> None:
    plan = ClusterPlan(3, 1, 7000, sentinels=2, down_after=700)
    first, second = plan.sentinel_addresses
    assert (first.port, second.port) == (27000, 27001)
    lines = describe(plan, second).splitlines()
    assert lines[0] == "port 27001"
    assert "sentinel monitor-cluster sentrio 127.0.0.1 7000 2" in lines
    assert "sentinel down-after-milliseconds sentrio 700" in lines
