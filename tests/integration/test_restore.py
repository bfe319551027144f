"""`sentrio cluster restore` on real processes."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import pytest
import redis
from redis.cluster import RedisCluster

from sentrio.testing import Cluster, Sentinels, Server, ServerProcess, wait_until
from tests.conftest import StartServer, require_newest, require_oracle, require_valkey
from tests.support.clients.wire import Client
from tests.support.deployments.clusters import count_blocked, run_tool
from tests.support.deployments.servers import node_command
from tests.support.operator.backups import back_up, expect, restore, running_tool, wait_for_tool
from tests.support.samples.strings import make_noise, make_page

FUTURE_MS: Final = 4_000_000_000_000
LIBRARY: Final = '#!lua name=shop\nredis.register_function("greet", function() return "hi" end)'
LARGE: Final = 250  # elements of 5000 bytes, which make a key too large for one RESTORE
KEYS: Final = 3000  # in the backup of the fixture `saved`
LEAST_BYTES: Final = KEYS * 1040  # what passes the check before a restore, but is not enough
"""A `maxmemory` that passes the check before a restore, but leaves no room for the keys."""


def fill(server: ServerProcess, *, field_ttls: bool = True) -> None:
    """Write keys of all types, small and large, to two databases, and a library."""
    with server.client(protocol=2) as client:
        client.function_load(LIBRARY)
        client.mset({f"string:{number}": number for number in range(500)})
        client.set(b"\x00\xff{", b"", pxat=FUTURE_MS)
        client.set("large string", bytes(range(256)) * 5000)
        for size, width in ((3, 1), (LARGE, 5000)):
            items = [f"{number:x<{width}}" for number in range(size)]
            client.rpush(f"list:{size}", *items)
            client.sadd(f"set:{size}", *items)
            client.zadd(f"zset:{size}", {item: number / 3 for number, item in enumerate(items)})
            client.hset(f"hash:{size}", mapping=dict.fromkeys(items, "value"))
            client.pexpireat(f"set:{size}", FUTURE_MS + size)
            if field_ttls:
                client.hpexpireat(f"hash:{size}", FUTURE_MS, items[1])
            stream = f"stream:{size}"
            with client.pipeline(transaction=False) as pipeline:
                for number, item in enumerate(items, 1):
                    pipeline.xadd(stream, {"item": item}, id=f"{number}-0")
                pipeline.execute()
            client.xgroup_create(stream, "packers", "0")
            client.xreadgroup("packers", "ada", {stream: ">"}, count=2)
    with server.client(db=9) as client:
        client.set("string:1", "of another database")


def read_all(server: ServerProcess, *, field_ttls: bool = True) -> dict[object, object]:
    """Return all keys of both databases with their deadlines, and the libraries' code."""

    def read(client: redis.Redis, key: bytes) -> Any:
        call: Callable[..., Any] = client.execute_command
        match call("TYPE", key):
            case b"list":
                return call("LRANGE", key, 0, -1)
            case b"set":
                return sorted(call("SMEMBERS", key))
            case b"zset":
                return client.zrange(key, 0, -1, withscores=True)
            case b"hash":
                fields = call("HGETALL", key)
                return fields, field_ttls and client.hpexpiretime(key, *sorted(fields)[:3])
            case b"stream":
                groups = [(g["name"], g["last-delivered-id"]) for g in call("XINFO GROUPS", key)]
                return client.xrange(key), groups, client.xpending(key, "packers")
        return call("GET", key)

    found: dict[object, object] = {"greeting": server.call("FCALL", "greet", 0)}
    for database in (0, 9):
        with server.client(db=database, protocol=2) as client:
            keys: Any = client.keys()
            found |= {(database, key): (read(client, key), client.pexpiretime(key)) for key in keys}
    return found


def snapshot_folder(folder: Path) -> dict[str, tuple[bytes, int]]:
    files = {path.name: (path.read_bytes(), path.stat().st_mtime_ns) for path in folder.iterdir()}
    return {**files, ".": (b"", folder.stat().st_mtime_ns)}


