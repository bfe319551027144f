"""Slow reads in forked children, on real processes: at a node, and through a router."""

from __future__ import annotations

import random
import resource
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Final

import psutil
import pytest
import redis

from sentrio.node.server.connection import MAX_HALF_CLOSE_DELAY_MS
from sentrio.node.system.heap import CAN_MOVE
from sentrio.node.types.list.commands import NEAR_ELEMENTS
from sentrio.testing import Cluster, Server, ServerProcess, wait_until
from tests.plugins.suites import long
from tests.support.clients.wire import (
    OK,
    PONG,
    Argument,
    Client,
    Closed,
    Error,
    Push,
    Reply,
    client_id,
    encode,
)
from tests.support.deployments.forks import list_forks
from tests.support.deployments.servers import node_command

# More than the buffers of a socket and a pipe hold, so the child stays until its client reads.
LONG: Final[list[Reply]] = [b"%04d" % number * 25_000 for number in range(160)]
READ_LONG: Final = ("LRANGE", "{a}long", 0, -1)
MEMBERS: Final = 20_000
# Takes most of a second, and sends nothing until then.
COUNT_COMMON: Final[tuple[Argument, ...]] = ("SINTERCARD", 2001, "{a}few", *["{a}more"] * 2000)
DIRECTIVES: Final = ("--save", "", "--rdbcompression", "no")
DEFAULTS: Final = (
    *("slow-read-threshold", 10000, "slow-read-max-children", 4, "slow-read-max-memory", 0),
    *("client-output-buffer-limit", "normal 0 0 0"),
)

READS: Final = (
    *("KEYS *", "KEYS *1*", "SCAN 0 COUNT 5000", "DUMP list", "DUMP text", "DUMP stream"),
    *("LRANGE list 0 -1", "LRANGE list 17 -300", "LPOS far 7 COUNT 0", "LPOS far last"),
    *("SMEMBERS set", "SMEMBERS numbers", "SSCAN set 0 COUNT 5000", "SRANDMEMBER set 9000"),
    *("SUNION set numbers", "SINTER set numbers", "SDIFF set numbers", "SUNIONCARD 2 set numbers"),
    *("SINTERCARD 2 set numbers", "SDIFFCARD 2 set numbers", "SUNIONCARD 2 set numbers APPROX"),
    *("HGETALL hash", "HKEYS hash", "HVALS hash", "HSCAN hash 0 COUNT 50", "HRANDFIELD hash 9000"),
    *("ZRANGE zset 0 -1", "ZRANGE zset 5 99999 WITHSCORES", "ZRANGE zset 9999 99999"),
    *("ZREVRANGE zset 3 -9 WITHSCORES", "ZRANGE zset (900 1 BYSCORE REV LIMIT 2 2000"),
    *("ZSCAN zset 0 COUNT 5000", "ZUNION 2 zset set WITHSCORES", "ZINTER 2 zset set"),
    *("ZDIFF 2 zset numbers", "ZINTERCARD 2 zset set", "ZRANDMEMBER one -5"),
    *("GEOSEARCH places FROMLONLAT 1 1 BYRADIUS 500 km ASC", "GEORADIUS places 1 1 500 km"),
    *("XRANGE stream - +", "XRANGE stream 50 (777 COUNT 420", "XREVRANGE stream 950 150"),
    *("XREVRANGE stream + - COUNT 333", "XRANGE stream 700 600", "XREAD BLOCK 0 STREAMS stream 5"),
    *("XINFO STREAM stream FULL COUNT 0", "XPENDING stream group - + 100"),
    *("SORT list DESC LIMIT 3 2000", "SORT_RO set BY key:* GET # GET key:*", "SORT text:list"),
    *("BITCOUNT text", "BITCOUNT text 3 900 BIT", "BITPOS zeros 1", "GETRANGE text 1 -2"),
    "LCS text key:1",
)


def fill_long(client: Client) -> None:
    assert client("RPUSH", "{a}long", *map(bytes, LONG)) == len(LONG)  # type: ignore[arg-type]
    assert client("SADD", "{a}few", *range(MEMBERS)) == MEMBERS
    assert client("SADD", "{a}more", *range(MEMBERS + 1)) == MEMBERS + 1


