"""The problems that `check` finds."""

from __future__ import annotations

from sentrio.cluster.operator.model.diagnosis import (
    CLAIMED_TWICE,
    DISAGREEMENT,
    EPOCHS,
    OPEN,
    ROLES,
    STATE,
    STRAYS,
    UNCOVERED,
    UNREACHABLE,
    blocking,
    diagnose,
)
from sentrio.cluster.operator.model.topology import Topology
from tests.unit.cluster.operator.model.drawn import Node, member, node_id, topology

FIRST, SECOND = range(8192), range(8192, 16384)


def kinds(cluster: Topology, strays: dict[int, dict[str, int]] | None = None) -> list[str]:
    return [finding.kind for finding in diagnose(cluster, strays)]


def test_a_sound_cluster() -> None:
    cluster = topology(
        Node(1, FIRST, epoch=1), Node(2, SECOND, epoch=2), Node(3, master=1, epoch=1)
    )
    assert diagnose(cluster, {}) == []
    assert [m.id for m in cluster.in_order()] == [node_id(1), node_id(3), node_id(2)]


def test_open_slots() -> None:
    cluster = topology(
        Node(1, FIRST, epoch=1, migrating={5: 2}), Node(2, SECOND, epoch=2, importing={5: 1, 6: 1})
    )
    found = diagnose(cluster)
    assert [(finding.kind, finding.slots) for finding in found] == [(OPEN, (5,)), (OPEN, (5, 6))]
    assert "127.0.0.1:7001 (00000000) is migrating to 127.0.0.1:7002" in found[0].text
    # An open slot may have keys on both sides. Keys on a wrong node are strays otherwise.
    assert kinds(cluster, {5: {node_id(2): 3}}) == [OPEN, OPEN]
    assert kinds(cluster, {9: {node_id(2): 3}}) == [OPEN, OPEN, STRAYS]


def test_uncovered_slots_and_unreachable_nodes() -> None:
    one, two = Node(1, FIRST, epoch=1), Node(2, SECOND, epoch=2)
    cluster = Topology({one.id: member(one, [one, two])})
    cluster.absent[two.id] = cluster.members[one.id].view.lines[two.id]
    cluster.reasons[two.id] = "Connection refused"
    found = diagnose(cluster)
    assert [finding.kind for finding in found] == [UNCOVERED, UNREACHABLE]
    assert found[0].as_json()["slots"] == "8192-16383"
    assert found[1].as_json()["severity"] == "warning"
    assert blocking(found) == found[:1]
    assert [line.id for line in cluster.absent_masters()] == [two.id]


def test_nodes_that_have_missed_a_change_of_role_are_named() -> None:
    one, two, replica = Node(1, FIRST, epoch=1), Node(2, SECOND, epoch=2), Node(3, master=1)
    views = {one.id: [one, two, Node(3)], two.id: [one, two], replica.id: [one, two, replica]}
    cluster = Topology({node.id: member(node, views[node.id]) for node in (one, two, replica)})
    (finding,) = diagnose(cluster)
    assert (finding.kind, finding.nodes, finding.warning) == (ROLES, (replica.id,), True)
    assert finding.text.replace(" (00000000)", "") == (
        "127.0.0.1:7003 is a replica of 127.0.0.1:7001, but a master according to 127.0.0.1:7001; "
        "unknown according to 127.0.0.1:7002"
    )


def test_two_owners() -> None:
    one, two = Node(1, [*FIRST, 9000], epoch=1), Node(2, SECOND, epoch=2)
    cluster = Topology(
        {
            one.id: member(one, [one, Node(2, set(SECOND) - {9000}, epoch=2)]),
            two.id: member(two, [Node(1, FIRST, epoch=1), two]),
        }
    )
    found = diagnose(cluster)
    assert [(finding.kind, finding.slots) for finding in found] == [
        (CLAIMED_TWICE, (9000,)),
        (DISAGREEMENT, (9000,)),
    ]
    assert cluster.owner(9000) == two.id


def test_epochs_and_states() -> None:
    one, two = Node(1, FIRST, epoch=4), Node(2, SECOND, epoch=4)
    assert kinds(topology(one, two)) == [EPOCHS]
    cluster = topology(one, Node(2, SECOND, epoch=5))
    cluster.members[one.id] = member(one, [one, Node(2, SECOND, epoch=3)])
    cluster.members[one.id].state = "fail"
    assert kinds(cluster) == [EPOCHS, STATE]
    assert not blocking(diagnose(cluster))


def test_the_master_with_the_fewest_replicas() -> None:
    cluster = topology(Node(1, FIRST, epoch=1), Node(2, SECOND, epoch=2), Node(3, master=1))
    assert cluster.master_with_fewest_replicas("").id == node_id(2)
    assert cluster.master_with_fewest_replicas("", [node_id(2)]).id == node_id(1)


def test_a_new_replica_avoids_the_shards_of_its_host() -> None:
    cluster = topology(Node(1, FIRST), Node(2, SECOND, host="10.0.0.2"), Node(3, master=1))
    assert cluster.master_with_fewest_replicas("10.0.0.2").id == node_id(1)