@pytest.mark.long
def test_three_shards_onto_four_and_onto_one_server(tmp_path: Path) -> None:
    """With passwords, TLS and synchronous replication."""
    folder, state = tmp_path / "backup", tmp_path / "state"
    with Cluster(password="old", tls=True) as source:
        fill(source.router)
        source.router.call("ACL", "SETUSER", "shop", "on", ">sesame", "~string:*", "+get", "(+set)")
        expected = read_all(source.router)
        expect(back_up(source.replicas[0], folder))
    before = snapshot_folder(folder)
    with Cluster(shards=4, password="new", tls=True) as target:
        done = expect(restore(target.nodes[0], folder, state=state), text="keep their current")
        assert (done.document["keys"], done.document["new_users"]) == (len(expected) - 1, 1)
        with target.killed():
            pass
        assert read_all(target.router) == expected  # with the password "new"
        assert {tuple(node.call("ACL", "USERS")) for node in target.nodes} == {("default", "shop")}
        with target.master_of("string:1").client(username="shop", password="sesame") as client:
            assert client.get("string:1") == b"1"
    with Server() as single:
        expect(restore(single.nodes[0], folder, "--no-users", state=state))
        assert read_all(single.nodes[0]) == expected
        assert single.nodes[0].call("ACL", "USERS") == ["default"]
    assert snapshot_folder(folder) == before
    assert list(state.rglob("*.json")) == []


@pytest.mark.long
@pytest.mark.parametrize(
    "find_command", [require_oracle, require_newest, require_valkey], ids=["7.0", "8.8", "valkey"]
)
def test_to_and_from_other_servers(
    find_command: Callable[[], list[str]], sentrio_cluster: Cluster, tmp_path: Path
) -> None:
    """Their own dump.rdb goes into our cluster, and its backup into them."""
    field_ttls = find_command is not require_oracle
    cluster = sentrio_cluster
    with ServerProcess(find_command(), "--repl-diskless-sync-delay", "0") as other:
        fill(other, field_ttls=field_ttls)
        expected = read_all(other, field_ttls=field_ttls)
        other.call("SAVE")
        expect(restore(cluster.nodes[0], other.folder / "dump.rdb"))
        assert read_all(cluster.router, field_ttls=field_ttls) == expected
        expect(back_up(other, tmp_path / "theirs"))
        expect(back_up(cluster.nodes[0], tmp_path / "ours"))
        for name in ("theirs", "ours"):
            expect(restore(other, tmp_path / name, "--flush", "--yes"))
            assert read_all(other, field_ttls=field_ttls) == expected


@pytest.mark.parametrize(
    ("request_", "directives", "text"),
    [
        (("HSETEX", "key", "EX", 999, "FIELDS", 1, "a", 1), (), "'key' has fields that expire"),
        (("XADD", "key", "IDMP", "p", "i", "*", "a", 1), (), "'key' has idempotent producers"),
        (("COPY", "first", "key", "DB", 5), ("--databases", "5"), "`databases 6`"),
        (("SETRANGE", "key", 2 << 20, "x"), ("--proto-max-bulk-len", "1mb"), "proto-max-bulk-len"),
    ],
    ids=["field-ttl", "producers", "database", "string"],
)
def test_restore_writes_nothing_if_the_target_would_reject_a_key(
    request_: tuple[str | int, ...],
    directives: tuple[str, ...],
    text: str,
    node: ServerProcess,
    start_oracle: StartServer,
    tmp_path: Path,
) -> None:
    node.call("SET", "first", 1)
    node.call(*request_)
    expect(back_up(node, tmp_path))
    target = start_oracle(*directives)
    expect(restore(target, tmp_path), 4, text)
    assert target.call("DBSIZE") == 0


