"""The example modules work wherever built-in commands and types do."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from sentrio.testing import NODE, Cluster, Server, ServerProcess, StartFailed, wait_until
from tests.conftest import StartServer, require_program
from tests.support.clients.wire import OK, Client, Error, Simple
from tests.support.samples.modules import EXAMPLES, LIMITER, LOAD_EXAMPLES

DIRECTIVES: Final = (
    "--enable-debug-command",
    "yes",
    "--repl-diskless-sync-delay",
    "0",
    *LOAD_EXAMPLES,
)
ITEMS: Final = 600


def fill(server: ServerProcess, key: str) -> object:
    """Make a tally, and return its digest."""
    with Client(server.address) as client:
        for number in range(ITEMS):
            assert client("TALLY.ADD", key, f"item {number}", number - 5) == number - 5
    return server.call("DEBUG", "DIGEST-VALUE", key)


def check(server: ServerProcess, key: str, digest: object) -> None:
    assert server.call("TALLY.TOP", key, "COUNT", 1) == ["item 599", 594]
    assert server.call("DEBUG", "DIGEST-VALUE", key) == digest


@pytest.fixture(scope="module")
def server() -> Iterator[ServerProcess]:
    with ServerProcess(NODE, *DIRECTIVES) as server:
        yield server


def test_commands_for_any_key(server: ServerProcess, start_node: StartServer) -> None:
    digest = fill(server, "votes")
    with Client(server.address) as client:
        assert client("SET", "text", "x") == OK
        assert client("TYPE", "votes") == Simple(b"tally-map")
        assert client("SCAN", 0, "TYPE", "tally-map") == [b"0", [b"votes"]]
        assert client("OBJECT", "ENCODING", "votes") == b"raw"
        assert server.call("MEMORY", "USAGE", "votes") > ITEMS * 90
        assert isinstance(client("GET", "votes"), Error)
        payload = client("DUMP", "votes")
        assert isinstance(payload, bytes)
        assert client("RESTORE", "restored", 0, payload) == OK
        check(server, "restored", digest)
        assert client("COPY", "votes", "copy") == 1
        before = client("DEBUG", "DIGEST")
        assert client("TALLY.ADD", "votes", "item 2", 1) == -2
        assert client("DEBUG", "DIGEST") != before
        check(server, "copy", digest)
        assert client("DEL", "votes", "restored", "copy", "text") == 4
    with Client(start_node().address) as plain:
        assert plain("RESTORE", "votes", 0, payload) == Error(b"ERR Bad data format")


def test_acl_category(server: ServerProcess) -> None:
    assert "tally" in server.call("ACL", "CAT")
    assert server.call("ACL", "CAT", "tally") == ["tally.add", "tally.merge", "tally.top"]
    assert server.call("COMMAND", "INFO", "tally.top")[0][6] == ["@read", "@slow", "@tally"]
    server.call("ACL", "SETUSER", "teller", "on", "nopass", "~*", "+@tally")
    assert server.call("ACL", "DRYRUN", "teller", "TALLY.TOP", "k") == "OK"
    assert "no permissions" in server.call("ACL", "DRYRUN", "teller", "GET", "k")


def test_redis_check_rdb_accepts_a_snapshot(server: ServerProcess) -> None:
    checker = require_program("redis-check-rdb")
    fill(server, "checked")
    server.call("SAVE")
    server.call("DEL", "checked")
    subprocess.run([checker, server.folder / "dump.rdb"], check=True, capture_output=True)


@pytest.mark.parametrize("form", ["snapshot", "aof-with-preamble", "aof-of-commands"])
def test_restart(form: str) -> None:
    with ServerProcess(NODE, *DIRECTIVES) as server:
        digest = fill(server, "votes")
        if form == "snapshot":
            server.call("SAVE")
        else:
            preamble = "yes" if form == "aof-with-preamble" else "no"
            # Turning the file on writes its base, so the tally is not in the log of commands.
            server.call("CONFIG", "SET", "aof-use-rdb-preamble", preamble, "appendonly", "yes")
            wait_until(lambda: has_written_base(server), "the base of the append-only file")
            server.directives += ["--appendonly", "yes"]
        server.kill()
        server.start()
        check(server, "votes", digest)


def has_written_base(server: ServerProcess) -> bool:
    info = server.info()
    return info["aof_rewrites"] == "1" and info["aof_rewrite_in_progress"] == "0"


def test_full_resync(server: ServerProcess) -> None:
    digest = fill(server, "replicated")
    master = ("--replicaof", server.host, str(server.port))
    with ServerProcess(NODE, *DIRECTIVES, *master) as replica:
        replica.wait_until_synchronized()
        check(replica, "replicated", digest)
    server.call("DEL", "replicated")


def test_a_replica_without_the_module_is_not_counted() -> None:
    with (
        ServerProcess(NODE, *DIRECTIVES) as master,
        ServerProcess(NODE, "--replicaof", master.host, str(master.port)) as replica,
        Client(master) as client,
    ):
        replica.wait_until_synchronized()
        client("LIMITER.ALLOW", "ada", 1)  # is replicated as built-in commands
        assert client("WAIT", 1, 0) == 1
        client("TALLY.ADD", "votes", "tea")
        wait_until(lambda: replica.info()["slave_failed_commands"] == "1", "the failure")
        assert client("WAIT", 1, 200) == 0
        client("CONFIG", "SET", "min-replicas-to-write", 1)
        wait_until(lambda: master.info()["min_slaves_good_slaves"] == "0", "the master to know")
        assert client("SET", "a", 1) == Error(b"NOREPLICAS Not enough good replicas to write.")


def test_slot_moves() -> None:
    with Cluster.of([NODE] * 2, *DIRECTIVES) as cluster:
        first, second = cluster.form(1).nodes
        digest = fill(first, "votes")
        slot = first.call("CLUSTER", "KEYSLOT", "votes")
        cursor, _ = first.call("CLUSTERSCAN", 0, "SLOT", slot, "TYPE", "tally-map")
        assert first.call("CLUSTERSCAN", cursor, "SLOT", slot, "TYPE", "tally-map")[1] == ["votes"]

        first.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", second.id)
        wait_until(lambda: first.call("DBSIZE") == 0, "the end of the atomic migration")
        cluster.wait_for_agreement()
        check(second, "votes", digest)

        first.call("CLUSTER", "SETSLOT", slot, "IMPORTING", second.id)
        second.call("CLUSTER", "SETSLOT", slot, "MIGRATING", first.id)
        assert second.call("MIGRATE", first.host, first.port, "votes", 0, 10_000) == "OK"
        first.call("CLUSTER", "SETSLOT", slot, "NODE", first.id)
        check(first, "votes", digest)


@pytest.mark.parametrize(
    ("appendonly", "request_words", "name"),
    [
        ("no", "TALLY.ADD votes tea", "tally-map"),
        ("yes", "TALLY.ADD votes tea", "TALLY.ADD"),
        ("yes", "TALLY.MERGE votes others", "tally-map"),  # logged as a RESTORE
    ],
)
def test_data_of_a_missing_module_stop_the_start(
    appendonly: str, request_words: str, name: str
) -> None:
    with ServerProcess(NODE, "--appendonly", appendonly, *LOAD_EXAMPLES) as server:
        server.call("FLUSHALL")  # when it is replayed, it must not save an empty snapshot
        server.call(*request_words.split())
        server.call("SAVE")
        server.kill()
        snapshot = (server.folder / "dump.rdb").read_bytes()
        server.directives = ["--appendonly", appendonly, "--save", "3600 1"]
        with pytest.raises(StartFailed, match=name) as failure:
            server.start()
        assert "--loadmodule" in str(failure.value)
        assert (server.folder / "dump.rdb").read_bytes() == snapshot
        server.directives += LOAD_EXAMPLES
        server.start()
        assert server.call("TYPE", "votes") == "tally-map"


def test_embedded_server() -> None:
    with Server(engine="embedded", directives={"loadmodule": LIMITER}) as server:
        assert server.nodes[0].call("LIMITER.ALLOW", "ada", 1) == 1


@pytest.mark.long
def test_through_the_router_across_slots_and_a_failover(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(EXAMPLES)
    directives = {"loadmodule": ["limiter.py", "tally.py"]}
    with Cluster(shards=2, password="secret", directives=directives) as cluster:
        call = cluster.router.call
        assert cluster.master_of("a") is not cluster.master_of("b")
        script = """
            redis.call('TALLY.ADD', KEYS[1], 'tea', 2)
            redis.call('TALLY.ADD', KEYS[2], 'tea', 3)
            return redis.call('LIMITER.ALLOW', KEYS[3], 2, 3600)
        """
        assert call("EVAL", script, 3, "a", "b", "{a}requests") == 1
        assert call("TALLY.MERGE", "{a}sum", "a", "b") == 1
        with cluster.master_of("a").killed():
            assert call("TALLY.TOP", "{a}sum") == ["tea", 5]
            assert [call("LIMITER.ALLOW", "{a}requests", 2) for _ in range(2)] == [1, 0]
            assert call("TTL", "{a}requests") > 60
        assert "module:name=limiter," in call("INFO", "modules")


DEALER: Final = """
from sentrio.modules import Context, Key, Module

