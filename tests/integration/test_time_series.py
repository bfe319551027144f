"""Time series in files, on replicas, and in a cluster."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from sentrio.testing import Cluster, ServerProcess, wait_until
from tests.conftest import StartServer
from tests.support.clients.wire import OK, Client, Error, Simple
from tests.support.operator.backups import back_up, expect, restore
from tests.support.operator.migrations import IN_SYNC, QUICK_SYNC, Migration


def create(server: ServerProcess, key: str) -> None:
    """Create a series, and a rule that counts its samples."""
    for each in (key, f"{key}:counts"):
        server.call("TS.CREATE", each, "CHUNK_SIZE", 64, "LABELS", "of", key)
    server.call("TS.CREATERULE", key, f"{key}:counts", "AGGREGATION", "count", 10)


def add(server: ServerProcess, key: str, times: range) -> None:
    server.call("TS.MADD", *(word for at in times for word in (key, at, f"{at}.3")))


def read_counts(server: ServerProcess, key: str) -> object:
    return server.call("TS.RANGE", f"{key}:counts", "-", "+", "LATEST")


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(shards=2, replicas=0, sentinels=1) as cluster:
        yield cluster


def test_replica_restart_and_slow_reads(start_node: StartServer) -> None:
    master = start_node("--repl-diskless-sync-delay", "0", "--aof-use-rdb-preamble", "no")
    create(master, "s")
    add(master, "s", range(15))
    replica = start_node("--replicaof", master.host, str(master.port))
    replica.wait_until_synchronized()
    master.call("CONFIG", "SET", "appendonly", "yes")
    rewritten = {"aof_rewrites": "1", "aof_rewrite_in_progress": "0"}
    wait_until(lambda: rewritten.items() <= master.info().items(), "the base of the log")
    master.call("RENAME", "s", "t")
    add(master, "t", range(15, 25))
    counts = [[0, "10"], [10, "10"], [20, "5"]]
    wait_until(lambda: read_counts(replica, "s") == counts, "the changes on the replica")
    master.directives += ["--appendonly", "yes"]
    master.kill()
    master.start()
    assert read_counts(master, "s") == counts

    assert master.info("everything")["total_slow_reads"] == "0"
    master.call("TS.ADD", "t", 999, 1)
    master.call("CONFIG", "SET", "slow-read-threshold", 0)
    long_range = ("-", "+", "AGGREGATION", "count", 1, "EMPTY")
    rows = [[at, "1" if at < 25 or at == 999 else "0"] for at in range(1000)]
    assert master.call("TS.RANGE", "t", *long_range) == rows
    _, source = master.call("TS.MRANGE", *long_range, "FILTER", "of=s")
    assert source == ["t", [], rows]
    assert master.info("everything")["total_slow_reads"] == "2"


def test_several_shards_through_the_router(cluster: Cluster) -> None:
    assert cluster.master_of("a") is not cluster.master_of("b")
    router = cluster.router
    for key in ("{a}", "{b}"):
        create(router, key)
    with Client(router) as client:
        missing = Error(b"ERR TSDB: the key is not a TSDB key")
        samples: list[str | int] = ["{a}", 1, 1, "{b}", 1, 2, "{b}x", 1, 1, "{a}", 11, 4]
        assert client("TS.MADD", *samples) == [1, 1, missing, 11]
        assert client("TS.MADD", *samples[:-1]) == client("TS.MADD", "{a}", 1, 1, "{a}")
        assert client("TS.NRANGE", 2, "{a}", "{b}", 1, 1) == [[1, [Simple(b"1"), Simple(b"2")]]]
        client("MULTI")
        client("TS.ADD", "{a}", 21, 1)
        client("TS.ADD", "{b}", 21, 1)
        assert client("EXEC") == [21, 21]
        # The first run, on one shard, is rolled back together with the rule's bucket.
        script = "redis.call('TS.ADD', '{a}', 31, 1) return redis.call('TS.ADD', '{b}', 22, 1)"
        assert client("EVAL", script, 0) == 22
    assert read_counts(router, "{a}") == [[0, "1"], [10, "1"], [20, "1"], [30, "1"]]
    assert read_counts(router, "{b}") == [[0, "1"], [20, "2"]]
    query = ("FILTER", "of=({a},{b})")
    assert router.call("TS.QUERYINDEX", query[1]) == ["{a}", "{a}:counts", "{b}", "{b}:counts"]
    grouped = router.call("TS.MRANGE", 1, 1, *query, "GROUPBY", "of", "REDUCE", "sum")
    assert grouped == [["of={a}", [], [[1, "1"]]], ["of={b}", [], [[1, "2"]]]]

    router.call("RENAME", "{a}", "{b}moved")
    assert router.call("TS.ADD", "{b}moved", 41, 1) == 41
    assert router.call("TS.GET", "{a}:counts", "LATEST") == [40, "1"]


def test_a_rule_waits_while_its_keys_move_one_by_one(cluster: Cluster) -> None:
    source = cluster.master_of("{m}")
    (target,) = (node for node in cluster.nodes if node is not source)
    create(source, "{m}")
    add(source, "{m}", range(5))
    keys = "{m}", "{m}old"
    source.call("SET", "{m}old", 1)
    slot = source.call("CLUSTER", "KEYSLOT", "{m}")
    target.call("CLUSTER", "SETSLOT", slot, "IMPORTING", source.id)
    source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target.id)
    source.call("MIGRATE", target.host, target.port, "{m}:counts", 0, 60_000)
    with Client(source) as client:
        refusal = Error(b"TRYAGAIN Multiple keys request during rehashing of slot")
        assert client("TS.ADD", "{m}", 10, 1) == client("TS.MADD", "{m}", 10, 1) == refusal
        assert client("RENAME", "{m}", "{m}old") == refusal
        assert client("MIGRATE", target.host, target.port, "", 0, 60_000, "KEYS", *keys) == OK
    for node in (target, source):
        node.call("CLUSTER", "SETSLOT", slot, "NODE", target.id)
    cluster.wait_for_agreement()
    add(target, "{m}", range(10, 11))
    assert read_counts(target, "{m}") == [[0, "5"], [10, "1"]]


def test_restored_rules_across_slots_continue(
    cluster: Cluster, start_node: StartServer, tmp_path: Path
) -> None:
    server, router = start_node(), cluster.router
    create(server, "single")
    create(server, "gone")
    add(server, "single", range(15))
    server.call("DEL", "gone")
    expect(back_up(server, tmp_path / "backup"))
    expect(restore(cluster.nodes[0], tmp_path / "backup", "--replace", "--yes"))
    with Client(cluster.master_of("single")) as client:
        refusal = client("TS.ADD", "single", 20, 1)
        assert isinstance(refusal, Error)
        assert refusal.text.startswith(b"REFUSED The command needs the linked key 'single:counts'")
    add(router, "single", range(15, 25))
    assert read_counts(router, "single") == [[0, "10"], [10, "10"], [20, "5"]]
    assert read_counts(router, "gone") == []


def test_a_migration_follows_rules_across_slots(
    cluster: Cluster, start_node: StartServer, tmp_path: Path
) -> None:
    source, router = start_node(*QUICK_SYNC), cluster.router
    router.call("FLUSHALL")
    for key in ("replayed", "copied"):
        create(source, key)
    with Migration(tmp_path, source.endpoint, router.endpoint) as migration:
        migration.expect(IN_SYNC)
        add(source, "replayed", range(25))
        with Client(source) as client:  # after RESTORE, the migration skips the samples
            client("MULTI")
            client("RESTORE", "copied", 0, dump(source, "copied"), "REPLACE")
            client("TS.MADD", "copied", 1, 1, "copied", 11, 1)
            client("EXEC")
        migration.finish("finish\n")
    assert read_counts(router, "replayed") == [[0, "10"], [10, "10"], [20, "5"]]
    assert read_counts(router, "copied") == [[0, "1"], [10, "1"]]


@pytest.mark.long
def test_a_migration_follows_a_clusters_transactions_without_a_new_copy(
    cluster: Cluster, start_node: StartServer, tmp_path: Path
) -> None:
    router, target = cluster.router, start_node()
    router.call("FLUSHALL")
    create(router, "old")
    # The changes of definitions that are this large are logged as deltas.
    router.call("FT.CREATE", "large", "SCHEMA", "n" * 5000, "NUMERIC")
    with Migration(tmp_path, cluster.masters[0].endpoint, target.endpoint) as migration:
        migration.expect(IN_SYNC)
        router.call("FT.CREATE", "later", "SCHEMA", "n", "NUMERIC")
        add(router, "old", range(15))
        router.call("RENAME", "old", "new")
        add(router, "new", range(15, 25))
        migration.finish("finish\n")
        assert "Copying again" not in migration.output
    assert read_counts(target, "old") == [[0, "10"], [10, "10"], [20, "5"]]
    assert target.call("FT._LIST") == ["large", "later"]


@pytest.mark.long
def test_a_migration_keeps_a_new_rule_whose_destinations_shard_lags(
    cluster: Cluster, start_node: StartServer, tmp_path: Path
) -> None:
    router, target = cluster.router, start_node()
    router.call("FLUSHALL")
    with Migration(tmp_path, cluster.masters[0].endpoint, target.endpoint) as migration:
        migration.expect(IN_SYNC)
        with Client(cluster.master_of("{b}")) as client:
            migration.process.send_signal(signal.SIGSTOP)
            client.pipeline([[b"SET", b"{b}%d" % (n % 9), bytes(1000)] for n in range(20_000)])
        router.call("TS.CREATE", "{a}")
        router.call("TS.CREATE", "{b}")
        router.call("TS.CREATERULE", "{a}", "{b}", "AGGREGATION", "count", 1)
        migration.process.send_signal(signal.SIGCONT)
        for at in range(100):
            router.call("TS.ADD", "{a}", at, 1)
        migration.finish("finish\n")
    assert target.call("TS.GET", "{b}", "LATEST") == [99, "1"]


def dump(server: ServerProcess, key: str) -> bytes:
    with Client(server) as client:
        payload = client("DUMP", key)
    assert isinstance(payload, bytes)
    return payload