def test_a_target_with_data(start_node: StartServer, tmp_path: Path) -> None:
    node = start_node()
    node.call("SET", "both", "saved")
    node.call("FUNCTION", "LOAD", LIBRARY)
    expect(back_up(node, tmp_path))
    node.call("FLUSHALL")
    node.call("FUNCTION", "LOAD", "REPLACE", LIBRARY.replace("hi", "ho"))
    expect(restore(node, tmp_path), 4, "other code in the libraries shop")
    node.call("RPUSH", "both", "newer")
    node.call("SET", "extra", "newer")
    expect(restore(node, tmp_path), 4, "already has 2 keys")
    expect(restore(node, tmp_path, "--flush"), 4, "use --yes")
    expect(restore(node, tmp_path, "--flush", "--yes", "--dry-run"))
    expect(restore(node, tmp_path, "--flush", "--yes", "--journal", str(tmp_path)), 4, "within")
    assert node.call("TYPE", "both") == "list"
    expect(restore(node, tmp_path, "--replace", "--yes"))
    assert node.call("MGET", "both", "extra") == ["saved", "newer"]
    assert node.call("FCALL", "greet", 0) == "hi"
    expect(restore(node, tmp_path, "--flush", "--yes"))
    assert node.call("KEYS", "*") == ["both"]