module = Module("dealer")

@module.command("deal", write=True)
def deal(ctx: Context, hand: Key, deck: Key) -> bytes:
    card = ctx.call("SPOP", deck)
    ctx.call("RPUSH", hand, card)
    ctx.call("PUBLISH", "table", card)
    return card

@module.command("join", write=True)
def join(ctx: Context, streams: list[Key]) -> None:
    for stream in streams:
        ctx.call("XGROUP", "CREATE", stream, "players", 0)

@module.command("discard-all", write=True)
def discard_all(ctx: Context, players: list[bytes]) -> int:
    ctx.call("PUBLISH", "table", "cleared")
    for player in players:
        ctx.call("RPUSH", "pile", ctx.call("LPOP", player))
    return ctx.call("LLEN", "pile")
"""


def test_a_write_to_two_shards_is_executed_once(tmp_path: Path) -> None:
    (tmp_path / "dealer.py").write_text(DEALER)
    directives = {"loadmodule": tmp_path / "dealer.py", "notify-keyspace-events": "Ks"}
    with Cluster(shards=2, replicas=0, sentinels=1, directives=directives) as cluster:
        call = cluster.router.call
        call("SADD", "b", *range(20))
        call("EXPIRE", "b", 1000)
        with Client(cluster.master_of("b")) as subscriber:
            subscriber("SUBSCRIBE", "__keyspace@0__:b")
            cards = [call("DEAL", "a", "b")]
            assert subscriber.read() == [b"message", b"__keyspace@0__:b", b"spop"]
        assert call("TTL", "b") > 0
        cards += [call("DEAL", "a", "b") for _ in range(19)]
        assert call("LRANGE", "a", 0, -1) == cards
        assert sorted(map(int, cards)) == list(range(20))
        assert call("DEL", "a", "b") == 1
        for stream in "ab":
            call("XADD", stream, "*", "card", 1)
        call("JOIN", "a", "b")
        assert [len(call("XINFO", "GROUPS", stream)) for stream in "ab"] == [1, 1]


def test_a_command_publishes_and_finds_keys_on_all_shards(tmp_path: Path) -> None:
    (tmp_path / "dealer.py").write_text(DEALER)
    directives = {"loadmodule": tmp_path / "dealer.py"}
    with (
        Cluster(shards=2, replicas=0, sentinels=1, directives=directives) as cluster,
        Client(cluster.router) as subscriber,
    ):
        call = cluster.router.call
        subscriber("SUBSCRIBE", "table")
        call("SADD", "b", "ace")
        call("RPUSH", "c", "king", "queen")
        assert call("DEAL", "a", "b") == "ace"
        assert subscriber.read() == [b"message", b"table", b"ace"]
        assert call("DISCARD-ALL", "c", "a", "c") == 3
        assert subscriber.read() == [b"message", b"table", b"cleared"]
        assert call("LRANGE", "pile", 0, -1) == ["king", "ace", "queen"]
        assert call("EXISTS", "a", "b", "c") == 0
        assert subscriber("PING") == [b"pong", b""]
