"""`sentrio cluster form`, on Redis's nodes. `tests/production/` runs it on ours."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
from redis.cluster import RedisCluster

from sentrio.testing import SENTRIO, ClusterNode, free_port, scale_timeout
from tests.conftest import require_oracle
from tests.support.clients.wire import call
from tests.support.deployments.clusters import (
    OURS,
    Outcome,
    make_cluster,
    nodes_running,
    read_keys,
    run_tool,
)


@pytest.fixture
def nodes() -> Iterator[list[ClusterNode]]:
    with nodes_running(require_oracle(), 6, "--cluster-node-timeout", "2000") as nodes:
        yield nodes


def list_arguments(nodes: Sequence[ClusterNode]) -> list[str]:
    return ["form", *(node.endpoint for node in nodes), "--replicas", "1", "--yes"]


def form(nodes: Sequence[ClusterNode], *words: str, state: Path | None = None) -> Outcome:
    return run_tool(*list_arguments(nodes), *words, state=state)


def count_slots(nodes: Sequence[ClusterNode]) -> list[int]:
    return sorted(len(node.view().own.slot_set) for node in nodes)


@pytest.mark.long
def test_concurrent_runs_create_grow_and_prune(nodes: list[ClusterNode], tmp_path: Path) -> None:
    absent = f"127.0.0.1:{free_port()}"
    early = form(nodes[:4], absent)
    assert (early.code, "until all nodes answer" in early.stdout) == (3, True), early
    command = [*SENTRIO, "cluster", *list_arguments(nodes[:4])]
    runs = [subprocess.Popen(command, stdout=subprocess.PIPE, text=True) for _ in range(3)]
    outputs = [run.communicate(timeout=scale_timeout(90))[0] for run in runs]
    assert [run.returncode for run in runs] == [0, 0, 0], outputs
    assert sum("Nothing to do" in output for output in outputs) == 2

    keys = {b"key:%d" % number for number in range(500)}
    with RedisCluster(*nodes[0].address) as client:
        for key in keys:
            client.set(key, 1)
    assert "2 shards to 3" in form(nodes, "--dry-run").stdout
    assert count_slots(nodes) == [0, 0, 0, 0, 8192, 8192]
    grown = form(nodes, absent, "--json", state=tmp_path)
    assert (grown.code, grown.document["missing"]) == (1, [absent]), grown
    assert count_slots(nodes) == [0, 0, 0, 5461, 5461, 5462]
    # Shares that the operator has chosen stay, and so do members that an old list lacks.
    moved = run_tool(
        "reshard", nodes[0].endpoint, "--to", nodes[0].id, "--slots", "16000-16099", "--yes"
    )
    assert moved.code == 0, moved
    assert "Nothing to do" in form(nodes[:4], state=tmp_path).stdout

    assert form(nodes[:4], absent, "--prune").code == 3
    pruned = form(nodes[:4], "--prune", state=tmp_path)
    assert pruned.code == 0, pruned
    assert count_slots(nodes) == [0, 0, 0, 0, 8192, 8192]
    assert set().union(*(read_keys(node) for node in nodes if node.view().own.slots)) == keys

    replica = next(node for node in nodes[:4] if node.view().own.master)
    master = replica.view().own.master
    call(replica, "CLUSTER", "RESET", "HARD")
    assert form(nodes[:4]).code == 0
    assert replica.view().own.master == master
    assert len(nodes[0].view().lines) == 4


@pytest.mark.long
def test_a_node_that_the_cluster_has_not_met_back_still_joins() -> None:
    """A handshake that times out on one side leaves such a node."""
    with make_cluster([OURS] * 2) as cluster:
        member, new = cluster.form(1).nodes
        member.call("CLUSTER", "FORGET", new.id)
        outcome = run_tool("add-node", new.endpoint, member.endpoint, "--yes")
        assert outcome.code == 0, outcome
        assert new.id in member.view().members()
