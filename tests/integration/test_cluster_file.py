"""The cluster's file (nodes.conf): locked, read by either kind of server, refused when damaged."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from sentrio.node.protocol.slots import find_ranges
from sentrio.testing import Cluster, ClusterNode, wait_until
from sentrio.testing.cluster import summarize_topology
from tests.conftest import require_oracle
from tests.support.clients.wire import OK, Client, call
from tests.support.deployments.clusters import OURS, REAL, make_cluster
from tests.support.deployments.servers import node_command


@pytest.fixture
def mixed() -> Iterator[Cluster]:
    with make_cluster([OURS, REAL, OURS, REAL], require_oracle()) as cluster:
        yield cluster.form(2, {2: 1, 3: 0})


def config_of(node: ClusterNode) -> Path:
    return node.folder / "nodes.conf"


def end(node: ClusterNode) -> None:
    """Kill the node, as a crash would."""
    node.kill()


def test_either_kind_starts_from_the_file_of_the_other(mixed: Cluster) -> None:
    """A server that starts from the other kind's file continues as the same node."""
    real = require_oracle()
    facts = summarize_topology(mixed[0].view())
    names = [node.id for node in mixed.nodes]
    ours, theirs = mixed[2], mixed[3]
    end(ours)
    end(theirs)
    # 7.0 does not understand what 7.2 appends to an address.
    # The first line, with the checksum, stays: Redis must skip it.
    lines = config_of(ours).read_text().splitlines()
    plain = [" ".join(cut_address(word) for word in line.split()) for line in lines]
    config_of(ours).write_text("\n".join(plain) + "\n")
    ours.command, theirs.command = real, node_command()
    for node in (ours, theirs):
        node.launch()
    for node in (ours, theirs):
        node.wait_until_ready()
    mixed.wait_for_agreement()
    assert [node.id for node in mixed.nodes] == names
    assert summarize_topology(mixed[0].view()) == facts
    for node in (ours, theirs):
        node.wait_until_synchronized()


def cut_address(word: str) -> str:
    """Reduce an address to ``ip:port@bus``; return any other word unchanged."""
    return ",".join(word.split(",")[:1]) if "@" in word else word


@pytest.fixture
def alone() -> Iterator[ClusterNode]:
    with make_cluster([OURS]) as cluster:
        yield cluster[0]


def test_second_node_cannot_use_a_locked_cluster_file(alone: ClusterNode) -> None:
    other = ClusterNode(
        node_command(), "--cluster-config-file", str(config_of(alone)), name="second"
    )
    try:
        other.launch()
        assert other.wait_for_exit() == 1
        assert "is already used by a different Redis Cluster node" in other.log
    finally:
        other.stop()
    assert call(alone, "CLUSTER", "MYID")


@pytest.mark.parametrize("damage", ["half", "words", "bytes", "bit", "empty"])
def test_damaged_cluster_file_fails_startup(alone: ClusterNode, damage: str) -> None:
    call(alone, "CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    name = alone.id
    end(alone)
    content = config_of(alone).read_bytes()
    damaged = {
        "half": content[: len(content) // 4],
        "words": content.replace(b"myself", b"nonsense"),
        "bytes": b"\xff\x00" + content,
        "bit": content.replace(b"lastVoteEpoch 0", b"lastVoteEpoch 1"),
        "empty": b"",
    }[damage]
    config_of(alone).write_bytes(damaged)
    alone.launch()
    if damage == "empty":
        alone.wait_until_ready()  # a new node, as with Redis
        assert alone.id != name
        return
    assert alone.wait_for_exit() == 1
    assert "orrupt" in alone.log
    assert config_of(alone).read_bytes() == damaged
    config_of(alone).write_bytes(content)
    alone.start()
    assert alone.id == name
    assert find_ranges(alone.myself().slots) == [(0, 16383)]


def test_acknowledged_addslots_survives_a_kill(alone: ClusterNode) -> None:
    """A node that is killed right after its reply keeps its slots and its shard ID."""
    shard = call(alone, "CLUSTER", "MYSHARDID")
    assert isinstance(shard, bytes)
    assert len(bytes.fromhex(shard.decode())) == 20
    for turn in range(3):
        with Client(alone) as client:
            assert client("CLUSTER", "ADDSLOTS", turn) == OK
            alone.kill()
        alone.start()
        assert find_ranges(alone.myself().slots) == [(0, turn)]
        assert call(alone, "CLUSTER", "MYSHARDID") == shard


def test_startup_claims_unassigned_slots_that_have_keys(alone: ClusterNode) -> None:
    """A node that finds keys of unassigned slots takes ownership of these slots."""
    call(alone, "CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    wait_until(lambda: alone.is_up, "the cluster's being up")
    assert call(alone, "SET", "foo", "bar") == OK
    assert call(alone, "SAVE") == OK
    end(alone)
    config_of(alone).unlink()
    alone.start()
    assert "I have keys for unassigned slot 12182. Taking ownership of it." in alone.log
    assert alone.myself().slot_set == {12182}


def test_reset(alone: ClusterNode) -> None:
    name = alone.id
    call(alone, "CLUSTER", "SET-CONFIG-EPOCH", 7)
    call(alone, "CLUSTER", "ADDSLOTS", 1)
    call(alone, "CLUSTER", "RESET")
    assert alone.id == name
    assert alone.myself().slots == 0
    assert alone.myself().epoch == 7
    call(alone, "CLUSTER", "RESET", "HARD")
    assert alone.id != name
    assert alone.myself().epoch == 0
    assert alone.cluster_info()["cluster_current_epoch"] == "0"
