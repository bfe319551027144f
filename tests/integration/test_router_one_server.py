"""Through routers, the commands about the server concern the whole cluster."""

from __future__ import annotations

import hashlib
import itertools
import re
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import redis

from sentrio.testing import Cluster, RouterProcess, ServerProcess, wait_until
from tests.conftest import require_oracle
from tests.support.clients.wire import (
    OK,
    PONG,
    Client,
    Double,
    Error,
    Map,
    Push,
    Reply,
    Simple,
    info,
)
from tests.support.deployments.clusters import (
    OURS,
    REAL,
    make_cluster,
    make_managed_cluster,
    run_tool,
)
from tests.support.operator.reports import read_json

KEYS = ("b", "c", "a")  # one for each of three masters, in their order


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Three masters, and a replica of the first."""
    with make_managed_cluster(4, "--cluster-databases", "16") as group:
        yield group.form(3, {3: 0})


@pytest.fixture(scope="module")
def other_router(cluster: Cluster) -> Iterator[RouterProcess]:
    with RouterProcess(cluster.nodes) as router:
        assert cluster.router.call("DBSIZE") >= 0
        wait_until(
            lambda: all(len(node.call("CLUSTER", "ROUTERS")) == 2 for node in cluster.nodes),
            "two routers",
        )
        yield router


@pytest.fixture
def client(cluster: Cluster) -> Iterator[Client]:
    with Client(cluster.router) as connected:
        assert connected("FLUSHALL") == OK
        yield connected


def get_error(reply: Reply) -> bytes:
    assert isinstance(reply, Error), reply
    return reply.text


def get_address(client: Client) -> str:
    return "{}:{}".format(*client.socket.getsockname())


def read_monitor(monitor: Client, *last_words: str) -> list[str]:
    """Return lines without their times, until each of these words has appeared."""
    lines: list[str] = []
    while not all(any(f'"{word}"' in line for line in lines) for word in last_words):
        reply = monitor.read()
        assert isinstance(reply, Simple), reply
        lines.append(reply.text.decode().partition(" ")[2])
    return lines


def describe_shape(reply: Reply) -> Any:
    """Return the types in a reply, and the names of its maps."""
    if isinstance(reply, Map):
        return {
            name if isinstance(name, bytes) else int: describe_shape(v) for name, v in reply.pairs
        }
    if isinstance(reply, list):
        return sorted({repr(describe_shape(item)) for item in reply})
    return type(reply).__name__


# Databases.


def test_other_databases_follow_their_slots(cluster: Cluster, client: Client) -> None:
    assert client("SET", "b", 1) == OK
    assert client("MOVE", "b", 15) == 1
    assert client("SELECT", 15) == OK
    assert client("COPY", "b", "{b}2", "DB", 3) == 1
    assert b"SELECT the other database" in get_error(client("SWAPDB", 0, 15))
    slot = cluster[0].call("CLUSTER", "KEYSLOT", "b")
    cluster.reshard(slot, to=cluster[1])
    try:
        assert client("GET", "b") == b"1"
        assert list(cluster.router.info("keyspace")) == ["db3", "db15"]
        nodes = run_tool("check", cluster[0].endpoint, "--json").document["nodes"]
        assert [node["keys"] for node in nodes if node["id"] == cluster[1].id] == [2]
    finally:
        cluster.reshard(slot, to=cluster[0])


def test_swapdb_names_its_remedy_everywhere(client: Client) -> None:
    for request in ("MULTI", "SET a 1", "SWAPDB 0 1"):
        client(*request.split())
    assert re.match(rb"EXECABORT.*SELECT the other database", get_error(client("EXEC")))
    script = "return redis.call('swapdb', 0, 1)"
    assert b"SELECT the other database" in get_error(client("EVAL", script, 2, "a", "b"))
    assert client("DBSIZE") == 0


@pytest.mark.parametrize(
    ("words", "count"),
    [("DBSIZE", 3), ("KEYS *", 3), ("KEYS *{a}", 1), ("KEYS {b}*", 2), ("KEYS {a}*", 1)],
)
def test_a_script_with_a_hash_tag_sees_all_shards(client: Client, words: str, count: int) -> None:
    # Each case has a script of its own, so that each is tried at the node first.
    script = f"local r = redis.call(unpack(ARGV)) return tonumber(r) or #r -- {words}"
    client("MSET", "{a}1", 1, "{b}1", 1, "{b}{a}", 1)
    assert client("EVAL", script, 1, "{a}", *words.split()) == count


def test_a_scripts_cursor_is_valid_wherever_the_script_runs(client: Client) -> None:
    script = "return redis.call('SSCAN', KEYS[1], ARGV[1], 'COUNT', 50)"
    members = [b"m%d" % number for number in range(600)]
    client("SADD", "a", *members)
    cursor = b"0"
    found: list[Reply] = []
    for other in itertools.cycle(["a", "b"]):
        reply = client("EVAL", script, 2, "a", other, cursor)
        assert isinstance(reply, list)
        assert isinstance(reply[0], bytes)
        assert isinstance(reply[1], list)
        cursor = reply[0]
        found += reply[1]
        if cursor == b"0":
            break
    assert set(found) == set(members)


def test_a_script_without_keys_sees_all_shards(client: Client) -> None:
    client("MSET", "a", 1, "b", 2, "c", 3)
    assert client("EVAL", "local call = redis.call return call('dbsize')", 0) == 3
    assert b"db0:keys=3," in repr(client("EVAL", "return redis.call('info')", 0)).encode()


@pytest.mark.parametrize(
    "text", ["CLUSTERDOWN The cluster is down", "READONLY You can't write against", "MOVED 1 :1"]
)
def test_a_script_that_fails_like_a_node_is_executed_once(client: Client, text: str) -> None:
    script = "redis.call('incr', KEYS[1]) return redis.error_reply(ARGV[1])"
    assert get_error(client("EVAL", script, 1, "{a}", text)) == text.encode()
    client("MULTI")
    client("EVAL", script, 1, "{a}", text)
    assert client("EXEC") == [Error(text.encode())]
    assert client("GET", "{a}") == b"2"


@pytest.mark.parametrize("words", ["CLUSTER INFO", "CLUSTER SLOTS", "ASKING", "READONLY"])
def test_cluster_commands_get_the_error_of_a_single_server(client: Client, words: str) -> None:
    disabled = Error(b"ERR This instance has cluster support disabled")
    assert client(*words.split()) == disabled
    for keys in (KEYS[:1], KEYS):
        script = "return redis.pcall(unpack(ARGV))"
        assert client("EVAL", script, len(keys), *keys, *words.split()) == disabled
    client("MULTI")
    client(*words.split())
    client("INCR", "a")
    assert client("EXEC") == [disabled, 1]


@pytest.mark.long
def test_settings_and_scripts_do_not_reveal_the_cluster() -> None:
    with Cluster(shards=1, replicas=0, sentinels=1) as cluster, Client(cluster.router) as client:
        assert client("CONFIG", "GET", "cluster-en*") == [b"cluster-enabled", b"no"]
        assert cluster[0].call("CONFIG", "GET", "cluster-en*") == ["cluster-enabled", "yes"]
        info = repr(client("EVAL", "return redis.call('INFO')", 0))
        assert "redis_mode:standalone" in info
        assert "cluster_enabled:0" in info


def test_the_channel_of_the_sentinels_is_hidden(cluster: Cluster, client: Client) -> None:
    hello = b"__sentinel__:hello"
    wait_until(lambda: cluster[0].call("PUBSUB", "CHANNELS", hello), "a sentinel's subscription")
    assert client("PUBSUB", "CHANNELS", hello) == []
    assert client("PUBSUB", "NUMSUB", hello) == [hello, 0]


def test_role_is_the_same_in_a_transaction(client: Client) -> None:
    client("MULTI")
    client("INCR", KEYS[0])
    client("ROLE")
    assert client("EXEC") == [1, [b"master", 0, []]]


def test_digests_of_values_come_from_their_owners(cluster: Cluster, client: Client) -> None:
    for key in KEYS:
        client("SET", key, "same")
    digest = Simple(cluster[0].call("DEBUG", "DIGEST-VALUE", KEYS[0])[0].encode())
    assert client("DEBUG", "DIGEST-VALUE", *KEYS, "missing") == [*[digest] * 3, Simple(b"0" * 40)]


def test_config_get_does_not_report_a_nodes_value_as_the_routers(client: Client) -> None:
    assert client("CONFIG", "GET", "port") == [b"port", info(client, "server")["tcp_port"].encode()]


def test_config_set_does_not_pretend_to_configure_the_router(client: Client) -> None:
    words = ("CONFIG", "SET", "maxmemory-samples", "9", "Router-Order", "full")
    assert b"Restart the router" in get_error(client(*words))
    client("MULTI")
    client(*words)
    assert re.match(rb"EXECABORT.*Restart the router", get_error(client("EXEC")))
    assert client("CONFIG", "GET", "maxmemory-samples") == [b"maxmemory-samples", b"5"]


def test_backup_and_top_know_other_databases(
    cluster: Cluster, client: Client, tmp_path: Path
) -> None:
    assert client("SELECT", 9) == client("MSET", "a", "ninth", "b", 2) == OK
    entry = cluster[0].endpoint
    assert run_tool("backup", entry, str(tmp_path)).code == 0
    assert any(b"ninth" in path.read_bytes() for path in tmp_path.glob("*.rdb"))
    assert (
        sum(each["keys"] for each in read_json("top", entry)["nodes"] if each["role"] == "master")
        == 2
    )


# Reports.


@pytest.mark.parametrize("protocol", [2, 3])
def test_server_reports_have_the_same_shape_as_in_redis(
    cluster: Cluster, oracle: ServerProcess, protocol: int
) -> None:
    reports = (
        *("FUNCTION STATS", "LATENCY HISTOGRAM set", "LATENCY LATEST", "LATENCY HISTORY command"),
        *("LATENCY GRAPH command", "LATENCY DOCTOR", "LATENCY RESET", "MEMORY DOCTOR", "DBSIZE"),
        *("MEMORY MALLOC-STATS", "MEMORY PURGE", "SLOWLOG GET", "SLOWLOG LEN", "SLOWLOG RESET"),
        *("PUBSUB NUMSUB a", "PUBSUB CHANNELS a", "PUBSUB NUMPAT", "LASTSAVE", "SAVE", "INFO"),
        *("CLIENT LIST", "CONFIG GET hz", "CONFIG RESETSTAT", "DEBUG DIGEST", "DEBUG OBJECT a"),
        *("FUNCTION LIST", "SCRIPT EXISTS a", "KEYS *", "ACL LOG RESET", "ACL LOG", "ROLE"),
    )
    shapes = []
    for server in (cluster.router, oracle):
        with Client(server, protocol) as each:
            assert each("CONFIG", "SET", "latency-monitor-threshold", 5) == OK
            for key in KEYS:
                assert each("SET", key, 1) == OK
            assert each("DEBUG", "SLEEP", "0.012") == OK
            shapes.append({words: describe_shape(each(*words.split())) for words in reports})
            assert each("CONFIG", "SET", "latency-monitor-threshold", 0) == OK
    assert shapes[0] == shapes[1]


@pytest.mark.parametrize("protocol", [2, 3])
def test_statistics_are_sums(cluster: Cluster, client: Client, protocol: int) -> None:
    with cluster.router.client(protocol=protocol, decode_responses=True) as db:
        db.config_resetstat()
        for key, seconds in zip(KEYS, (1000, None, None), strict=True):
            db.set(key, 1, ex=seconds)
            with pytest.raises(redis.ResponseError):
                db.lpush(key, 1)
        stats: Any = db.memory_stats()
        info: Any = db.info("everything")
    assert stats["keys.count"] == 3
    share = 100 * stats["dataset.bytes"] / stats["total.allocated"]
    assert float(stats["dataset.percentage"]) == pytest.approx(share)
    assert info["total_system_memory"] == int(cluster[0].info()["total_system_memory"])
    ratio = info["used_memory_rss"] / info["used_memory"]
    assert info["mem_fragmentation_ratio"] == pytest.approx(ratio, abs=0.01)
    assert (info["process_id"], info["tcp_port"]) == (cluster.router.pid, cluster.router.port)
    assert (info["role"], info["connected_slaves"], "slave0" in info) == ("master", 0, False)
    assert (info["cmdstat_set"]["calls"], info["errorstat_WRONGTYPE"]) == (3, {"count": 3})
    assert (info["db0"]["keys"], info["db0"]["expires"]) == (3, 1)
    with Client(cluster.router, 3) as modern:
        histogram: Any = modern("LATENCY", "HISTOGRAM", "set")
        memory: Any = modern("MEMORY", "STATS")
    (_, calls), (_, distribution) = histogram.pairs[0][1].pairs
    assert calls == distribution.pairs[-1][1] == 3
    assert isinstance(dict(memory.pairs)[b"fragmentation"], Double)


def test_the_slow_log_is_in_the_order_of_time(client: Client) -> None:
    assert client("CONFIG", "SET", "slowlog-log-slower-than", 0) == OK
    assert client("SLOWLOG", "RESET") == OK
    for key in KEYS * 2:
        client("INCR", key)
    assert client("CONFIG", "SET", "slowlog-log-slower-than", -1) == OK
    entries: Any = client("SLOWLOG", "GET", -1)
    keys = [entry[3][1].decode() for entry in entries if entry[3][0] == b"INCR"]
    assert keys == list(reversed(KEYS * 2))
    assert client("SLOWLOG", "LEN") == len(entries)
    assert client("SLOWLOG", "GET", 2) == entries[:2]
    assert client("CONFIG", "SET", "slowlog-log-slower-than", 10000) == OK


def test_denials_at_all_masters_are_one_entry(cluster: Cluster, client: Client) -> None:
    assert client("ACL", "SETUSER", "reader", "on", ">pass", "+get", "~*") == OK
    assert client("ACL", "LOG", "RESET") == OK
    with Client(cluster.router) as reader:
        assert reader("AUTH", "reader", "pass") == OK
        for request in (*(["INCR", key] for key in KEYS), ["MONITOR"]):
            assert get_error(reader(*request)).startswith(b"NOPERM")
        log: Any = client("ACL", "LOG")
        assert [entry[1] for entry in log if b"incr" in entry] == [3]
        assert client("ACL", "DELUSER", "reader") == 1
        assert reader.read_rest() == b""


def test_an_error_code_keeps_its_bytes(client: Client) -> None:
    assert get_error(client("EVAL", b"return redis.error_reply('\xffBAD x')", 0)) == b"\xffBAD x"
    text: Any = client("INFO", "errorstats")
    assert rb"errorstat_\xffBAD:count=1" in text  # INFO escapes what is no text
    assert client("CONFIG", "RESETSTAT") == OK


# Clients.


def test_clients_of_all_routers_and_nodes(cluster: Cluster, other_router: RouterProcess) -> None:
    with (
        Client(cluster.router) as admin,
        Client(cluster.router) as first,
        Client(other_router) as second,
        Client(cluster[0]) as direct,
    ):
        apps = (first, second, direct)
        for app in apps:
            assert app("SET", "b", 1) == OK

        def list_ids(*options: str | int) -> dict[str, int]:
            text: Any = admin("CLIENT", "LIST", *options)
            found = re.findall(r"(?m)^id=(\d+) addr=(\S+)", text.decode())
            assert len(dict(found)) == len(found)
            return {address: int(number) for number, address in found}

        def list_links(command: str) -> set[str]:
            text = cluster[0].call("CLIENT", "LIST")
            return set(re.findall(rf"(?m)^id=(\d+) .* name=sentrio-router .* cmd={command}", text))

        addresses = {get_address(each) for each in (admin, *apps)}
        wait_until(lambda: list_ids().keys() == addresses, "only the applications")
        ids = list_ids()
        assert [ids[get_address(app)] for app in apps[:2]] == [a("CLIENT", "ID") for a in apps[:2]]
        for app in apps:
            number = ids[get_address(app)]
            assert list_ids("ID", number) == {get_address(app): number}
        for app in (second, direct):
            app.send("BLPOP", "{b}list", 0)
            wait_until(partial(admin, "CLIENT", "UNBLOCK", ids[get_address(app)]), "the end")
            assert not app.read()
        assert admin("CLIENT", "KILL", get_address(second)) == OK
        assert admin("CLIENT", "KILL", "ID", ids[get_address(direct)]) == 1
        assert get_error(admin("CLIENT", "KILL", "USER", "nobody")).startswith(b"ERR No such user")
        assert admin("SET", "b", 1) == OK
        links = list_links("set")
        killed: Any = admin("CLIENT", "KILL", "TYPE", "normal")
        assert killed >= 1
        assert admin("CLIENT", "KILL", "TYPE", "replica") == 0
        assert list_links("") >= links != set()
        assert [app.read_rest() for app in apps] == [b""] * 3


def test_applications_cannot_use_reserved_client_names(cluster: Cluster) -> None:
    with Client(cluster.router) as app:
        for name in ("sentrio-router", "sentinel-0123abcd-cmd"):
            assert b"another name" in get_error(app("CLIENT", "SETNAME", name))
            assert b"another name" in get_error(app("HELLO", 2, "SETNAME", name))
        assert get_address(app) in cluster.router.call("CLIENT", "LIST")
        assert isinstance(app("HELLO", 2, "SETNAME", "sentrio-router", "PROXY"), list)
        for request in ("STRLEN a", "CLIENT LIST", "STRLEN a", "MULTI"):
            assert ("another name" in repr(app(*request.split()))) == (request != "CLIENT LIST")
        assert app("RESET") == Simple(b"RESET")
        assert app("STRLEN", "{a}none") == 0


def test_a_pause_holds_writes_at_all_routers(other_router: RouterProcess, client: Client) -> None:
    with Client(other_router) as writer, Client(other_router) as reader:
        assert client("CLIENT", "PAUSE", 600_000, "WRITE") == OK
        try:
            writer.send("SET", "a", 1)
            wait_until(lambda: "flags=b" in repr(client("CLIENT", "LIST")), "the paused write")
            assert reader("EXISTS", "a") == 0
        finally:
            assert client("CLIENT", "UNPAUSE") == OK
        assert writer.read() == OK


def test_client_no_touch_is_forwarded_to_nodes(cluster: Cluster, client: Client) -> None:
    for mode in ("ON", "OFF", "ON"):
        assert client("CLIENT", "NO-TOUCH", mode) == OK
        assert client("STRLEN", "b") == 0
        found = re.search(r"flags=T .* cmd=strlen", cluster[0].call("CLIENT", "LIST"))
        assert bool(found) == (mode == "ON")


def test_any_channel_includes_the_events_of_all_masters(cluster: Cluster, client: Client) -> None:
    with Client(cluster.router, 3) as subscriber:
        assert subscriber("PSUBSCRIBE", "*") == Push([b"psubscribe", b"*", 1])
        news = (each for each in iter(subscriber.read, None) if "__sentinel__" not in repr(each))
        assert client("CONFIG", "SET", "notify-keyspace-events", "E$") == OK
        for key in KEYS:
            client("PUBLISH", "news", key)
            client("SET", key, 1)
            messages: list[Any] = [next(news), next(news)]
            assert sorted(each.items[2:] for each in messages) == [
                [channel, key.encode()] for channel in (b"__keyevent@0__:set", b"news")
            ]
        assert client("CONFIG", "SET", "notify-keyspace-events", "") == OK


def test_subscriptions_at_several_masters_count_once(cluster: Cluster, client: Client) -> None:
    channel = b"__keyevent@0__:del"
    with Client(cluster.router, 3) as routed, Client(cluster[1], 3) as direct:
        for subscriber, pattern in ((routed, "__key*"), (direct, "news.*")):
            subscriber("PSUBSCRIBE", pattern)
            subscriber("SUBSCRIBE", channel)
        wait_until(lambda: cluster[0].call("PUBSUB", "NUMPAT") == 1, "no earlier subscribers")
        assert client("PUBSUB", "NUMPAT") == 2
        assert client.pipeline([[b"MULTI"], [b"PUBSUB", b"NUMPAT"], [b"EXEC"]])[-1] == [2]
        for keys in (["b"], ["a", "b"]):
            count = client("EVAL", "return redis.call('pubsub', 'numpat')", len(keys), *keys)
            assert count == len(keys)  # a node's script sees only that node
        assert client("PUBSUB", "NUMSUB", channel) == [channel, 2]
        assert direct("PUBSUB", "NUMPAT") == 2


# MONITOR.

MONITORED: list[list[Any]] = [
    ["SET", "a", "x y"],
    ["MGET", *KEYS],
    ["DBSIZE"],
    ["SELECT", 2],
    ["CONFIG", "GET", "hz"],
    ["MULTI"],
    ["INCR", "b"],
    ["INCR", "a"],
    ["EXEC"],
    ["AUTH", "default", "secret"],
    ["PING"],
    ["ECHO", "end"],
]


def test_monitor_shows_what_one_server_shows(
    cluster: Cluster, other_router: RouterProcess, oracle: ServerProcess
) -> None:
    seen = []
    for watched, used in ((cluster.router, other_router), (oracle, oracle)):
        with Client(watched) as monitor, Client(used) as app:
            assert monitor("MONITOR") == OK
            for request in MONITORED:
                app(*request)
            lines = read_monitor(monitor, "end")
            seen.append([line.replace(get_address(app), "app") for line in lines])
    assert seen[0] == seen[1]


def test_monitor_has_scripts_and_cluster_clients(
    cluster: Cluster, other_router: RouterProcess
) -> None:
    with (
        Client(cluster.router) as monitor,
        Client(other_router) as app,
        Client(cluster[0]) as direct,
    ):
        assert monitor("MONITOR") == OK
        app("EVAL", "redis.call('set', KEYS[1], 'one')", 1, "c")
        app("SET", "a", "two")
        direct("SET", "b", "three")
        lines = read_monitor(monitor, "one", "two", "three")
        assert sorted(line for line in lines if "EVAL" not in line) == sorted(
            [
                '[0 lua] "set" "c" "one"',
                f'[0 {get_address(app)}] "SET" "a" "two"',
                f'[0 {get_address(direct)}] "SET" "b" "three"',
            ]
        )
        monitor.send("RESET")
        wait_until(lambda: monitor.read() == Simple(b"RESET"), "the reply")
        wait_until(lambda: "flags=O" not in cluster[0].call("CLIENT", "LIST"), "the end")
        assert monitor("PING") == PONG


# Settings.


def test_a_script_of_eval_is_known_to_all_masters(client: Client) -> None:
    assert client("EVAL", "return 7", 1, "a") == 7
    digest = hashlib.sha1(b"return 7").hexdigest()
    assert client("SCRIPT", "EXISTS", digest) == [1]
    assert [client("EVALSHA", digest, 1, key) for key in KEYS] == [7] * 3
    assert client("SCRIPT", "FLUSH") == OK
    assert [get_error(client("EVALSHA", digest, 1, key))[:8] for key in KEYS] == [b"NOSCRIPT"] * 3


def test_only_a_committed_transaction_loads_a_script(client: Client) -> None:
    def run(*requests: list[str]) -> Reply:
        for request in (["MULTI"], *requests):
            client(*request)
        return client("EXEC")

    load = ["SCRIPT", "LOAD", "return 9"]
    digest = hashlib.sha1(b"return 9").hexdigest()
    refused = ["MIGRATE", "127.0.0.1", "1", "a", "0", "1"]
    assert get_error(run(load, refused)).startswith(b"CROSSSLOT")
    assert get_error(client("EVALSHA", digest, 0)).startswith(b"NOSCRIPT")
    assert run(load, ["EVALSHA", digest, "0"]) == [digest.encode(), 9]
    assert client("EVALSHA", digest, 0) == 9


def test_other_routers_forget_flushed_scripts(client: Client, other_router: RouterProcess) -> None:
    with Client(other_router) as other:
        digest = other("SCRIPT", "LOAD", "return 8")
        assert isinstance(digest, bytes)
        assert client("SCRIPT", "FLUSH") == OK

        def is_forgotten() -> bool:
            client("SCRIPT", "FLUSH")  # an EVALSHA that came too early has loaded it again
            return isinstance(other("EVALSHA", digest, 0), Error)

        wait_until(is_forgotten, "the flush")


def test_a_relative_change_of_a_user_runs_once(cluster: Cluster, client: Client) -> None:
    assert client("ACL", "SETUSER", "once", ">a", ">b") == OK
    assert client("ACL", "SETUSER", "once", "<a", "(+get ~x)") == OK
    (line,) = {node.call("ACL", "LIST")[1] for node in cluster.nodes}
    assert (line.count("#"), line.count("(")) == (1, 1)
    assert client("ACL", "DELUSER", "once", "nobody") == 1


@pytest.fixture
def pair() -> Iterator[Cluster]:
    """A master and its replica, for one test."""
    with make_managed_cluster(2) as group:
        yield group.form(1, {1: 0})


def test_a_password_that_is_set_through_one_router_works_at_all() -> None:
    with make_managed_cluster(2, password="old", secret="bus") as group:
        cluster, secret = group.form(2), ("--cluster-secret", "bus")
        with (
            RouterProcess(cluster.nodes, *secret, "--requirepass", "old") as same,
            RouterProcess(cluster.nodes, *secret) as plain,
            Client(same) as first,
            Client(plain) as second,
            Client(cluster.router) as admin,
        ):
            assert first("AUTH", "old") == second("AUTH", "old") == admin("AUTH", "old") == OK
            assert admin("CONFIG", "SET", "requirepass", "new") == OK
            cluster[0].call("CLIENT", "KILL", "TYPE", "normal")  # the routers must log in again
            for client in (first, second, admin):
                assert get_error(client("AUTH", "old")).startswith(b"WRONGPASS")
                assert client("AUTH", "new") == client("MSET", "a", 1, "b", 1) == OK
            assert admin("CONFIG", "SET", "requirepass", "") == OK
            with Client(plain) as anonymous:
                assert anonymous("GET", "a") == b"1"


@pytest.mark.long
def test_the_catalog_brings_settings_to_a_node_that_was_down() -> None:
    with Cluster(shards=1, password="secret", secret="bus") as group:
        master, replica = group.nodes
        replica.terminate()
        group.router.call("CONFIG", "SET", "maxmemory-samples", 7, "masterauth", "secret")
        group.router.call("ACL", "SETUSER", "app", "on", ">hidden", "+@all", "~*")
        group.router.kill()
        replica.directives += ["--user", "old", "on", "nopass"]
        replica.start()
        wait_until(lambda: replica.call("ACL", "LIST") == master.call("ACL", "LIST"), "the users")
        assert replica.call("CONFIG", "GET", "maxmemory-samples")[1] == "7"
        names = sorted(name for _, name, _ in replica.call("CLUSTER", "SETTINGS"))
        assert names == ["masterauth", "maxmemory-samples"]


@pytest.mark.long
def test_routers_and_scripts_outlast_restarts(pair: Cluster) -> None:
    master, replica = pair.nodes
    router = pair.router
    digest = router.call("SCRIPT", "LOAD", "return 1")
    wait_until(lambda: master.call("CLUSTER", "ROUTERS"), "the announcement")
    router.kill()

    # The nodes know that the router is down.
    document = run_tool("check", master.endpoint, "--json").document
    (finding,) = [each for each in document["findings"] if each["kind"] == "router-down"]
    assert finding["severity"] == "error"
    assert f"CLUSTER ROUTERS FORGET {router.endpoint}" in finding["text"]
    survey = read_json("top", master.endpoint)
    assert survey["state"] == "Down"
    assert [each["state"] for each in survey["nodes"] if each["role"] == "router"] == ["down"]

    # Scripts and MONITOR outlast a failover.
    with Client(router.start()) as monitor, Client(replica) as direct:
        assert monitor("MONITOR") == OK
        replica.wait_until_synchronized()
        replica.call("CLUSTER", "FAILOVER")
        pair.wait_until(lambda: replica.is_master, "the failover")
        assert router.call("EVALSHA", digest, 1, "a") == 1
        assert direct("SET", "a", "direct") == OK
        read_monitor(monitor, "direct")
    assert run_tool("check", master.endpoint, "--json").document["routers"][0]["state"] == "ok"


@pytest.mark.long_except("ours")
@pytest.mark.parametrize("kind", [OURS, REAL])
def test_a_plain_cluster_is_refused_with_the_remedy(kind: str) -> None:
    with (
        make_cluster([kind], require_oracle()) as cluster,
        RouterProcess(cluster.form(1).nodes) as router,
        Client(router) as client,
    ):
        for request in ("SET a 1", "MSET a 1 b 2", "BLPOP a b 0", "DBSIZE", "SUBSCRIBE news"):
            error = get_error(client(*request.split()))
            assert error.startswith(b"REFUSED A router needs a managed cluster"), request
        pids = [
            line.partition(":")[0] for line in router.log.splitlines() if "sentrio migrate" in line
        ]
        assert len(pids) == len(set(pids)) > 0
        assert cluster[0].call("DBSIZE") == 0


def test_requests_wait_until_the_cluster_is_formed() -> None:
    with make_managed_cluster(1) as cluster, ExitStack() as stack:
        router = RouterProcess(cluster.nodes)
        stack.callback(router.stop)
        router.launch()
        wait_until(lambda: "belongs to no cluster yet" in router.log, "the warning")
        client = stack.enter_context(Client(router))
        client.send("SET", "a", 1)
        cluster.form(1)
        assert client.read() == OK


@pytest.mark.long
def test_emptying_a_cluster_restores_the_routers_settings() -> None:
    with Cluster(shards=1, replicas=0, sentinels=1, directives={"timeout": 700}) as cluster:
        cluster.router.call("CONFIG", "SET", "timeout", 800)
        cluster.empty()
        assert cluster.router.call("CONFIG", "GET", "timeout") == ["timeout", "700"]