def count(server: ServerProcess, field: str) -> int:
    return int(server.info("stats")[field])


def wait_for(server: ServerProcess, field: str, value: int) -> None:
    wait_until(lambda: count(server, field) == value, f"{field}:{value}")


def find_child(server: ServerProcess) -> psutil.Process:
    wait_until(lambda: list_forks(server.pid), "a child")
    (child,) = list_forks(server.pid)
    return child


def wait_without_children(server: ServerProcess) -> None:
    wait_until(lambda: not list_forks(server.pid), "the end of all children")


def freeze(
    server: ServerProcess, client: Client, read: tuple[Argument, ...] = COUNT_COMMON
) -> psutil.Process:
    """Begin a slow read, and stop its child before it has sent anything."""
    client.send(*read)
    child = find_child(server)
    wait_until(lambda: child.num_fds() == 2, "the child to close its parent's descriptors")
    child.suspend()
    return child


def send_together(client: Client, *requests: tuple[Argument, ...]) -> None:
    client.send_raw(b"".join(map(encode, requests)))


def is_error(reply: Reply, text: bytes) -> bool:
    return isinstance(reply, Error) and text in reply.text


@pytest.fixture(scope="module")
def shared_node() -> Iterator[ServerProcess]:
    with ServerProcess(node_command(), *DIRECTIVES) as server, Client(server) as client:
        fill_long(client)
        yield server


@pytest.fixture
def node(shared_node: ServerProcess) -> Iterator[ServerProcess]:
    shared_node.call("CONFIG", "SET", *DEFAULTS)
    shared_node.call("CONFIG", "RESETSTAT")
    yield shared_node
    wait_without_children(shared_node)


def fill_all_types(client: Client) -> None:
    numbers = range(3000)
    client("MSET", *(word for n in numbers for word in (f"key:{n}", n * 7 % 1000)))
    client("RPUSH", "list", *(n % 977 for n in range(6000)))
    client("RPUSH", "far", 7, *[0] * NEAR_ELEMENTS, 7, "last")
    client("RPUSH", "text:list", "no number")
    client("SADD", "set", *numbers)
    client("SADD", "numbers", *range(5000, 2000, -10))
    client("HSET", "hash", *(word for n in numbers for word in (n, "x" * (n % 300))))
    client("ZADD", "zset", *(word for n in numbers for word in (str(n / 3), f"{n:0200}")))
    client("ZADD", "one", 1, "only")
    client("GEOADD", "places", *(word for n in range(9) for word in (n, n, n)))
    client.send_all([b"XADD", b"stream", b"%d" % n, b"f", b"%d" % n] for n in range(1, 1000))
    client("XDEL", "stream", 1, 100, 101, 555)
    client("XGROUP", "CREATE", "stream", "group", 0)
    client("SET", "text", "abc1" * 2000)
    client("SETBIT", "zeros", 20_000_000, 1)


@pytest.mark.long
def test_child_and_inline_reads_give_the_same_reply(node: ServerProcess) -> None:
    with Client(node) as old, Client(node, protocol=3) as new:
        assert old("SELECT", 1) == new("SELECT", 1) == OK
        fill_all_types(old)
        for text in READS:
            for client in (
                (old, new) if text.startswith(("H", "SM", "ZR", "SU", "XREAD")) else (old,)
            ):
                found = []
                for threshold in (-1, 0):
                    client("CONFIG", "SET", "slow-read-threshold", threshold)
                    client("CONFIG", "RESETSTAT")
                    reply = client(*text.split())
                    stats = node.info("stats")
                    assert stats["total_slow_reads"] == str(threshold + 1), text
                    names = ("keyspace_hits", "keyspace_misses", "total_error_replies")
                    found.append((reply, [stats[name] for name in names]))
                assert found[0] == found[1], text


