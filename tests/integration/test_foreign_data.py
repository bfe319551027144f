"""The data of Redis's modules, through replication, `restore` and `migrate`."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from sentrio.node.protocol.resp import encode_request
from sentrio.testing import Cluster, ServerProcess, scale_timeout, wait_until
from tests.conftest import StartServer, require_newest
from tests.differential.families.dumps import signed
from tests.support.deployments.clusters import make_managed_cluster
from tests.support.operator.backups import expect, restore
from tests.support.operator.disguise import disguise
from tests.support.operator.migrations import IN_SYNC, LIMIT, QUICK_SYNC, Migration, read_data
from tests.support.samples.modules import LOAD_EXAMPLES
from tests.support.samples.newer_servers import (
    BLESSED_KEY,
    LACKING,
    VALKEY,
    compress,
    make_key,
    make_payload,
    make_snapshot,
)
from tests.support.samples.phonetics import needs_phonetics
from tests.support.samples.search_records import TEMPORARY, make_stack_snapshot, module_key

SCHEMA = ("SCHEMA", "name", "TAG")
RULE = ("TS.CREATE {t}", "TS.CREATE {t}:sum", "TS.CREATERULE {t} {t}:sum AGGREGATION sum 10")


@pytest.fixture(scope="module")
def shards() -> Iterator[Cluster]:
    with make_managed_cluster(2) as cluster:
        yield cluster.form(2)


@pytest.fixture
def target(shards: Cluster) -> Cluster:
    for node in shards.nodes:
        node.call("FLUSHALL")
    return shards


def count_keys(cluster: Cluster) -> int:
    return sum(node.call("DBSIZE") for node in cluster.nodes)


@pytest.mark.long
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


@pytest.mark.long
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


@pytest.mark.long
def test_migrate_translates_the_records_and_commands_of_redis(
    target: Cluster, start_node: StartServer, tmp_path: Path
) -> None:
    snapshot = make_stack_snapshot(module_key(b"trends", "TopK-TYPE"), indexes=[TEMPORARY])
    lines = b"_FT._CREATEIFNX new SCHEMA kind TAG", b"FT.ALIASUPDATE ships new"
    stream = b"".join(encode_request(line.split()) for line in lines)
    node = target.nodes[1]
    with disguise(start_node(), snapshot, stream) as address:
        for options in (["--dry-run"], []):
            with Migration(tmp_path, address, node.endpoint, *options) as migration:
                error = migration.finish(code=4)["error"]
            assert ("trends" in error, "index brief" in error) == (True, True)
        assert (count_keys(target), node.call("FT._LIST")) == (0, [])
        with Migration(tmp_path, address, node.endpoint, "--skip-unsupported") as migration:
            migration.expect(IN_SYNC)
            wait_until(lambda: len(node.call("FT._LIST")) == 2, "the new index", LIMIT)
            migration.finish("finish\n")
    assert (node.call("FT.INFO", "ships")[1], node.call("FT.DICTDUMP", "slang")) == ("new", ["yak"])
    assert node.call("FT.SEARCH", "boats", "@kind:{canoe}", "NOCONTENT") == [1, "boat:1"]


@needs_phonetics
def test_a_scan_copies_all_definitions_of_sentrio(
    target: Cluster, start_node: StartServer, tmp_path: Path
) -> None:
    source, node = start_node("--notify-keyspace-events", "EA"), target.nodes[1]
    source.call("HSET", "boat:1", "name", "Jon")
    source.call("FT.CREATE", "old", "SCHEMA", "name", "TAG")
    source.call("FT.DICTADD", "slang", "yak")
    with Migration(tmp_path, source.endpoint, node.endpoint, "--scan") as migration:
        migration.expect(IN_SYNC)
        assert node.call("FT._LIST") == ["old"]
        source.call("FT.DROPINDEX", "old")
        source.call("FT.CREATE", "new", "SCHEMA", "name", "TEXT", "PHONETIC", "dm:en")
        source.call("FT.ALIASADD", "ships", "new")
        migration.finish("finish\n")
    assert (node.call("FT._LIST"), node.call("FT.DICTDUMP", "slang")) == (["new"], ["yak"])
    assert node.call("FT.SEARCH", "ships", "John", "NOCONTENT") == [1, "boat:1"]


@pytest.mark.long
def test_the_copy_of_a_temporary_index_lives_as_long_as_the_original(
    target: Cluster, start_node: StartServer, tmp_path: Path
) -> None:
    source, node = start_node(*QUICK_SYNC), target.nodes[1]
    seconds = round(scale_timeout(2))
    source.call("HSET", "boat:1", "name", "Jon")
    node.call("FT.CREATE", "warm", "PREFIX", 1, "none:", *SCHEMA)  # imports the code of search
    with Migration(tmp_path, source.endpoint, node.endpoint) as migration:
        migration.expect(IN_SYNC)
        source.call("FT.CREATE", "boats", "TEMPORARY", seconds, *SCHEMA)

        def has_index(name: str) -> bool:
            source.call("FT.INFO", "boats")
            return name in node.call("FT._LIST")

        wait_until(lambda: has_index("boats"), "the copy")
        # An unused index of the target shows when the copy would have expired.
        node.call("FT.CREATE", "clock", "TEMPORARY", seconds + 1, "PREFIX", 1, "none:", *SCHEMA)
        wait_until(lambda: not has_index("clock"), "the expiry of the unused index")
        assert has_index("boats")
        assert count_keys(target) == 1


@pytest.mark.long
@needs_phonetics
def test_a_scan_rebuilds_indexes_from_replies_and_names_what_they_lack(
    target: Cluster, start_node: StartServer, tmp_path: Path
) -> None:
    source, node = start_node(*LOAD_EXAMPLES), target.nodes[1]
    for line in (
        "TALLY.ADD votes tea",
        "ACL SETUSER default -module|dump",
        "FT.CREATE boats PREFIX 1 boat: NOFREQS STOPWORDS 1 der SCHEMA name TEXT WEIGHT 2 kind TAG",
        "FT.ALTER boats SCHEMA ADD v VECTOR HNSW 8 TYPE FLOAT32 DIM 4 DISTANCE_METRIC L2 M 8",
        "FT.ALTER boats SCHEMA ADD place GEOSHAPE FLAT",
        "FT.SYNUPDATE boats g1 canoe kayak",
        "FT.CREATE sounds SCHEMA name TEXT NOSTEM PHONETIC dm:en",
        "HSET boat:1 name canoe",
        *RULE,
    ):
        source.call(*line.split())
    with disguise(source) as address:
        words = tmp_path, address, node.endpoint, "--scan", "--no-follow"
        texts = ["PHONETIC of the search index sounds", "rules of '{t}'", "rules of '{t}:sum'"]
        for options in (["--dry-run"], []):
            with Migration(*words, *options) as migration:
                error = migration.finish(code=4)["error"]
            assert [text for text in [*texts, 'tally-map: "votes"'] if text not in error] == []
            assert "boats" not in error
        assert (count_keys(target), node.call("FT._LIST")) == (0, [])
        with Migration(*words, "--skip-unsupported") as migration:
            assert "aliases" in json.dumps(migration.finish()["not_carried_over"])
    assert node.call("FT.INFO", "boats")[:8] == source.call("FT.INFO", "boats")[:8]
    assert node.call("FT.SEARCH", "boats", "kayak", "NOCONTENT") == [1, "boat:1"]


@pytest.mark.long
def test_a_rule_that_dump_would_lose_comes_from_a_new_snapshot(
    start_node: StartServer, tmp_path: Path
) -> None:
    source, node = start_node(*QUICK_SYNC), start_node()
    with disguise(source) as address, Migration(tmp_path, address, node.endpoint) as migration:
        migration.expect(IN_SYNC)
        for line in RULE:
            source.call(*line.split())
        migration.expect("Only a snapshot has the compaction rules")
        migration.expect(IN_SYNC)
        source.call("TS.MADD", "{t}", 1, 2, "{t}", 2, 3, "{t}", 10, 1)
        assert migration.finish("finish\n")["copies"] == 2
    assert node.call("TS.RANGE", "{t}:sum", "-", "+") == [[0, "5"]]


def test_commands_that_depend_on_the_clock_or_on_settings_are_not_replayed(
    start_node: StartServer, tmp_path: Path
) -> None:
    source, node = start_node(*QUICK_SYNC), start_node()
    for line in ("TS.CREATE hits", *RULE):
        source.call(*line.split())
    # Each replacement has the length of the original, so that the offsets stay right.
    as_redis_logs = {
        b"$9\r\nTIMESTAMP": b"$9\r\nRETENTION",
        b"$9\r\nTS.CREATE\r\n$3\r\nnew\r\n$9\r\nRETENTION\r\n$1\r\n7": (
            b"$9\r\nTS.CREATE\r\n$3\r\nnew\r\n$9\r\nRETENTION\r\n$1\r\n0"
        ),
    }
    with (
        disguise(source, replacements=as_redis_logs) as address,
        Migration(tmp_path, address, node.endpoint) as migration,
    ):
        migration.expect(IN_SYNC)
        source.call("TS.CREATE", "new", "RETENTION", 7)
        for number in range(100):
            source.call("TS.INCRBY", "hits", 1, "TIMESTAMP", number)
            source.call("TS.DECRBY", "{t}", "0.1", "TIMESTAMP", number // 2)
        assert migration.finish("finish\n")["copies"] == 1
    assert read_data([node]) == read_data([source])
    assert node.call("TS.INFO", "new") == source.call("TS.INFO", "new")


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


def test_restore_names_what_sentrio_lacks_of_newer_servers(target: Cluster, tmp_path: Path) -> None:
    path, node = tmp_path / "dump.rdb", target.nodes[0]
    for kind, (version, value, remedy) in LACKING.items():
        data = make_snapshot(make_key(kind.encode(), value), version=version)
        path.write_bytes(compress(data, "lz4") if version == VALKEY else data)
        error = expect(restore(node, path, "--yes"), 4, remedy).document["error"]
        assert (f'"{kind}"' in error, count_keys(target)) == (True, 0)
    path.write_bytes(make_snapshot(BLESSED_KEY, make_key(b"odd", LACKING["bitmap"].value)))
    expect(restore(node, path, "--yes"), 4, "BLESS CLEAR")
    expect(restore(node, path, "--yes", "--only", "user"))
    document = expect(restore(node, path, "--yes", "--flush", "--skip-unsupported")).document
    assert (len(document["unsupported"]), count_keys(target)) == (2, 3)


def test_migrate_does_not_drop_a_flag_that_is_set_meanwhile(
    target: Cluster, start_node: StartServer, tmp_path: Path
) -> None:
    stream = encode_request(b"BLESS SET user NO-EVICT".split())
    with (
        disguise(start_node(), make_snapshot(), stream) as address,
        Migration(tmp_path, address, target.nodes[0].endpoint) as migration,
    ):
        flag = 'the BLESS flag of 1 key: "user"'
        wait_until(lambda: migration.process.poll() is not None, "the refusal", LIMIT)
        assert flag in migration.finish(code=1)["error"]


@pytest.mark.long
def test_a_scan_judges_the_keys_of_a_newer_redis_by_their_content(
    target: Cluster, start_node: StartServer, tmp_path: Path
) -> None:
    source, node = start_node(), target.nodes[0]
    source.call("SET", "key", "value")
    options = "--scan", "--no-follow"
    # A replacement must keep the length of the reply.
    in_info = {b"rejected_connections:0": b"blessed_keys:000000001"}
    with (
        disguise(source, replacements=in_info) as address,
        Migration(tmp_path, address, node.endpoint, *options) as migration,
    ):
        assert "BLESS CLEAR" in migration.finish(code=4)["error"]
    assert count_keys(target) == 0
    in_dump = {signed(b"\x00\x05value", 10): make_payload(b"\x00\x05value")}
    with (
        disguise(source, replacements=in_dump) as address,
        Migration(tmp_path, address, node.endpoint, *options) as migration,
    ):
        migration.finish()
    assert count_keys(target) == 1
