"""A managed cluster, from its creation on, with real processes and both resharding tools.

`tests/simulation/test_sync_slots.py` and `test_catalog.py` have the faults.
"""

from __future__ import annotations

import subprocess

import pytest

from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.info import parse_info
from sentrio.testing import Cluster, ClusterNode, ServerProcess
from sentrio.testing.errors import StartFailed
from tests.conftest import require_newest, require_valkey
from tests.plugins.suites import long
from tests.support.deployments.clusters import (
    OURS,
    Books,
    make_cluster,
    make_managed_cluster,
    run_tool,
)


def count_members(node: ClusterNode) -> int:
    return int(parse_info(node.call("INFO", "replication")).get("sync_replicas", -1)) + 1


def tool(*words: str, key_by_key: bool = False) -> None:
    outcome = run_tool(*words, key_by_key=key_by_key)
    assert outcome.code == 0, outcome


@pytest.mark.long
def test_the_tool_reshapes_a_cluster_under_load() -> None:
    with make_managed_cluster(6) as cluster:
        entry = cluster.nodes[0].endpoint
        tool("create", *(node.endpoint for node in cluster.nodes), "--replicas", "1", "--yes")
        first, second, third = (node for node in cluster.nodes if node.myself().slots)
        cluster.wait_until(
            lambda: [count_members(node) for node in (first, second, third)] == [2, 2, 2], "sets"
        )
        (heir,) = (node for node in cluster.nodes if node.myself().master == first.id)
        reshard = ("reshard", entry, "--yes", "--from", first.id, "--to", second.id, "--slots")
        with Books(cluster.nodes) as books:
            tool(*reshard, "2000")
            tool(*reshard, "300", key_by_key=True)
            slot = first.myself().slots.bit_length() - 1
            second.call("CLUSTER", "SETSLOT", slot, "IMPORTING", first.id)
            first.call("CLUSTER", "SETSLOT", slot, "MIGRATING", second.id)
            tool("failover", heir.endpoint, "--yes")
            assert slot in heir.myself().migrating
            tool("fix", entry, "--yes")
            assert second.myself().slots >> slot & 1
            tool(
                "reshard",
                entry,
                "--yes",
                "--from",
                third.id,
                "--to",
                second.id,
                "--slots",
                str(third.myself().slots.bit_count()),
            )
            cluster.wait_until(lambda: count_members(second) == 4, "the empty shard's nodes")
            tool("del-node", entry, third.id, "--yes")
            cluster.wait_until(lambda: count_members(second) == 3, "a smaller set")
        books.audit([heir, second])


@pytest.mark.long
def test_redis_cli_does_all_but_create() -> None:
    with make_managed_cluster(4, "--cluster-allow-replica-migration", "no") as cluster:
        first, *_, new = cluster.nodes
        founders = [node.endpoint for node in cluster.nodes[:3]]

        def run(*words: str) -> str:
            command = ["redis-cli", "--cluster", *words, "--cluster-yes"]
            done = subprocess.run(
                command, capture_output=True, text=True, input="yes\n", check=False
            )
            assert done.returncode == (words[0] == "create"), done.stdout
            return done.stdout

        assert "sentrio cluster create" in run("create", *founders)
        tool("create", *founders, "--yes")
        first.call("SET", "", "of slot 0")
        run("add-node", new.endpoint, first.endpoint)
        for source, target in ((first, new), (new, first)):
            cluster.wait_for_agreement()
            ends = ("--cluster-from", source.id, "--cluster-to", target.id)
            run("reshard", first.endpoint, *ends, "--cluster-slots", "3")
            assert target.call("GET", "") == "of slot 0"
        first.call("CLUSTER", "SETSLOT", 0, "MIGRATING", new.id)
        cluster.wait_for_agreement()
        run("fix", first.endpoint)
        run("del-node", first.endpoint, new.id)
        run("check", first.endpoint)


@pytest.mark.long
def test_an_interrupted_creation_is_completed_with_the_nodes_in_any_order() -> None:
    with make_managed_cluster(3) as cluster:
        last = cluster.nodes[-1]
        cluster.sentinels[0].kill()
        with pytest.raises(ErrorReply, match="until all sync-sentinels answer"):
            last.call("CLUSTER", "BOOTSTRAP", last.id, last.call("CLUSTER", "MYSHARDID"), "0-1")
        cluster.sentinels[0].start()
        tool("create", *(node.endpoint for node in cluster.nodes), "--yes")
        cluster.wait_until_healthy()


def test_the_kind_of_a_cluster_is_fixed() -> None:
    with make_managed_cluster(1) as managed, make_cluster([OURS]) as plain:
        (ours,), (other,) = managed.nodes, plain.nodes
        outcome = run_tool("form", ours.endpoint, other.endpoint, "--yes")
        assert "has none" in " ".join((outcome.stdout + outcome.stderr).split())
        for cluster in (managed, plain):
            cluster.form(1)
        for node, setting in (
            (ours, ("sync-replication", "no")),
            (ours, ("sync-sentinels", "")),
            (other, ("sync-sentinels", managed.sentinels[0].endpoint)),
        ):
            with pytest.raises(ErrorReply, match="stays managed or plain"):
                node.call("CONFIG", "SET", *setting)
        with pytest.raises(ErrorReply, match="needs a managed cluster"):
            other.call("CLUSTER", "SETTINGS")
        for node in (ours, other):
            node.terminate()
        files = [(node.folder / "nodes.conf").read_bytes() for node in (other, ours)]
        for node, content, kind in zip((ours, other), files, ("plain", "managed"), strict=True):
            (node.folder / "nodes.conf").write_bytes(content)
            with pytest.raises(StartFailed, match=f"belongs to a {kind} cluster"):
                node.start()
            assert (node.folder / "nodes.conf").read_bytes() == content


@pytest.mark.parametrize("program", ["valkey", long("redis")])
def test_other_servers_follow_a_node_by_psync(program: str) -> None:
    real = require_valkey() if program == "valkey" else require_newest()
    with make_managed_cluster(2) as cluster, ServerProcess(real) as follower:
        source, target = cluster.form(2).nodes
        follower.call("REPLICAOF", target.ip, target.port)
        follower.wait_until_synchronized()
        slot = ("--from", source.id, "--to", target.id, "--slots", "1")
        tool("reshard", source.endpoint, "--yes", *slot, key_by_key=True)
        target.call("SET", "a", 1)
        cluster.wait_until(lambda: follower.call("GET", "a") == "1", "the write")
        assert "cmdstat_echo" in follower.info("commandstats")
        assert "CRITICAL" not in follower.log


@pytest.mark.long
def test_recovery_with_the_one_sentinel_that_is_left() -> None:
    with Cluster(shards=2) as cluster:
        cluster.router.call("MSET", "a", 1, "b", 2)
        left, *lost = cluster.sentinels
        master = cluster.master_of("a")
        for sentinel in lost:
            sentinel.kill()
        cluster.wait_until(lambda: master.info()["sync_sentinels_ok"] == "1", "the loss")
        tool("recover", master.endpoint, "--sentinel", left.endpoint, "--yes")
        master.kill()
        assert cluster.router.call("MGET", "a", "b") == ["1", "2"]