def test_children_reseed_random_members_and_hide_expired_data(node: ServerProcess) -> None:
    with Client(node) as client:
        client("CONFIG", "SET", "slow-read-threshold", 0)
        assert client("SRANDMEMBER", "{a}few", -20) != client("SRANDMEMBER", "{a}few", -20)
        client("SELECT", 2)
        client("HSET", "hash", "stays", 1, "goes", 2)
        send_together(
            client,
            ("SET", "gone", 1, "PX", 1),
            ("HPEXPIRE", "hash", 1, "FIELDS", 1, "goes"),
            ("SINTERCARD", 1, "missing"),
        )
        assert [client.read() for _ in range(3)] == [OK, [1], 0]
        wait_until(lambda: client("HGETALL", "hash") == [b"stays", b"1"], "the field to expire")
        wait_until(lambda: client("KEYS", "*") == [b"hash"], "the key to expire")


def test_cheap_reads_transactions_scripts_and_writes_need_no_child(node: ServerProcess) -> None:
    with Client(node) as client:
        assert client("LRANGE", "{a}long", 0, 1) == LONG[:2]
        client("CONFIG", "SET", "slow-read-threshold", 0)
        client("MULTI")
        client("LRANGE", "{a}long", 0, 0)
        assert client("EXEC") == [LONG[:1]]
        assert client("EVAL", "return #redis.call('SMEMBERS', '{a}few')", 0) == MEMBERS
        assert client("SORT", "{a}few", "LIMIT", 0, 1, "STORE", "first") == 1
        send_together(client, ("CLIENT", "REPLY", "SKIP"), READ_LONG, ("PING",))
        assert client.read() == PONG
    assert count(node, "total_slow_reads") == 0


def test_slow_read_is_a_snapshot_and_keeps_reply_order(node: ServerProcess) -> None:
    with Client(node, protocol=3) as reader, Client(node) as other:
        other("COPY", "{a}long", "copy")
        other("CONFIG", "SET", "slowlog-log-slower-than", 0)
        reader("CLIENT", "TRACKING", "ON")
        reader("SUBSCRIBE", "news")
        send_together(reader, ("ECHO", "before"), ("LRANGE", "copy", 0, -1), ("EXISTS", "copy"))
        wait_for(node, "slow_read_children", 1)
        assert other("LSET", "copy", -1, "changed") == OK
        assert other("DEL", "copy") == other("PUBLISH", "news", "text") == 1
        assert other("SAVE") == OK
        assert int(node.info("memory")["mem_clients_normal"]) < 2_000_000
        assert count(node, "slow_read_children") == 1
        assert [reader.read() for _ in range(5)] == [
            b"before",
            LONG,
            Push([b"invalidate", [b"copy"]]),
            Push([b"message", b"news", b"text"]),
            0,
        ]
        entries = other("SLOWLOG", "GET", -1)
        other("CONFIG", "SET", "slowlog-log-slower-than", 10000)
        assert str(entries).count("[b'LRANGE', b'copy', b'0', b'-1']") == 1
        assert node.info("commandstats")["cmdstat_lrange"].startswith("calls=1,")


def test_queued_slow_reads_do_not_wait_for_a_client_that_does_not_read(node: ServerProcess) -> None:
    node.call("CONFIG", "SET", "slow-read-max-children", 1)
    with Client(node) as first, Client(node) as sleeping, Client(node) as last:
        child = freeze(node, first)
        for number, client in enumerate((sleeping, last), 1):
            client.send(*READ_LONG)
            wait_for(node, "slow_read_waiting", number)
        assert find_child(node) == child
        child.kill()
        assert is_error(first.read(), b"has died")
        assert first("PING") == PONG
        assert last.read() == LONG
        assert count(node, "slow_read_memory") > 0
        assert sleeping.read() == LONG
        wait_for(node, "slow_read_memory", 0)


def test_a_slow_read_is_answered_where_warnings_are_errors() -> None:
    """Python warns of a fork beside threads, such as those of the log."""
    server = ServerProcess(node_command(), "--appendonly", "yes", "--slow-read-threshold", "0")
    server.variables["PYTHONWARNINGS"] = "error"
    with server, Client(server) as client:
        assert client("RPUSH", "list", *range(3000)) == 3000
        assert client("LRANGE", "list", 0, -1) == [b"%d" % number for number in range(3000)]
        assert count(server, "total_slow_reads") == 1


