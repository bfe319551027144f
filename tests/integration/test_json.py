"""JSON documents in files, on replicas, in a cluster, and in the operator's tools."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from sentrio.testing import Cluster, ServerProcess, wait_until
from tests.conftest import StartServer, require_oracle
from tests.support.clients.wire import NULL_BULK, OK, Client, Error
from tests.support.deployments.clusters import run_tool
from tests.support.operator.backups import back_up, expect, restore
from tests.support.samples.modules import LOAD_EXAMPLES

KEYS: Final = ("{j}small", "{j}large")


def fill(server: ServerProcess, rows: int = 1000) -> object:
    """Store a small document and a hot one, and return their texts."""
    for key, count in zip(KEYS, (1, rows), strict=True):
        server.call("JSON.SET", key, "$", json.dumps({"n": 1.0, "a": ["é" * 10] * count}))
    return change(server)


def change(server: ServerProcess) -> object:
    for key in KEYS:
        server.call("JSON.NUMINCRBY", key, "$.n", 1)
        server.call("JSON.ARRAPPEND", key, "$.a", "{}")
    return read(server)


def read(server: ServerProcess) -> object:
    return server.call("JSON.MGET", *KEYS, ".")


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(shards=2, replicas=0, sentinels=1) as cluster:
        yield cluster


def test_restart_from_a_snapshot_and_from_the_log(start_node: StartServer) -> None:
    server = start_node("--aof-use-rdb-preamble", "no")
    texts = fill(server)
    server.call("SAVE")
    server.kill()
    server.start()
    assert read(server) == texts

    change(server)
    server.call("CONFIG", "SET", "appendonly", "yes")
    rewritten = {"aof_rewrites": "1", "aof_rewrite_in_progress": "0"}
    wait_until(lambda: rewritten.items() <= server.info().items(), "the base of the log")
    texts = change(server)
    server.directives += ["--appendonly", "yes"]
    server.kill()
    server.start()
    assert read(server) == texts


def test_replica(start_node: StartServer) -> None:
    master = start_node("--repl-diskless-sync-delay", "0")
    fill(master)
    replica = start_node("--replicaof", master.host, str(master.port))
    replica.wait_until_synchronized()
    texts = change(master)
    wait_until(lambda: read(replica) == texts, "the changes on the replica")


def test_only_slow_reads_are_offloaded(start_node: StartServer) -> None:
    server = start_node()
    server.call("JSON.SET", "k", "$", json.dumps([{"n": 1, "text": "x" * 5000}] * 2000))
    for path, children in [("$[0].n", "1"), ("$[0].n", "1"), ("$[:1]..n", "2")]:  # cold, then hot
        assert server.call("JSON.GET", "k", path) == "[1]"
        assert server.info("everything")["total_slow_reads"] == children


def test_several_shards_through_the_router(cluster: Cluster) -> None:
    assert cluster.master_of("a") is not cluster.master_of("b")
    account = json.dumps({"n": 10, "history": [0] * 1000})
    with Client(cluster.router) as client:
        assert client("JSON.MSET", "a", "$", account, "b", "$", account) == OK
        assert isinstance(client("JSON.MSET", "a", "$.n", 0, "b", "$.n", "{"), Error)
        assert client("JSON.MGET", "a", "missing", "b", "n") == [b"10", NULL_BULK, b"10"]
        client("MULTI")
        client("JSON.NUMINCRBY", "a", "n", -3)
        client("JSON.NUMINCRBY", "b", "n", 3)
        assert client("EXEC") == [b"7", b"13"]
        assert client("JSON.MGET", "a", "b", "$.n") == [b"[7]", b"[13]"]


def test_slot_move(cluster: Cluster) -> None:
    source = cluster.master_of(KEYS[0])
    (target,) = (node for node in cluster.nodes if node is not source)
    texts = fill(source)
    slot = source.call("CLUSTER", "KEYSLOT", KEYS[0])
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.id)
    wait_until(lambda: source.call("CLUSTER", "COUNTKEYSINSLOT", slot) == 0, "the move")
    cluster.wait_for_agreement()
    assert read(target) == texts


def test_a_backup_carries_any_module_type(
    cluster: Cluster, start_node: StartServer, tmp_path: Path
) -> None:
    server = start_node(*LOAD_EXAMPLES)
    texts = fill(server, rows=50_000)  # too large for a batch
    server.call("TALLY.ADD", "votes", "tea", 2)
    expect(back_up(server, tmp_path / "backup"))
    refusal = restore(cluster.nodes[0], tmp_path / "backup", "--replace", "--yes")
    expect(refusal, 4, "1 key of the type tally-map")
    server.call("FLUSHALL")
    expect(restore(server, tmp_path / "backup", "--yes"))
    assert read(server) == texts
    assert server.call("TALLY.TOP", "votes") == ["tea", 2]
    assert server.call("DBSIZE") == 3


def test_a_server_without_the_module_gets_no_documents() -> None:
    with (
        Cluster(shards=1, replicas=0, sentinels=0) as plain,
        Cluster.of([require_oracle()]) as other,
    ):
        (master,) = plain.nodes
        fill(master)
        words = [other.nodes[0].endpoint, master.endpoint, "--master-id", master.id]
        expect(run_tool("add-node", *words, "--yes", "--json"), 4, "has JSON documents")
