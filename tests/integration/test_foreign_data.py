"""The data of Redis's modules, through replication, `restore` and `migrate`."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from sentrio.testing import Cluster, ServerProcess, wait_until
from tests.conftest import StartServer, require_newest
from tests.support.deployments.servers import node_command
from tests.support.operator.backups import expect, restore
from tests.support.operator.migrations import IN_SYNC, LIMIT, QUICK_SYNC, Migration
from tests.support.samples.modules import LOAD_EXAMPLES
from tests.support.samples.search_records import TEMPORARY, make_stack_snapshot, module_key


@pytest.fixture(scope="module")
def shards() -> Iterator[Cluster]:
    with Cluster.of([node_command()] * 2) as cluster:
        yield cluster.form(2)


@pytest.fixture
def target(shards: Cluster) -> Cluster:
    for node in shards.nodes:
        node.call("FLUSHALL")
    return shards


def count_keys(cluster: Cluster) -> int:
    return sum(node.call("DBSIZE") for node in cluster.nodes)


def test_restore_lists_what_it_cannot_carry_and_builds_the_rest(
    target: Cluster, tmp_path: Path
) -> None:
    first, second = target.nodes
    path = tmp_path / "dump.rdb"
    with_float = module_key(b"times", "TDIS-TYPE", b"\x03\0\0\xc0\x3f")
    keys = module_key(b"trends", "TopK-TYPE"), with_float
    path.write_bytes(make_stack_snapshot(*keys, indexes=[TEMPORARY]))
    error = expect(restore(first, path, "--yes"), 4, "--skip-unsupported").document["error"]
    assert all(name in error for name in ("trends", "times", "brief"))
    assert (count_keys(target), first.call("FT._LIST")) == (0, [])
    document = expect(restore(first, path, "--yes", "--skip-unsupported")).document
    assert (document["keys"], len(document["unsupported"]), count_keys(target)) == (2, 3, 2)
    assert second.call("FT.SEARCH", "ships", "@kind:{canoe}", "NOCONTENT") == [1, "boat:1"]


def test_migrate_follows_indexes_and_skips_unknown_types(
    target: Cluster, start_node: StartServer, tmp_path: Path
) -> None:
    source, node = start_node(*QUICK_SYNC, *LOAD_EXAMPLES), target.nodes[1]
    source.call("HSET", "boat:1", "kind", "canoe")
    source.call("FT.CREATE", "old", "SCHEMA", "kind", "TAG")
    sides = tmp_path, source.endpoint, target.nodes[0].endpoint
    with Migration(*sides) as migration:
        migration.expect(IN_SYNC)
        assert node.call("FT._LIST") == ["old"]
        source.call("TALLY.ADD", "votes", "tea")
        assert "tally-map, such as 'votes'" in migration.finish(code=1)["error"]
    with Migration(*sides, "--skip-unsupported") as migration:
        migration.expect(IN_SYNC)
        source.call("FT.CREATE", "new", "SCHEMA", "kind", "TAG")
        source.call("FT.DROPINDEX", "old")
        source.call("TALLY.ADD", "later", "tea")
        document = migration.finish("finish\n")
    assert document["copies"] == 1
    assert "votes" in json.dumps(document["not_carried_over"])
    assert (count_keys(target), node.call("FT._LIST")) == (1, ["new"])
    assert node.call("FT.SEARCH", "new", "@kind:{canoe}", "NOCONTENT") == [1, "boat:1"]


@pytest.mark.parametrize("diskless", ["disabled", "swapdb"])
def test_a_replica_of_redis_skips_vector_sets_and_arrays_on_request(
    start_node: StartServer, diskless: str
) -> None:
    with ServerProcess(require_newest(), *QUICK_SYNC) as master:
        master.call("VADD", "points", "VALUES", 2, 1, 0, "east")
        master.call("ARSET", "sparse", 100_000, "short", "a longer string", -3, "1.5")
        master.call("ARINSERT", "sparse", "first")
        master.call("SET", "before", 1)
        replica = start_node("--repl-diskless-load", diskless)
        replica.call("REPLICAOF", master.host, master.port)
        refusal = 'Cannot load 1 key of the type vectorset: "points"'
        wait_until(lambda: refusal in replica.log, "the refusal", LIMIT)
        replica.call("CONFIG", "SET", "skip-unsupported-data", "yes")
        wait_until(lambda: replica.info()["master_link_status"] == "up", "the link", LIMIT)
        master.call("VADD", "points", "VALUES", 2, 0, 1, "north")
        master.call("ARDEL", "sparse", 0)
        master.call("SET", "after", 1)
        wait_until(lambda: replica.call("GET", "after"), "the write", LIMIT)
        assert sorted(replica.call("KEYS", "*")) == ["after", "before"]
        assert int(replica.info()["slave_failed_commands"]) == 0