def test_a_read_ends_with_its_client(node: ServerProcess) -> None:
    with Client(node) as client:
        number = client_id(client)
        freeze(node, client)
        assert node.call("CLIENT", "KILL", "ID", number) == 1
        wait_without_children(node)
    with Client(node) as client:
        client.send(*READ_LONG)
        assert client.has_input(20)
    wait_without_children(node)
    with Client(node) as client:
        freeze(node, client)
        # Only its delay tells a disconnection from a half-close, so there is nothing to poll.
        time.sleep(2 * MAX_HALF_CLOSE_DELAY_MS / 1000)
    wait_without_children(node)


@pytest.mark.long
def test_a_slow_reader_suspends_no_background_work() -> None:
    directives = ("--maxmemory-policy", "allkeys-lfu", "--lfu-log-factor", "0")
    with ServerProcess(node_command(), *DIRECTIVES, *directives) as node, Client(node) as client:
        fill_long(client)
        client("MSET", *(f"key:{number // 2}" for number in range(2 * MEMBERS)))
        client("DEL", *(f"key:{number}" for number in range(1, MEMBERS, 2)))
        with Client(node) as reader:
            reader.send(*READ_LONG)
            child = find_child(node)

            before = node.call("OBJECT", "FREQ", "key:0")
            client.pipeline([[b"GET", b"key:0"]] * 10)
            assert node.call("OBJECT", "FREQ", "key:0") > before

            node.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
            node.call("SET", "key:0", "value")
            wait_until(lambda: node.call("OBJECT", "IDLETIME", "key:0") >= 2, "the key is idle")
            node.call("GET", "key:0")
            assert node.call("OBJECT", "IDLETIME", "key:0") < 2

            if CAN_MOVE:
                node.call("MEMORY", "PURGE")
                wait_until(lambda: count(node, "active_defrag_hits"), "defragmentation")
            assert child.is_running()


def test_a_client_that_closes_its_side_at_once_gets_its_reply(node: ServerProcess) -> None:
    with Client(node) as client:
        send_together(client, READ_LONG, ("PING",))
        client.socket.shutdown(socket.SHUT_WR)
        assert [client.read(), client.read()] == [LONG, PONG]


def test_a_client_is_disconnected_if_its_reply_is_cut_short(node: ServerProcess) -> None:
    with Client(node) as client:
        client.send(*READ_LONG)
        assert client.has_input(20)
        find_child(node).kill()
        with pytest.raises(Closed):
            client.read()


def test_limits_on_memory_and_output(node: ServerProcess) -> None:
    with Client(node) as client:
        freeze(node, client)
        wait_until(lambda: count(node, "slow_read_memory") > 0, "a measurement")
        node.call("CONFIG", "SET", "slow-read-max-memory", 1)
        assert is_error(client.read(), b"slow-read-max-memory")
        assert count(node, "slow_read_memory_failures") == 1
        node.call("CONFIG", "SET", "slow-read-max-memory", 0)
        node.call("CONFIG", "SET", "client-output-buffer-limit", "normal 15mb 0 0")
        client.send(*READ_LONG)
        assert client.read_rest() == b""
        assert count(node, "client_output_buffer_limit_disconnections") == 1


@pytest.mark.long
def test_writes_wait_for_a_read_whose_child_has_used_up_the_budget() -> None:
    draw, keys = random.Random(0), [b"key:%d" % number for number in range(30_000)]

    def overwrite() -> None:
        with Client(node) as writer:
            writer.send_all([b"SET", key, draw.randbytes(8000)] for key in keys)

    options = (*DIRECTIVES, "--appendonly", "no", "--slow-read-threshold", "0")
    with ServerProcess(node_command(), *options) as node, Client(node) as client:
        fill_long(client)
        overwrite()
        child = freeze(node, client, READ_LONG)
        with ThreadPoolExecutor(1) as pool, Client(node) as second:
            writing = pool.submit(overwrite)
            wait_until(lambda: node.info("clients")["paused_reason"] != "none", "a pause")
            assert node.info("clients")["paused_reason"] == "slow_read_memory"
            assert node.call("STRLEN", "key:1") == 8000
            second.send(*READ_LONG)
            wait_for(node, "slow_read_waiting", 1)
            child.resume()
            # The writer must not have to wait until these clients have read their replies.
            writing.result()
            assert client.read() == second.read() == LONG
        assert count(node, "slow_read_memory_failures") == 0


