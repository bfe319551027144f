"""Slots move under synchronous replication, with real processes, the tool, Redis and Valkey.

`tests/simulation/test_sync_slots.py` has the faults.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from sentrio.node.client.info import parse_info
from sentrio.node.protocol.slots import SLOTS
from sentrio.testing import Cluster, ClusterNode
from tests.conftest import require_newest, require_valkey
from tests.integration.test_slot_migration import migrate
from tests.support.clients.wire import OK, call
from tests.support.deployments.clusters import OURS, REAL, Books, ask_owner, make_cluster, run_tool

SLOT = "3300"  # of the key "b"


def count_members(node: ClusterNode) -> int:
    return int(parse_info(node.call("INFO", "replication")).get("sync_replicas", -1)) + 1


@contextmanager
def synchronous(cluster: Cluster) -> Iterator[None]:
    """Switch synchronous replication on for our nodes, with a sentinel that only stores records."""
    with Cluster(shards=1, replicas=0, sentinels=1, sync_replication=False) as other:
        settings = ("sync-sentinels", other.sentinels[0].endpoint, "sync-replication", "yes")
        for node in reversed(cluster.nodes):
            if node.is_ours:
                node.call("CONFIG", "SET", *settings)
        yield


def tool(*words: str, key_by_key: bool = False) -> None:
    outcome = run_tool(*words, key_by_key=key_by_key)
    assert outcome.code == 0, outcome


@pytest.mark.long
def test_the_tool_reshapes_a_cluster_under_load() -> None:
    with (
        make_cluster([OURS] * 6, directives=("--appendonly", "yes")) as cluster,
        synchronous(cluster),
    ):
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
        # The sentinel does not monitor the cluster, so no failover is possible.
        assert "No failover: All keys are served" in run_tool("check", entry).stdout


@pytest.mark.parametrize("program", ["valkey", pytest.param("redis", marks=pytest.mark.long)])
def test_other_servers_replicate_the_log_and_exchange_slots(program: str) -> None:
    """The other master and the replica of our master are real servers."""
    real = require_valkey() if program == "valkey" else require_newest()
    words = ("--appendonly", "yes")
    with make_cluster([OURS, REAL, REAL], real, words) as cluster, synchronous(cluster):
        ours, theirs, replica = cluster.form([SLOTS // 2, SLOTS // 2], {2: 0}).nodes
        assert ask_owner(cluster, "b", "SET", "b", "1") == OK
        for source, target in ((ours, theirs), (theirs, ours)):
            if program == "valkey":
                assert migrate(cluster, source, target, SLOT, SLOT) == b"success"
            else:
                target.call("CLUSTER", "SETSLOT", SLOT, "IMPORTING", source.id)
                source.call("CLUSTER", "SETSLOT", SLOT, "MIGRATING", target.id)
                source.call("MIGRATE", target.ip, target.port, "b", 0, 5000)
                for node in (target, source):
                    node.call("CLUSTER", "SETSLOT", SLOT, "NODE", target.id)
            cluster.wait_for_agreement()
            assert call(target, "GET", "b") == b"1"
        replica.wait_until_synchronized()
        assert "cmdstat_echo" in parse_info(replica.call("INFO", "commandstats"))
        assert "CRITICAL" not in replica.log_path.read_text()