def test_a_port_is_the_target_even_if_a_folder_has_its_name(
    start_node: StartServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The folders of nodes are often named after their ports."""
    target, other = start_node(), start_node()
    other.call("SET", "saved", 1)
    expect(back_up(other, tmp_path / "backup"))
    other.call("SET", "newer", 1)
    target.call("SAVE")
    (tmp_path / str(target.port)).symlink_to(target.folder)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SENTRIO_URL", other.endpoint)
    expect(run_tool("restore", str(target.port), "backup/shard-1.rdb", "--flush", "--yes"))
    assert (target.call("DBSIZE"), other.call("DBSIZE")) == (1, 2)


@pytest.fixture(scope="module")
def saved(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A backup of KEYS keys with 3 MB, in three files for the slots of three equal shards."""
    folder = tmp_path_factory.mktemp("saved")
    with Cluster.of([node_command()] * 3) as cluster:
        with RedisCluster(*cluster.form(3)[0].address) as client:
            client.mset_nonatomic(
                {f"key:{number}": make_noise(1000, number) for number in range(KEYS)}
            )
        expect(back_up(cluster[0], folder))
    return folder


def count_keys(cluster: Cluster) -> int:
    return sum(master.call("DBSIZE") for master in cluster.masters)


@pytest.mark.long
def test_from_a_managed_cluster_to_a_plain_one_and_back(
    sentrio_cluster: Cluster, tmp_path: Path
) -> None:
    managed = sentrio_cluster
    fill(managed.router)
    expected = read_all(managed.router)
    managed.router.call("FT.CREATE", "items", "PREFIX", 1, "item:", "SCHEMA", "title", "TEXT")
    expect(back_up(managed[0], tmp_path / "managed"))
    with Cluster(shards=2, replicas=0, sentinels=0) as plain:
        expect(restore(plain[0], tmp_path / "managed"), 4, "search indexes")
        expect(restore(plain[0], tmp_path / "managed", "--skip-unsupported"))
        expect(back_up(plain[0], tmp_path / "plain"))
    expect(restore(managed[0], tmp_path / "plain", "--flush", "--yes"))
    assert read_all(managed.router) == expected


@pytest.mark.long
def test_the_plan_names_the_cluster(saved: Path, sentrio_cluster: Cluster) -> None:
    """The address may come from a variable that the operator has forgotten."""
    entry = sentrio_cluster.nodes[0]
    expect(restore(entry, saved, "--flush", "--dry-run"), text=f"The cluster of {entry.endpoint}")


def test_a_damaged_backup_writes_nothing(saved: Path, node: ServerProcess, tmp_path: Path) -> None:
    assert run_tool("restore", "--verify", str(saved)).code == 0
    last = Path(shutil.copytree(saved, tmp_path / "copy")) / "shard-3.rdb"
    last.write_bytes(last.read_bytes().replace(b"key:", b"kez:", 1))
    expect(restore(node, last.parent), 4, f"{last} is damaged")
    assert node.call("DBSIZE") == 0


@contextmanager
def stuck_restore(
    entry: ServerProcess, paused: ServerProcess, saved: Path, state: Path
) -> Iterator[subprocess.Popen[str]]:
    """Run a restore that has written the first file, and waits for the master of the second."""

    def has_progress() -> bool:
        files = state.rglob("restore-*.json")
        return any(json.loads(path.read_text())["checkpoint"]["keys"] for path in files)

    paused.call("CLIENT", "PAUSE", 600_000, "WRITE")
    with running_tool("restore", entry.endpoint, str(saved), state=state) as tool:
        wait_until(lambda: has_progress() and count_blocked(paused), "the first file")
        yield tool


@pytest.mark.long_except("intact")
@pytest.mark.parametrize("is_emptied", [False, True], ids=["intact", "emptied"])
def test_a_killed_restore_continues(
    is_emptied: bool, saved: Path, sentrio_cluster: Cluster, tmp_path: Path
) -> None:
    first, second, third = sentrio_cluster.masters
    state = tmp_path / "state"
    with stuck_restore(first, second, saved, state) as tool:
        tool.kill()
    second.call("CLIENT", "UNPAUSE")
    if is_emptied:
        sentrio_cluster.router.call("FLUSHALL")
    written = first.call("DBSIZE")
    assert expect(restore(third, saved, state=state)).document["resumed_at"] == written
    assert count_keys(sentrio_cluster) == KEYS
    expect(restore(third, saved, state=state), 4, "already has")


def test_restore_continues_through_a_failover_and_a_slot_move(
    saved: Path, sentrio_cluster: Cluster, tmp_path: Path
) -> None:
    cluster = sentrio_cluster
    first, second, _ = cluster.masters
    with stuck_restore(second, second, saved, tmp_path / "state") as tool:
        cluster.reshard(range(14000, 16384), to=first)
        with second.killed():
            done = expect(wait_for_tool(tool), text="Waiting")
    assert "Starting over" not in done.stderr
    wait_until(lambda: count_keys(cluster) == KEYS, "all keys, once")


@pytest.mark.long
def test_restore_starts_over_if_the_target_loses_writes(saved: Path, tmp_path: Path) -> None:
    with Cluster.of([node_command()] * 3, "--save", "") as cluster:
        first, second, third = cluster.form(3).nodes
        with stuck_restore(third, second, saved, tmp_path / "state") as tool:
            first.kill()
            first.start()
            second.call("CLIENT", "UNPAUSE")
            expect(wait_for_tool(tool), text="Starting over")
        assert count_keys(cluster) == KEYS


@pytest.mark.long
def test_a_failover_within_a_large_key(
    node: ServerProcess, sentrio_sentinels: Sentinels, tmp_path: Path
) -> None:
    """The tool follows a single server to its successor, which has a part of the list."""
    shop = sentrio_sentinels
    items = [f"{number:x<5000}" for number in range(2000)]
    node.call("RPUSH", "list", *items)
    expect(back_up(node, tmp_path / "backup"))
    master = shop.master
    expect(restore(shop.replicas[0], tmp_path / "backup"), 4, "is a replica")
    words = ["restore", master.endpoint, str(tmp_path / "backup")]
    with master.slowed(100), running_tool(*words, state=tmp_path / "state") as tool:
        wait_until(lambda: master.call("LLEN", "list"), "the first elements")
        with master.killed():
            expect(wait_for_tool(tool), text="Waiting")
    assert shop.master.call("LRANGE", "list", 0, -1) == items


@pytest.mark.long
@pytest.mark.parametrize(("policy", "text"), [("noeviction", "OOM"), ("allkeys-random", "evicted")])
def test_a_target_without_enough_memory(
    policy: str, text: str, saved: Path, start_node: StartServer, tmp_path: Path
) -> None:
    node = start_node("--maxmemory-policy", policy)
    node.call("CONFIG", "SET", "maxmemory", LEAST_BYTES)
    expect(restore(node, saved, state=tmp_path), 1, text)
    node.call("CONFIG", "SET", "maxmemory", 0)
    options = ["--flush", "--yes"] if policy != "noeviction" else []
    expect(restore(node, saved, *options, state=tmp_path))
    assert node.call("DBSIZE") == KEYS


def test_a_target_that_would_need_compression(start_node: StartServer, tmp_path: Path) -> None:
    node = start_node("--maxmemory", "3mb")
    for number in range(50):
        node.call("SET", number, make_page(100_000, number))
    expect(back_up(node, tmp_path))
    node.call("CONFIG", "SET", "string-compression", "no")
    expect(restore(node, tmp_path, "--flush", "--yes"), 4, "does not compress")
    assert node.call("DBSIZE") == 50
    node.call("CONFIG", "SET", "string-compression", "yes")
    expect(restore(node, tmp_path, "--flush", "--yes"))


@pytest.mark.parametrize("compression", ["yes", "no"])
def test_a_target_that_is_too_small_even_with_compression(
    compression: str, start_node: StartServer, tmp_path: Path
) -> None:
    node = start_node("--string-compression", compression)
    for number in range(10):
        node.call("SET", f"long:{number}", make_page(200_000, number))
        node.call("SET", f"page:{number}", make_page(100_000, number))
    expect(back_up(node, tmp_path))
    node.call("FLUSHALL")
    node.call("SET", "mine", 1)
    node.call("CONFIG", "SET", "maxmemory", 2_100_000)
    expect(restore(node, tmp_path, "--flush", "--yes"), 4, "even with compression")
    assert node.call("EXISTS", "mine") == 1


@pytest.mark.parametrize("fields", [20, 2000])
def test_a_target_that_is_too_small_for_collections(fields, start_node, tmp_path):
    node = start_node()
    words = [word for field in range(fields) for word in (field, "x" * 50)]
    for number in range(40_000 // fields):
        node.call("HSET", number, *words)
    expect(back_up(node, tmp_path))
    node.call("FLUSHALL")
    node.call("SET", "mine", 1)
    node.call("CONFIG", "SET", "maxmemory", 2_000_000)
    expect(restore(node, tmp_path, "--flush", "--yes"), 4, "take at least")
    assert node.call("EXISTS", "mine") == 1


@pytest.mark.long
def test_keys_with_a_ttl_do_not_hide_evicted_ones(start_node: StartServer, tmp_path: Path) -> None:
    node = start_node("--maxmemory-policy", "allkeys-random")
    limit = LEAST_BYTES
    with node.client() as client, client.pipeline(transaction=False) as pipeline:
        for number in range(KEYS):
            pipeline.set(f"key:{number}", make_noise(1000), pxat=FUTURE_MS if number % 10 else None)
        pipeline.execute()
    expect(back_up(node, tmp_path))
    node.call("FLUSHALL")
    node.call("CONFIG", "SET", "maxmemory", limit)
    expect(restore(node, tmp_path), 1, "evicted")
    node.call("CONFIG", "SET", "maxmemory-policy", "volatile-random")
    expect(restore(node, tmp_path, "--flush", "--yes"), 1, "has evicted")


@pytest.mark.parametrize("others", [0, 1])
def test_keys_with_a_ttl_are_not_skipped_once_they_are_gone(
    others: int, start_node: StartServer, tmp_path: Path
) -> None:
    node, folder = start_node(), tmp_path / "backup"
    for key in ("first", "second"):
        node.call("SET", key, 1, "PXAT", FUTURE_MS)
    node.call("COPY", "first", "third", "DB", 1)
    expect(back_up(node, folder))
    node.call("FLUSHALL")
    node.call("ACL", "SETUSER", "default", "resetkeys", "~first", "~second")
    expect(restore(node, folder, state=tmp_path), 1, "refuses the key 'third'")
    node.call("ACL", "SETUSER", "default", "allkeys")
    node.call("FLUSHALL")
    for number in range(others):
        node.call("SET", number, 1)
    expect(restore(node, folder, state=tmp_path))
    assert node.call("DBSIZE") == 2 + others


def test_another_restore_ends_an_interrupted_one(start_node: StartServer, tmp_path: Path) -> None:
    node = start_node()
    for name in ("monday", "tuesday"):
        node.call("SET", "day", name)
        node.call("COPY", "day", "copy", "DB", 1, "REPLACE")
        expect(back_up(node, tmp_path / name))
    node.call("ACL", "SETUSER", "default", "resetkeys", "~day")
    expect(restore(node, tmp_path / "monday", "--flush", "--yes", state=tmp_path), 1, "'copy'")
    node.call("ACL", "SETUSER", "default", "allkeys")
    expect(restore(node, tmp_path / "tuesday", "--flush", "--yes", state=tmp_path))
    expect(restore(node, tmp_path / "monday", state=tmp_path), 4, "already has")
    expect(restore(node, tmp_path / "monday", "--replace", "--yes", state=tmp_path))
    assert node.call("GET", "day") == "monday"


def test_users_of_valkey_go_into_redis(start_oracle: StartServer, tmp_path: Path) -> None:
    with ServerProcess(require_valkey(), "--repl-diskless-sync-delay", "0") as source:
        source.call("ACL", "SETUSER", "shop", "on", ">sesame", "~*", "+get", "(+set)")
        expect(back_up(source, tmp_path))
    target = start_oracle()
    expect(restore(target, tmp_path))
    assert target.call("ACL", "USERS") == ["default", "shop"]


def test_replace_deletes_nothing_whose_ttl_was_renewed(
    start_node: StartServer, tmp_path: Path
) -> None:
    node = start_node("--enable-debug-command", "yes")
    node.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)  # so that the backup has expired keys and fields

    def write(value: str, *expiry: str | int) -> None:
        node.call("SET", "string", value, *expiry)
        node.call("HSET", "mixed", "lasting", value)
        for key in ("mixed", "fields"):
            node.call("HSETEX", key, *expiry, "FIELDS", 1, "brief", value)
        node.call("RPUSH", "large", *["x" * 5000] * LARGE)

    write("old", "PX", 1)
    node.call("PEXPIRE", "large", 1)
    node.call("SET", "renewed", "old", "EX", 3000)
    expect(back_up(node, tmp_path))
    node.call("FLUSHALL")
    write("new", "PXAT", FUTURE_MS)
    node.call("SET", "renewed", "new", "PXAT", FUTURE_MS)
    assert expect(restore(node, tmp_path, "--replace", "--yes")).document["kept"] == 4
    assert node.call("MGET", "string", "renewed") == ["new", "old"]
    assert node.call("PEXPIRETIME", "renewed") == FUTURE_MS
    assert node.call("HMGET", "mixed", "brief", "lasting") == ["new", "old"]
    for key in ("mixed", "fields"):
        assert node.call("HPEXPIRETIME", key, "FIELDS", 1, "brief") == [FUTURE_MS]
    assert node.call("LLEN", "large") == LARGE


@pytest.mark.long
def test_values_beyond_the_limits_of_a_request(start_node: StartServer, tmp_path: Path) -> None:
    node = start_node("--proto-max-bulk-len", "1mb", "--client-query-buffer-limit", "1mb")
    node.call("JSON.SET", "json", "$", "[]")
    for _ in range(6):
        node.call("RPUSH", "list", "x" * 500_000)
        node.call("JSON.ARRAPPEND", "json", "$", json.dumps(os.urandom(250_000).hex()))
    expect(back_up(node, tmp_path))
    expect(restore(node, tmp_path, "--flush", "--yes"))
    assert (node.call("LLEN", "list"), node.call("JSON.ARRLEN", "json")) == (6, 6)


def test_a_full_server_takes_its_backup(start_node: StartServer, tmp_path: Path) -> None:
    node = start_node("--maxmemory", "2mb", "--string-compression", "no")
    node.call("EVAL", f"for i = 1, {KEYS} do redis.call('SET', i, ('x'):rep(1000)) end", 0)
    expect(back_up(node, tmp_path))
    expect(restore(node, tmp_path, "--flush", "--yes"), text="is full")
    assert node.call("DBSIZE") == KEYS
    with Client(node) as client:
        wait_until(lambda: "OOM" in repr(client("SET", "more", 1)), "the usual limit")
