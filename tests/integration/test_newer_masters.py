"""A node in a cluster of Redis 8.8, which has commands and data types that it does not know."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from click.testing import CliRunner

from sentrio.cluster.operator.admin.commands import cluster as tool
from sentrio.cluster.operator.model.errors import EXIT_REFUSED
from sentrio.node.protocol import refusals
from sentrio.testing import Cluster, ClusterNode
from tests.conftest import require_newest
from tests.support.clients.wire import OK, Error, ask, call
from tests.support.deployments.clusters import OURS, REAL, make_cluster
from tests.support.deployments.servers import node_command


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Two masters of Redis, the first of which has a replica of ours."""
    with make_cluster([REAL, REAL, OURS], require_newest()) as nodes:
        yield nodes.form(2, {2: 0})


def count_failures(node: ClusterNode) -> int:
    return int(node.info("replication")["slave_failed_commands"])


def test_a_replica_follows_slots_that_move_away_and_back(cluster: Cluster) -> None:
    first, second, replica = cluster.nodes
    assert call(first, "MSET", "{b}1", 1, "{b}2", 2) == OK  # slot 3300
    for target, keys in ((second, 0), (first, 2)):
        cluster.wait_until(lambda keys=keys: call(replica, "DBSIZE") == 2 - keys, "the keys")
        call(target, "CLUSTER", "MIGRATION", "IMPORT", 3300, 3300)
        cluster.wait_until(lambda target=target: cluster.owner_of(3300) is target, "the move")
        cluster.wait_until(lambda keys=keys: call(replica, "DBSIZE") == keys, "the replica")
        cluster.wait_for_agreement()
    assert count_failures(replica) == 0


def test_a_replica_that_has_missed_a_write_is_not_promoted(cluster: Cluster) -> None:
    first, _, replica = cluster.nodes
    call(first, "ARSET", "{b}array", 0, "x")
    cluster.wait_until(lambda: count_failures(replica), "the failure")
    for how in ([], ["FORCE"]):
        assert ask(replica, "CLUSTER", "FAILOVER", *how) == Error(refusals.REPLICA_DIVERGED)
    entry = f"127.0.0.1:{replica.port}"
    for words in (["check", entry], ["failover", entry, "--yes"]):
        result = CliRunner().invoke(tool, words)
        assert result.exit_code
        assert "data differ" in " ".join(result.output.split())


def test_keys_of_unknown_types_are_named_before_a_move(cluster: Cluster) -> None:
    first, second, _ = cluster.nodes
    call(second, "ARSET", "{foo}array", 0, "x")  # slot 12182
    target = cluster.add(node_command())
    cluster.meet(target)
    cluster.wait_for_members(4)
    cluster.wait_for_agreement()
    words = ["reshard", f"127.0.0.1:{first.port}", "--from", second.id, "--to", target.id]
    result = CliRunner().invoke(tool, [*words, "--slots", "8192", "--yes"])
    assert result.exit_code == EXIT_REFUSED
    assert "{foo}array" in result.output
    assert "(array)" in result.output
    assert not target.myself().slots
    # `fix` does not continue such a move either.
    call(target, "CLUSTER", "SETSLOT", 12182, "IMPORTING", second.id)
    call(second, "CLUSTER", "SETSLOT", 12182, "MIGRATING", target.id)
    result = CliRunner().invoke(tool, ["fix", f"127.0.0.1:{first.port}", "--yes"])
    for node in (second, target):
        call(node, "CLUSTER", "SETSLOT", 12182, "STABLE")
    assert result.exit_code == EXIT_REFUSED
    assert "'{foo}array' (array)" in " ".join(result.output.split())


def test_a_replica_that_cannot_load_the_data_is_not_promoted(cluster: Cluster) -> None:
    second = cluster.nodes[1]
    call(second, "ARSET", "{foo}array", 0, "x")
    new = cluster.add(node_command())
    entry, address = (f"127.0.0.1:{node.port}" for node in (second, new))
    result = CliRunner().invoke(tool, ["add-node", address, entry, "--master-id", entry, "--yes"])
    assert result.exit_code == EXIT_REFUSED
    assert "'{foo}array' (array)" in " ".join(result.output.split())
    cluster.meet(new)
    cluster.wait_until(lambda: ask(new, "CLUSTER", "REPLICATE", second.id) == OK, "the master")
    for words in (["check", address, "--strict"], ["failover", address, "--yes", "--wait", "0.1"]):
        result = CliRunner().invoke(tool, words)
        assert result.exit_code
        assert f"{new.id[:8]}) is not connected to its master" in " ".join(result.output.split())


def test_a_new_replica_may_leave_out_unknown_types(cluster: Cluster) -> None:
    second = cluster.nodes[1]
    call(second, "VADD", "{foo}points", "VALUES", 2, 1, 0, "east")
    call(second, "SET", "{foo}kept", 1)
    new = cluster.add(node_command())
    entry, address = (f"127.0.0.1:{node.port}" for node in (second, new))
    words = ["add-node", address, entry, "--master-id", entry, "--yes"]
    assert "skip-unsupported-data" in CliRunner().invoke(tool, words).output
    call(new, "CONFIG", "SET", "skip-unsupported-data", "yes")
    result = CliRunner().invoke(tool, words)
    assert (result.exit_code, "'{foo}points'" in result.output) == (0, True), result.output
    cluster.wait_until(lambda: ask(new, "KEYS", "*") == [b"{foo}kept"], "the other key")
