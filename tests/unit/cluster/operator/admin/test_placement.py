"""The roles that `sentrio cluster form` gives to the nodes of an existing cluster."""

from __future__ import annotations

from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from sentrio.cluster.operator.admin.placement import PlacedNode, choose_masters, plan_attachments
from tests.unit.cluster.operator.admin.plans import apply_plan, list_domains


def make_ring(hosts: int, replicas: int) -> list[PlacedNode]:
    """Return a shard for each host, with its replicas on the following hosts."""
    return [
        PlacedNode(f"{n}.{k}", f"h{(n + k) % hosts}", f"{n}.0" if k else "", 0 if k else 100)
        for n in range(hosts)
        for k in range(replicas + 1)
    ]


@given(st.integers(3, 6), st.integers(1, 2))
def test_the_nodes_of_one_new_host_end_up_in_different_shards(hosts: int, replicas: int) -> None:
    new = [PlacedNode(f"new{k}", "new") for k in range(replicas + 1)]
    shards = apply_plan([*make_ring(hosts, replicas), *new], hosts + 1, replicas)
    assert [len(shard) for shard in shards] == [replicas + 1] * (hosts + 1)
    assert [len(domains) for domains in list_domains(shards)] == [replicas + 1] * (hosts + 1)


@given(st.integers(4, 7), st.data())
def test_rebuilt_hosts_fill_the_gaps(hosts: int, data: st.DataObject) -> None:
    lost = data.draw(st.sets(st.integers(0, hosts - 1), min_size=1, max_size=2))
    ring = make_ring(hosts, 2)
    nodes = [PlacedNode(f"new-{n.id}", n.domain) for n in ring if int(n.domain[1:]) in lost]
    for number in range(hosts):
        first, *rest = [n for n in ring[3 * number :][:3] if int(n.domain[1:]) not in lost]
        nodes += [
            replace(first, master="", slots=100),
            *(replace(n, master=first.id) for n in rest),
        ]
    shards = apply_plan(data.draw(st.permutations(nodes)), hosts, 2)
    assert [len(domains) for domains in list_domains(shards)] == [3] * hosts


def test_complete_cluster_needs_no_attachments() -> None:
    nodes = make_ring(3, 1)
    assert plan_attachments(nodes, choose_masters(nodes, 3), 1) == []


def test_down_replica_causes_no_reassignment() -> None:
    nodes = [
        PlacedNode("a", "h0", slots=1),
        PlacedNode("down", "h1", "a", is_up=False),
        PlacedNode("only", "h2", "a"),
        PlacedNode("b", "h1", slots=1),
    ]
    assert plan_attachments(nodes, ["a", "b"], 1) == []


def test_shards_get_replicas_even_on_a_single_host() -> None:
    nodes = [PlacedNode("a", "h", slots=1), *(PlacedNode(name, "h") for name in "bcde")]
    assert [len(shard) for shard in apply_plan(nodes, 2, 1)] == [3, 2]


def test_an_interrupted_run_keeps_its_new_master() -> None:
    nodes = [
        *make_ring(3, 1),
        PlacedNode("x", "h3"),
        PlacedNode("y", "h4"),
        PlacedNode("z", "h5", "y"),
    ]
    assert choose_masters(nodes, 4)[-1] == "y"


def test_shrinking_keeps_the_shards_that_lose_the_fewest_nodes() -> None:
    nodes = [replace(n, is_leaving=n.id in ("0.0", "0.1", "1.0")) for n in make_ring(3, 1)]
    assert choose_masters(nodes, 2) == ["2.0", "1.0"]