def test_the_server_executes_the_read_itself_if_it_cannot_fork(node: ServerProcess) -> None:
    with Client(node) as client:
        assert client("PING") == PONG
        limits = resource.prlimit(node.pid, resource.RLIMIT_NOFILE)
        resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (3, limits[1]))
        try:
            assert client(*READ_LONG) == LONG
        finally:
            resource.prlimit(node.pid, resource.RLIMIT_NOFILE, limits)
    assert count(node, "slow_read_fork_failures") == 1


@pytest.mark.parametrize("ending", [long("terminate"), "kill"])
def test_no_child_outlives_its_server(ending: str) -> None:
    with ServerProcess(node_command(), "--save", "") as server, Client(server) as client:
        fill_long(client)
        child = freeze(server, client)
        getattr(server, ending)()

        def has_ended() -> bool:
            try:
                return child.status() == psutil.STATUS_ZOMBIE
            except psutil.NoSuchProcess:
                return True

        wait_until(has_ended, "the end of the child")


def test_tls_and_a_password() -> None:
    with Server(tls=True, password="secret") as server, server.client() as client:
        client.rpush("{a}long", *LONG)
        assert client.lrange("{a}long", 0, -1) == LONG
        assert client.info("stats")["total_slow_reads"] == 1


# Through a router.


@pytest.fixture(scope="module")
def shared_cluster() -> Iterator[Cluster]:
    with Cluster(shards=2, replicas=0, sentinels=1) as cluster, Client(cluster.router) as client:
        fill_long(client)
        yield cluster


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    for node in shared_cluster.nodes:
        wait_without_children(node)
    shared_cluster.router.call("CONFIG", "SET", *DEFAULTS)
    return shared_cluster


@pytest.mark.long
def test_a_router_serves_others_and_keeps_the_order(cluster: Cluster) -> None:
    master = cluster.master_of("{a}")
    master.call("CONFIG", "SET", "slow-read-max-children", 1)
    with ExitStack() as stack:
        first, second, other = (stack.enter_context(Client(cluster.router)) for _ in range(3))
        other("COPY", "{a}long", "{a}copy")
        child = freeze(master, first)
        send_together(second, ("LRANGE", "{a}copy", 0, -1), ("DEL", "{a}copy"))
        wait_until(lambda: "errorstat_TRYAGAIN" in master.info("errorstats"), "a refusal")
        assert other("SREM", "{a}more", 0) == 1
        assert other("LLEN", "{a}copy") == len(LONG)
        assert cluster.router.info("router")["router_slow_reads"] == "1"
        child.resume()
        assert first.read() == MEMBERS
        assert [second.read(), second.read()] == [LONG, 1]
        assert other("SADD", "{a}more", 0) == 1


def test_a_router_joins_the_keys_of_all_masters(cluster: Cluster) -> None:
    names = [b"long:%b:%04d" % (b"x" * 3000, number) for number in range(1000)]
    with Client(cluster.router) as client:
        client.send_all([b"SET", name, b""] for name in names)
        client("CONFIG", "SET", "slow-read-threshold", 0)
        send_together(client, ("KEYS", "long:*"), ("KEYS", "{a}fe?"), ("PING",))
        found = client.read()
        assert isinstance(found, list)
        assert sorted(map(str, found)) == list(map(str, names))
        assert [client.read(), client.read()] == [[b"{a}few"], PONG]
        assert is_error(client("EVAL", "return {err='DEFERRED 1'}", 1, "{a}"), b"DEFERRED 1")


def test_a_slow_read_is_answered_although_the_nodes_do_not_report_their_slots(
    cluster: Cluster,
) -> None:
    with Client(cluster.router) as client:
        client("CONFIG", "SET", "slow-read-threshold", 0)
        client("ACL", "SETUSER", "lister", "on", ">secret", "+keys", "-cluster|coverage")
        assert client("AUTH", "lister", "secret") == OK
        assert client("KEYS", "{a}few") == [b"{a}few"]


