"""Filters and sketches in files, on replicas, in a cluster, and in the operator's tools."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from sentrio.testing import Cluster, ServerProcess, wait_until
from tests.conftest import StartServer, require_oracle
from tests.support.clients.wire import OK, Client, Error
from tests.support.deployments.clusters import run_tool
from tests.support.operator.backups import back_up, expect, restore

KEYS: Final = ("{f}bloom", "{f}cuckoo", "{f}sketch")


def change(server: ServerProcess, first: int) -> object:
    """Add items from ``first`` on, so that both filters grow, and return the payloads."""
    bloom, cuckoo, sketch = KEYS
    items = range(first, first + 200)
    with Client(server) as client:
        client("BF.MADD", bloom, *items)
        client("CF.INSERT", cuckoo, "CAPACITY", 64, "ITEMS", *items)
        client("CF.DEL", cuckoo, first)
        client("CMS.INITBYDIM", sketch, 100, 3)
        client("CMS.INCRBY", sketch, *items)
    return read(server)


def read(server: ServerProcess) -> object:
    with Client(server) as client:
        payloads = [client("DUMP", key) for key in KEYS]
    assert all(isinstance(each, bytes) for each in payloads)
    return payloads


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(shards=2, replicas=0, sentinels=1) as cluster:
        yield cluster


def test_replica_and_restart_with_other_directives(start_node: StartServer) -> None:
    master = start_node("--repl-diskless-sync-delay", "0", "--aof-use-rdb-preamble", "no")
    change(master, 0)
    master.call("CONFIG", "SET", "appendonly", "yes")
    rewritten = {"aof_rewrites": "1", "aof_rewrite_in_progress": "0"}
    wait_until(lambda: rewritten.items() <= master.info().items(), "the base of the log")
    limits = ["--bf-max-bytes", "1", "--cf-max-expansions", "1"]
    replica = start_node("--replicaof", master.host, str(master.port), *limits)
    replica.wait_until_synchronized()
    payloads = change(master, 1000)
    wait_until(lambda: read(replica) == payloads, "the changes on the replica")
    master.directives += ["--appendonly", "yes", *limits]
    master.kill()
    master.start()
    assert read(master) == payloads


@pytest.mark.long
def test_several_shards_through_the_router(cluster: Cluster) -> None:
    assert cluster.master_of("a") is not cluster.master_of("b")
    with Client(cluster.router) as client:
        for key in "ab":
            client("CMS.INITBYDIM", key, 100, 3)
            client("CMS.INCRBY", key, "x", 2)
        assert client("CMS.MERGE", "a", 2, "a", "b", "WEIGHTS", 1, 10) == OK
        assert client("CMS.QUERY", "a", "x") == [22]
        assert client("CMS.MERGE", "a", 3, "b") == Error(b"CMS: wrong number of keys")
        script = "return {redis.call('BF.ADD', KEYS[1], 1), redis.call('CF.ADD', KEYS[2], 1)}"
        assert client("EVAL", script, 2, "{a}bloom", "{b}cuckoo") == [1, 1]
        assert client("CF.COUNT", "{b}cuckoo", 1) == 1


def test_slot_move_and_backup(cluster: Cluster, start_node: StartServer, tmp_path: Path) -> None:
    source = cluster.master_of(KEYS[0])
    (target,) = (node for node in cluster.nodes if node is not source)
    payloads = change(source, 0)
    slot = source.call("CLUSTER", "KEYSLOT", KEYS[0])
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.id)
    wait_until(lambda: source.call("CLUSTER", "COUNTKEYSINSLOT", slot) == 0, "the move")
    cluster.wait_for_agreement()
    assert read(target) == payloads
    expect(back_up(target, tmp_path / "backup"))
    server = start_node()
    expect(restore(server, tmp_path / "backup", "--yes"))
    assert read(server) == payloads


@pytest.mark.long
def test_a_server_without_the_module_gets_no_filters() -> None:
    with (
        Cluster(shards=1, replicas=0, sentinels=0) as plain,
        Cluster.of([require_oracle()]) as other,
    ):
        (master,) = plain.nodes
        change(master, 0)
        words = [other.nodes[0].endpoint, master.endpoint, "--master-id", master.id]
        expect(run_tool("add-node", *words, "--yes", "--json"), 4, "has filters or sketches")