def test_a_read_ends_with_the_routers_client(cluster: Cluster) -> None:
    master = cluster.master_of("{a}")
    with Client(cluster.router) as client:
        number = client_id(client)
        freeze(master, client)
        assert cluster.router.call("CLIENT", "KILL", "ID", number) == 1
        wait_without_children(master)


# Keys in several slots. The slots of {a} and {d} are at one master, and that of {b} at the other.


@pytest.mark.long
@pytest.mark.parametrize("tag", ["{d}", "{b}"], ids=["one shard", "two shards"])
def test_children_give_the_same_reply_for_several_slots(cluster: Cluster, tag: str) -> None:
    master = cluster.master_of("{a}")
    assert (cluster.master_of(tag) is master) == (tag == "{d}")
    # More keys than children, and a reply that is passed on in chunks.
    names = [f"{tag}set:{number}" for number in range(6)]
    reads: list[tuple[Argument, ...]] = [
        ("SUNION", "{a}set", *names),
        ("SINTERCARD", 2, "{a}set", names[0]),
        ("ZUNION", 2, "{a}set", names[0], "WITHSCORES"),
        ("SDIFF", "{a}long", names[0]),
        ("LCS", "{a}text", f"{tag}text"),
    ]
    with Client(cluster.router) as old, Client(cluster.router, protocol=3) as new:
        old("SADD", "{a}set", *range(500))
        for name in names:
            old("SADD", name, 1, *(f"{name}:{number}".ljust(20_000) for number in range(30)))
        old("MSET", "{a}text", "slow reads", f"{tag}text", "long replies")
        for client in (old, new):
            for read in reads:
                client("CONFIG", "SET", "slow-read-threshold", -1)
                expected = client(*read)
                client("CONFIG", "SET", "slow-read-threshold", 0)
                before = count(cluster.router, "total_slow_reads")
                assert client(*read) == expected, read
                after = count(cluster.router, "total_slow_reads")  # of all masters
                assert isinstance(expected, Error) or after > before


@pytest.mark.long
@pytest.mark.parametrize("tag", ["{d}", "{b}"], ids=["one shard", "two shards"])
def test_a_read_of_several_slots_holds_up_no_writer(cluster: Cluster, tag: str) -> None:
    def read_refusals() -> object:
        if cluster.master_of(tag) is master:
            return master.info("errorstats").get("errorstat_TRYAGAIN")
        return cluster.router.info("router")["router_transaction_retries"]

    master = cluster.master_of("{a}")
    master.call("CONFIG", "SET", "slow-read-max-children", 1)
    with ExitStack() as stack:
        first, second, other = (stack.enter_context(Client(cluster.router)) for _ in range(3))
        other("SADD", f"{tag}some", *range(MEMBERS - 1))
        wait_without_children(master)
        child = freeze(master, first, (*COUNT_COMMON[:-1], f"{tag}some"))
        assert other("SREM", f"{tag}some", 1) == other("SREM", "{a}more", 0) == 1
        before = read_refusals()
        # The second read waits for a free child, and so does the DEL behind that read.
        send_together(second, (*COUNT_COMMON[:-1], f"{tag}some"), ("DEL", f"{tag}some"))
        wait_until(lambda: read_refusals() != before, "a refusal")
        child.resume()
        assert first.read() == MEMBERS - 1
        assert [second.read(), second.read()] == [MEMBERS - 3, 1]
        assert other("SADD", "{a}more", 0) == 1


@pytest.mark.long
def test_a_router_with_tls_and_a_restricted_user() -> None:
    with (
        Cluster(shards=2, replicas=0, sentinels=1, tls=True, password="secret") as cluster,
        cluster.router.client() as admin,
    ):
        admin.config_set("slow-read-threshold", 0)
        admin.execute_command("ACL SETUSER reader on >word +smembers +sunion ~{a}* ~{b}*")
        assert admin.sadd("{a}set", 1) == admin.sadd("{b}set", 2) == 1
        with cluster.router.client(username="reader", password="word") as reader:
            assert reader.smembers("{a}set") == {b"1"}
            assert reader.sunion("{a}set", "{b}set") == {b"1", b"2"}
            assert admin.info("stats")["total_slow_reads"] == 2
            with pytest.raises(redis.exceptions.NoPermissionError):
                reader.sunion("{a}set", "{b}set", "other")
