"""`sentrio migrate`, from real Redis and Valkey servers whose clients keep writing."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Final

import pytest
import trio

from sentrio.cluster.operator.backup.loader import Loader
from sentrio.cluster.operator.backup.servers import Servers
from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.address import Address
from sentrio.node.client.codec import encode_requests
from sentrio.node.client.info import count_keys
from sentrio.node.client.login import Credentials
from sentrio.node.protocol.slots import key_slot
from sentrio.node.system.network import SystemNetwork, socket_of
from sentrio.testing import Cluster, Sentinels, Server, ServerProcess, scale_timeout, wait_until
from tests.conftest import (
    StartServer,
    require_newest,
    require_oracle,
    require_oracle_sentinel,
    require_valkey,
)
from tests.plugins.suites import long
from tests.support.clients.background import Background
from tests.support.clients.wire import Argument, Client, Closed, log_in
from tests.support.deployments.replicas import Traffic, stopped
from tests.support.deployments.servers import node_command
from tests.support.operator.migrations import (
    IN_SYNC,
    LIMIT,
    QUICK_SYNC,
    Migration,
    read_data,
)

WRITING_SCRIPT: Final = "return redis.call('INCR', 'a')"
LIBRARY: Final = "#!lua name={0}\nredis.register_function('{0}', function() return {1} end)"


class Counter(Background):
    """Increments counters and appends to lists, so that a lost or doubled write shows."""

    def __init__(self, server: ServerProcess, tag: str = "") -> None:
        super().__init__()
        self.count = 0
        self._server = server
        self._tag = tag

    def run(self) -> None:
        with log_in(self._server) as client:
            while not self.stopping.wait(0.002):
                client("INCR", f"{self._tag}counter:{self.count % 7}")
                client("RPUSH", f"{self._tag}log:{self.count % 7}", self.count)
                self.count += 1

    def await_more(self) -> None:
        """Wait for some more writes."""
        wanted = self.count + 50
        wait_until(lambda: self.count >= wanted or self.has_failed, "writes", LIMIT)


@pytest.fixture(scope="module")
def shared_target() -> Iterator[Cluster]:
    with Cluster.of([node_command()] * 3, "--cluster-databases", "16") as cluster:
        yield cluster.form(3)


@pytest.fixture
def target(shared_target: Cluster) -> Cluster:
    for node in shared_target.nodes:
        node.call("FLUSHALL")
        node.call("FUNCTION", "FLUSH")
    return shared_target


@pytest.fixture
def source(start_oracle: StartServer) -> ServerProcess:
    server = start_oracle(*QUICK_SYNC)
    server.call("MSET", *(word for number in range(50) for word in (f"key:{number}", number)))
    return server


def send(server: ServerProcess, *requests: Sequence[Argument]) -> None:
    """Send requests that must succeed, on one connection."""
    with log_in(server) as client:
        for request in requests:
            assert not isinstance(reply := client(*request), Exception), (request, reply)


def await_key(target: Cluster, key: str, value: str | None) -> None:
    wait_until(lambda: target.master_of(key).call("GET", key) == value, f"the key {key}", LIMIT)


def drop_short_lived(server: ServerProcess) -> None:
    """Delete the keys that could expire during a comparison."""
    with log_in(server) as client:
        for database in count_keys(server.info("keyspace")):
            client("SELECT", database)
            keys: Any = client("KEYS", "*")
            for key in keys:
                left = client("PTTL", key)
                if isinstance(left, int) and 0 <= left < 500_000:
                    client("DEL", key)


@pytest.mark.parametrize(
    "find_command", [require_oracle, long(require_newest), long(require_valkey)]
)
def test_random_writes_arrive_exactly(
    find_command: Callable[[], list[str]], target: Cluster, tmp_path: Path
) -> None:
    with ServerProcess(find_command(), *QUICK_SYNC) as source, Client(source) as client:
        # These would replace whole databases, and so hide the migration's mistakes.
        source.call("ACL", "SETUSER", "default", "-swapdb", "-flushdb")
        source.call("XGROUP", "CREATE", "events", "group", 0, "MKSTREAM")
        traffic = Traffic(client, 1)
        traffic.run(1000)
        send(source, ("FUNCTION", "LOAD", LIBRARY.format("old", 1)))
        with Migration(tmp_path, source.endpoint, target[0].endpoint) as migration:
            migration.expect(IN_SYNC)
            for number in range(40):
                traffic.run(50)
                send(
                    source,
                    ("XADD", "events", "MAXLEN", "~", 10, "*", "number", number),
                    (
                        "XREADGROUP",
                        "GROUP",
                        "group",
                        f"worker{number % 3}",
                        "STREAMS",
                        "events",
                        ">",
                    ),
                    ("SET", "round", number),
                )
                await_key(target, "round", str(number))
            send(
                source,
                ("FUNCTION", "DELETE", "old"),
                ("FUNCTION", "LOAD", LIBRARY.format("new", 2)),
                ("SADD", "left", 1, 2),
                ("SADD", "right", 2, 3),
                ("SUNIONSTORE", "both", "left", "right"),
                ("SORT", "both", "STORE", "sorted"),
                ("PFMERGE", "visitors"),
                ("RENAME", "left", "renamed"),
                ("COPY", "right", "copied", "DB", 5),
                ("MOVE", "right", 6),
                ("SET", "last", "write"),
            )
            drop_short_lived(source)
            migration.cut_over()
            assert read_data(target.nodes) == read_data([source])
            pending = "XPENDING", "events", "group"
            assert target.master_of("events").call(*pending) == source.call(*pending)
            document = migration.finish("done")
    assert (document["method"], document["copies"], document["repaired"]) == ("psync", 1, 0)
    assert document["replayed"] > 500
    for node in target.nodes:
        assert node.call("FCALL", "new", 0) == 2
        assert node.call("FUNCTION", "LIST", "LIBRARYNAME", "old") == []


@pytest.mark.parametrize("find_command", [require_newest, long(require_valkey)])
def test_keys_with_a_late_ttl_extension_survive_on_the_target(
    find_command: Callable[[], list[str]], target: Cluster, tmp_path: Path
) -> None:
    with (
        ServerProcess(find_command(), *QUICK_SYNC) as source,
        Migration(tmp_path, source.endpoint, target[0].endpoint) as migration,
    ):
        migration.expect(IN_SYNC)
        migration.process.send_signal(signal.SIGSTOP)
        send(
            source,
            ("MULTI",),  # Time stands still in a transaction, however slow the machine is.
            ("SET", "lock", "mine", "PX", 1000),
            ("PERSIST", "lock"),
            ("SET", "hits", 5, "PX", 1000),
            ("INCR", "hits"),
            ("EXPIRE", "hits", 10_000),
            ("HSET", "session", "user", 1, "token", 2, "visits", 3),
            ("HPEXPIRE", "session", 1000, "FIELDS", 2, "token", "visits"),
            ("HINCRBY", "session", "visits", 1),
            ("HPERSIST", "session", "FIELDS", 2, "token", "visits"),
            ("EXEC",),
        )
        deadline = int(time.time() * 1000) + 1000
        wait_until(lambda: time.time() * 1000 > deadline, "the first deadlines", LIMIT)
        migration.process.send_signal(signal.SIGCONT)
        migration.finish("finish")
        assert len(read_data([source])) == 3
        assert read_data(target.nodes) == read_data([source])


def test_lists_between_which_jobs_move_are_not_read_again(
    source: ServerProcess, target: Cluster, tmp_path: Path
) -> None:
    source.call("RPUSH", "done", *range(1000))
    with Migration(tmp_path, source.endpoint, target[0].endpoint) as migration:
        migration.expect(IN_SYNC)
        for number in range(10):
            send(
                source,
                ("LPUSH", "queue", f"first:{number}", f"second:{number}"),
                ("BRPOPLPUSH", "queue", "working", 0),
                ("LMOVE", "working", "queue", "left", "left"),
                ("LMOVE", "queue", "working", "RIGHT", "RIGHT"),
                ("RPOPLPUSH", "working", "done"),
                ("LMOVE", "queue", "done", "LEFT", "RIGHT"),  # Now only `done` exists.
                ("RPOPLPUSH", "done", "done"),
                ("SET", "round", number),
            )
            await_key(target, "round", str(number))
        assert migration.finish("finish")["refetched"] == 0
    assert read_data(target.nodes) == read_data([source])


class Juggler(Background):
    """Moves elements back and forth between the lists `left` and `right`."""

    def __init__(self, server: ServerProcess) -> None:
        super().__init__()
        self._server = server

    def run(self) -> None:
        with log_in(self._server) as client:
            while not self.stopping.wait(0.02):
                client("RPOPLPUSH", "left", "right")
                client("RPOPLPUSH", "right", "left")


@pytest.mark.long
def test_lists_that_exchange_elements_do_not_make_each_other_stale_for_ever(
    source: ServerProcess, target: Cluster, tmp_path: Path
) -> None:
    for key in ("left", "right"):
        source.call("RPUSH", key, *(f"{key}:{number}" for number in range(20_000)))
    with Migration(tmp_path, source.endpoint, target[0].endpoint) as migration:
        migration.expect(IN_SYNC)
        with Juggler(source):
            source.call("SORT", "left", "ALPHA", "STORE", "left")
            for number in range(20):
                source.call("SET", "round", number)
                await_key(target, "round", str(number))
        assert migration.finish("finish")["refetched"] < 10
    assert read_data(target.nodes) == read_data([source])


@pytest.mark.long
def test_only_keys_that_the_migration_wrote_are_removed(
    source: ServerProcess, target: Cluster, tmp_path: Path
) -> None:
    for key in ("theirs", "list", "key:1"):
        target.master_of(key).call("RPUSH", key, "kept")
    theirs = {(0, b"theirs"): read_data(target.nodes)[0, b"theirs"]}
    sides = tmp_path, source.endpoint, target[0].endpoint
    with Migration(*sides) as migration:
        assert "--replace" in migration.finish(code=4)["error"]
    with Migration(*sides, "--replace") as migration:
        migration.expect(IN_SYNC)
        send(source, ("DEL", "theirs", "key:2"), ("RPUSH", "list", "new"), ("SET", "last", 1))
        await_key(target, "last", "1")
        assert read_data(target.nodes) == read_data([source]) | theirs
        with Migration(*sides, "--replace") as second:
            assert "already running" in second.finish(code=4)["error"]
    send(source, ("DEL", "key:3", "list"))  # while the migration is dead
    with Migration(*sides, "--replace") as migration:
        migration.expect(IN_SYNC)
        assert read_data(target.nodes) == read_data([source]) | theirs
        source.call("SWAPDB", 0, 2)
        assert migration.finish("finish")["copies"] == 1
    assert read_data(target.nodes) == read_data([source]) | theirs
    assert not list(tmp_path.glob("migrate-*"))


def test_a_broken_connection_resumes_and_an_emptied_source_is_not_followed(
    source: ServerProcess, target: Cluster, tmp_path: Path
) -> None:
    with Migration(tmp_path, source.endpoint, target[0].endpoint) as migration:
        migration.expect(IN_SYNC)
        with Counter(source) as counter:
            counter.await_more()
            assert source.call("CLIENT", "KILL", "TYPE", "replica") == 1
            counter.await_more()
        source.call("SET", "last", 1)
        await_key(target, "last", "1")
        data = read_data([source])
        assert source.info("stats")["sync_full"] == "1"
        source.kill()
        source.start()
        assert "The target keeps its copy" in migration.finish(code=1)["error"]
    assert read_data(target.nodes) == data


def await_blocked_write(server: ServerProcess) -> None:
    wait_until(lambda: server.info("clients")["blocked_clients"] == "2", "the write", LIMIT)


def assert_disconnected(*clients: Client) -> None:
    for client in clients:
        with pytest.raises((Closed, ConnectionResetError)):
            client.read()


def assert_fenced(server: ServerProcess) -> None:
    with log_in(server) as client:
        for request in [("SET", "a", 1), ("MSET", "a", 1, "b", 2), ("EVAL", WRITING_SCRIPT, 0)]:
            assert "NOREPLICAS" in repr(client(*request))


def test_a_cutover_disconnects_all_clients_and_fences_master_and_replica(
    source: ServerProcess, start_oracle: StartServer, target: Cluster, tmp_path: Path
) -> None:
    source.call("CONFIG", "SET", "min-replicas-to-write", 3, "min-replicas-max-lag", 0)
    replica = start_oracle("--replicaof", source.host, str(source.port))
    wait_until(lambda: replica.info()["master_link_status"] == "up", "the replica", LIMIT)
    with Migration(tmp_path, source.endpoint, target[0].endpoint) as migration:
        migration.expect("survives a failover, but not a restart")
        migration.expect(IN_SYNC)
        migration.cut_over()
        with Client(source) as late, Client(source) as subscriber, Client(replica) as reader:
            subscriber("SUBSCRIBE", "news")
            reader("PING")
            late.send("SET", "late", "write")
            await_blocked_write(source)
            migration.finish("done")
            assert_disconnected(late, subscriber, reader)
    replica.call("REPLICAOF", "NO", "ONE")
    assert_fenced(source)
    assert_fenced(replica)
    with Migration(tmp_path, target[0].endpoint, source.endpoint, "--replace") as back:
        assert "min-replicas-to-write 3`" in back.finish(code=4)["error"]
    migration.lift_fence()
    assert source.call("SETNX", "late", 1) == replica.call("SETNX", "late", 1) == 1
    assert source.call("CONFIG", "GET", "min-replicas-to-write")[1] == "3"


@pytest.mark.long
def test_the_fence_of_a_sentrio_cluster_survives_a_failover_and_a_restart(
    node: ServerProcess, tmp_path: Path
) -> None:
    with Cluster(shards=2, replicas=1) as source:
        router = source.router
        with Migration(tmp_path, router.endpoint, node.endpoint) as migration:
            migration.expect("survives a failover, and a restart")
            migration.expect(IN_SYNC)
            with Client(router) as late, Client(router) as subscriber:
                subscriber("SUBSCRIBE", "news")
                migration.cut_over()
                late.send("SET", "late", "write")
                # The router holds the write, so no client of the paused master is blocked.
                wait_until(lambda: " cmd=set " in router.call("CLIENT", "LIST"), "the write", LIMIT)
                migration.finish("done")
                # The router keeps retrying the write, so the fence may refuse the write before
                # the client is disconnected.
                with suppress(Closed, ConnectionResetError):
                    assert "NOREPLICAS" in repr(late.read())
                assert_disconnected(late, subscriber)
        for _ in range(2):  # the second failover promotes the node that has restarted
            with source.master_of("a").killed():
                assert_fenced(router)
        migration.lift_fence()
        assert router.call("MSETNX", "late", 1, "a", 1, "b", 1) == 1


@pytest.mark.long
@pytest.mark.parametrize("sentinels", [0, 1], ids=["from-plain", "from-managed"])
def test_a_cluster_moves_to_one_of_the_other_kind(sentinels: int, tmp_path: Path) -> None:
    with (
        Cluster(shards=2, replicas=0, sentinels=sentinels) as source,
        Cluster(shards=2, replicas=0, sentinels=1 - sentinels) as target,
    ):
        source.master_of("a").call("SET", "a", 1)
        source[0].call("FUNCTION", "LOAD", LIBRARY.format("one", 1))
        with Migration(tmp_path, source[0].endpoint, target[0].endpoint) as migration:
            migration.expect(IN_SYNC)
            source.master_of("b").call("INCR", "b")
            migration.finish("cutover\ndone")
        with Client(source.master_of("a")) as late:
            assert "NOREPLICAS" in repr(late("SET", "a", 2))
        assert [target.master_of(key).call("GET", key) for key in "ab"] == ["1", "1"]
        assert [master.call("FCALL", "one", 0) for master in target.masters] == [1, 1]


def test_a_source_without_config_stays_paused_and_one_without_pauses_is_not_cut_over(
    source: ServerProcess, target: Cluster, tmp_path: Path
) -> None:
    words = tmp_path, source.endpoint, target[0].endpoint, "--cutover"
    source.call("ACL", "SETUSER", "default", "-config", "-client|pause")
    with Migration(*words) as migration:
        assert "allows no fence" in migration.finish(code=4)["error"]
    assert read_data(target.nodes) == {}
    source.call("ACL", "SETUSER", "default", "+client")
    with Migration(*words) as migration:
        migration.finish("done")
    with Client(source) as late:
        late.send("INCR", "late")
        wait_until(lambda: source.info()["blocked_clients"] == "1", "the write", LIMIT)
        migration.lift_fence()
        assert late.read() == 1


@pytest.mark.long
def test_finish_waits_until_the_writers_have_stopped(
    source: ServerProcess, target: Cluster, tmp_path: Path
) -> None:
    with Migration(tmp_path, source.endpoint, target[0].endpoint) as migration:
        with Counter(source):
            migration.type("finish")
            migration.expect("still gets writes")
        migration.finish()
    assert read_data(target.nodes) == read_data([source])


@pytest.mark.parametrize("options", [[], ["--scan"]], ids=["psync", "scan"])
def test_a_full_source_that_flushes_its_cache_is_copied_once(
    options: list[str], source: ServerProcess, target: Cluster, tmp_path: Path
) -> None:
    source.call("CONFIG", "SET", "notify-keyspace-events", "EA")
    send(source, ("SELECT", 1), ("MSET", "", "empty", "home", "old"))
    with Migration(tmp_path, source.endpoint, target[0].endpoint, *options) as migration:
        migration.expect(IN_SYNC)
        for number in range(3):
            pages = ("RPUSH", f"page:{number}", 1), ("COPY", f"page:{number}", "home")
            send(source, ("SELECT", 1), *pages, ("FLUSHDB",), *pages, ("RPUSH", "home", 2))
            source.call("SET", "round", number)
            await_key(target, "round", str(number))
        send(source, ("CONFIG", "SET", "maxmemory", 1), ("RENAME", "key:1", "renamed"))
        assert migration.finish("cutover\ndone")["copies"] == 1
    assert read_data(target.nodes) == read_data([source])


def test_a_scan_carries_over_what_sends_no_notification(
    start_node: StartServer, target: Cluster, tmp_path: Path
) -> None:
    """Turning the notifications off for a moment imitates RedisBloom, which sends none."""
    source, events = start_node(), ("CONFIG", "SET", "notify-keyspace-events")
    before = "BF.ADD seen a", "FT.SUGADD words a 1", "XADD jobs 1 a b", "XGROUP CREATE jobs g 0"
    after = (
        "BF.ADD seen b",
        "CF.ADD new a",
        "FT.SUGDEL words a",
        "XREADGROUP GROUP g c STREAMS jobs >",
    )
    send(source, (*events, "EA"), *map(str.split, before))
    with Migration(tmp_path, source.endpoint, target[0].endpoint, "--scan") as migration:
        migration.expect(IN_SYNC)
        send(source, (*events, ""), *map(str.split, after), (*events, "EA"))
        migration.finish("cutover\ndone")
    assert read_data(target.nodes) == read_data([source])


def test_a_scan_sees_a_flush_although_a_filter_comes_back_without_a_notification(
    start_node: StartServer, target: Cluster, tmp_path: Path
) -> None:
    source, events = start_node(), ("CONFIG", "SET", "notify-keyspace-events")
    flush = ("FLUSHDB",), (*events, ""), ("BF.ADD", "seen", "a"), (*events, "EA")
    send(source, (*events, "EA"))
    with Migration(tmp_path, source.endpoint, target[0].endpoint, "--scan") as migration:
        migration.expect(IN_SYNC)
        for _ in range(2):
            wait_until(lambda: not target.master_of("page").call("GET", "page"), "a flush", LIMIT)
            source.call("SET", "page", "cached")
            await_key(target, "page", "cached")
            send(source, ("MULTI",), *flush, ("EXEC",))
        migration.finish("cutover\ndone")
    assert read_data(target.nodes) == read_data([source])


@pytest.mark.parametrize("options", [[], ["--scan"]], ids=["psync", "scan"])
def test_an_index_that_is_created_on_the_way_back_to_redis_is_not_dropped_silently(
    options: list[str], start_node: StartServer, start_oracle: StartServer, tmp_path: Path
) -> None:
    source = start_node("--notify-keyspace-events", "EA", *QUICK_SYNC)
    with Migration(tmp_path, source.endpoint, start_oracle().endpoint, *options) as migration:
        migration.expect(IN_SYNC)
        source.call("FT.CREATE", "late", "SCHEMA", "name", "TAG")
        assert "--skip-unsupported" in migration.finish("cutover\ndone", code=1)["error"]


def test_a_source_that_hides_its_settings_is_compared_at_the_end(
    source: ServerProcess, target: Cluster, tmp_path: Path
) -> None:
    source.call("ACL", "SETUSER", "default", "-config", "-psync")
    with Migration(tmp_path, source.endpoint, target[0].endpoint) as migration:
        migration.expect(IN_SYNC)
        send(source, ("INCR", "key:1"), ("DEL", "key:2"), ("SET", "new", 1, "EX", 10_000))
        assert migration.finish("cutover\ndone")["repaired"] == 2
    assert read_data(target.nodes) == read_data([source])


def test_a_cutover_fails_if_the_pause_was_interrupted(
    source: ServerProcess, target: Cluster, tmp_path: Path
) -> None:
    sides = tmp_path, source.endpoint, target[0].endpoint
    with Migration(*sides) as migration:
        migration.expect(IN_SYNC)
        migration.cut_over()
        send(
            source,
            ("CLIENT", "UNPAUSE"),
            ("SET", "lost", "write"),
            ("CLIENT", "PAUSE", 100_000, "WRITE"),
        )
        assert "has ended early" in migration.finish("done", code=1)["error"]
    with Migration(*sides, "--replace") as migration:
        assert "told the clients to move" in migration.finish(code=4)["error"]


@pytest.mark.long
def test_a_cutover_is_called_off_at_max_pause_and_can_be_aborted(
    source: ServerProcess, target: Cluster, tmp_path: Path
) -> None:
    sides = tmp_path, source.endpoint, target[0].endpoint
    with Migration(*sides, "--cutover", "--max-pause", "0.000001") as migration:
        assert "called off" in migration.finish(code=1)["error"]
    assert source.call("SET", "free", "again") == "OK"
    with Migration(*sides, "--cutover", "--switch-command", "false") as migration:
        migration.expect("exit code 1")
        migration.finish("abort", code=5)
    assert source.call("SET", "free", "still") == "OK"


def test_a_write_whose_reply_is_late_is_not_doubled(
    source: ServerProcess, start_node: StartServer, tmp_path: Path
) -> None:
    target = start_node()
    timeout = "--timeout", str(scale_timeout(2))
    with Migration(tmp_path, source.endpoint, target.endpoint, *timeout) as migration:
        migration.expect(IN_SYNC)
        with stopped(target):
            source.call("INCR", "key:1")
            migration.expect("no answer")
        migration.finish("finish")
    assert read_data([target]) == read_data([source])


def test_the_loader_kills_an_abandoned_connection_before_it_writes(node: ServerProcess) -> None:
    """The server has not seen the connection end, as if the network had lost that packet."""

    async def send_twice(pool: NodePool) -> None:
        loader = Loader(await Servers.connect(pool), (), LIMIT, Display())
        async with pool.connected(pool.entry) as connection:
            sock = socket_of(connection._stream)
            assert sock
        with sock.dup():
            async with trio.open_nursery() as nursery:
                stuck = encode_requests([("BLPOP", "gate", 0), ("INCR", "counter")])
                nursery.start_soon(loader.exchange, pool.entry, 0, stuck, 2)
                await trio.to_thread.run_sync(
                    wait_until, lambda: node.info("clients")["blocked_clients"] == "1", "BLPOP"
                )
                nursery.cancel_scope.cancel()
            newer = encode_requests([("SET", "counter", 5), ("RPUSH", "gate", "open")])
            await loader.exchange(pool.entry, 0, newer, 2)
            assert node.call("GET", "counter") == "5"

    async def run() -> None:
        pool = NodePool(SystemNetwork(), Address(*node.address), Credentials(), LIMIT)
        with closing(pool):
            await send_twice(pool)

    trio.run(run)


def test_changes_are_received_while_the_copy_waits(
    source: ServerProcess, start_node: StartServer, tmp_path: Path
) -> None:
    target = start_node()
    target.call("CLIENT", "PAUSE", 600_000, "WRITE")
    source.call("CONFIG", "SET", "client-output-buffer-limit", "replica 2mb 0 0")
    with Migration(tmp_path, source.endpoint, target.endpoint) as migration:
        migration.expect("Checking: ")
        for number in range(40):
            source.call("SET", "large", f"{number:0500000}")
            wait_until(
                lambda: (
                    " oll=0 " in (line := source.call("CLIENT", "LIST", "TYPE", "replica"))
                    or " oll=1 " in line
                ),
                "an empty buffer",
                LIMIT,
            )
        target.call("CLIENT", "UNPAUSE")
        assert migration.finish("finish")["copies"] == 1
    assert read_data([target]) == read_data([source])


@pytest.mark.long
def test_a_failover_behind_sentinels_is_followed(target: Cluster, tmp_path: Path) -> None:
    with Sentinels.of([require_oracle()] * 2, *QUICK_SYNC) as shop:
        shop.form().monitor([require_oracle_sentinel()])
        former, replica = shop.nodes
        (sentinel,) = shop.sentinels
        send(former, ("SET", "before", 1), ("WAIT", 1, 0))
        with Migration(tmp_path, sentinel.endpoint, target[0].endpoint) as migration:
            migration.expect(IN_SYNC)
            shop.failover()
            with Counter(replica) as counter:
                counter.await_more()
            replica.call("SET", "last", 1)
            await_key(target, "last", "1")
            migration.finish("finish")
        assert read_data(target.nodes) == read_data([replica])


@pytest.mark.long
def test_sentinels_do_not_take_a_paused_master_for_dead(target: Cluster, tmp_path: Path) -> None:
    down_after = scale_timeout(3)
    with Sentinels.of([require_oracle()] * 2, *QUICK_SYNC) as shop:
        shop.form().monitor([require_oracle_sentinel()], down_after_ms=round(1000 * down_after))
        (sentinel,) = shop.sentinels
        with Migration(tmp_path, sentinel.endpoint, target[0].endpoint, "--cutover") as migration:
            migration.expect("then type `done`")
            end = time.monotonic() + 3 * down_after
            wait_until(lambda: time.monotonic() > end, "a long pause", LIMIT)
            migration.finish("done")
        assert "+sdown master" not in sentinel.log


def test_a_cluster_that_flushes_a_shard_and_moves_a_slot(target: Cluster, tmp_path: Path) -> None:
    with Cluster.of([require_oracle()] * 2, *QUICK_SYNC) as source:
        first, second = source.form(2).nodes
        for key in (f"key:{number}" for number in range(40)):
            source.master_of(key).call("SET", key, "value")
        with Migration(tmp_path, first.endpoint, target[0].endpoint) as migration:
            migration.expect(IN_SYNC)
            first.call("FLUSHALL")
            first.call("SET", "b", "flushed")
            await_key(target, "b", "flushed")
            assert read_data(target.nodes) == read_data(source.nodes) != {}
            moving = second.call("RANDOMKEY")
            source.reshard([key_slot(moving.encode())], first)
            migration.expect("moving slots. Copying again")
            migration.expect(IN_SYNC)
            first.call("APPEND", moving, " after the move")
            migration.finish("cutover\ndone")
        assert read_data(target.nodes) == read_data(source.nodes)


@pytest.mark.long
def test_without_psync_changes_are_followed_by_notifications(
    source: ServerProcess, target: Cluster, tmp_path: Path
) -> None:
    source.call("ACL", "SETUSER", "mover", "on", ">word", "~*", "&*", "+@all", "-psync", "-sync")
    sides = tmp_path, f"redis://mover:word@{source.endpoint}", target[0].endpoint
    with Migration(*sides) as migration:
        assert "notify-keyspace-events" in migration.finish(code=4)["error"]
    source.call("CONFIG", "SET", "notify-keyspace-events", "EA")
    with Migration(*sides, "--verify-all") as migration:
        with Counter(source) as counter:
            migration.expect(IN_SYNC)
            source.call("SWAPDB", 0, 1)
            migration.expect("Copying again")
            migration.expect(IN_SYNC)
            counter.await_more()
        send(source, ("MOVE", "log:1", 3), ("EXPIRE", "log:2", 10_000), ("DEL", "log:3"))
        document = migration.finish("cutover\ndone")
    assert document["method"] == "scan"
    assert read_data(target.nodes) == read_data([source])


@pytest.mark.parametrize("last_line", ["cutover\ndone", ""], ids=["cutover", "new copy"])
def test_a_source_that_stops_its_notifications_fails_the_migration(
    last_line: str, source: ServerProcess, target: Cluster, tmp_path: Path
) -> None:
    source.call("CONFIG", "SET", "notify-keyspace-events", "EA")
    with Migration(tmp_path, source.endpoint, target[0].endpoint, "--scan") as migration:
        migration.expect(IN_SYNC)
        send(source, ("CONFIG", "SET", "notify-keyspace-events", ""), ("INCR", "key:1"))
        if not last_line:
            source.call("CLIENT", "KILL", "TYPE", "pubsub")
        assert "does not publish all changes" in migration.finish(last_line, code=1)["error"]
    assert source.call("SET", "free", "again") == "OK"


def test_a_source_with_modules_must_publish_their_events(target: Cluster, tmp_path: Path) -> None:
    with ServerProcess(require_newest(), "--notify-keyspace-events", "Eg$lshzxet") as source:
        assert source.call("MODULE", "LIST")
        sides = tmp_path, source.endpoint, target[0].endpoint
        with Migration(*sides, "--scan", "--dry-run") as migration:
            assert "does not publish all changes" in migration.finish(code=4)["error"]


@pytest.mark.long
def test_target_writes_before_an_abort_need_replace_to_be_overwritten(
    source: ServerProcess, target: Cluster, tmp_path: Path
) -> None:
    sides = tmp_path, source.endpoint, target[0].endpoint
    with Migration(*sides) as migration:
        migration.expect(IN_SYNC)
        migration.cut_over()
        target.master_of("order").call("SET", "order", "theirs")
        migration.finish("abort", code=5)
    source.call("SET", "order", "ours")
    with Migration(*sides) as migration:
        assert "--replace" in migration.finish("finish", code=4)["error"]
    assert target.master_of("order").call("GET", "order") == "theirs"
    # As if a failover had undone the removal, which the refused run has not forgotten.
    target.master_of("key:1").call("SET", "key:1", 1)
    source.call("DEL", "key:1")
    with Migration(*sides, "--replace") as migration:
        migration.finish("finish")
    assert read_data(target.nodes) == read_data([source])


@pytest.mark.long
def test_evictions_on_the_target_fail_the_cutover(
    source: ServerProcess, start_node: StartServer, tmp_path: Path
) -> None:
    target = start_node("--maxmemory-policy", "volatile-random")
    source.call("SET", "session", "value", "EX", 100_000)  # The count of keys leaves it out.
    sides = tmp_path, source.endpoint, target.endpoint
    with Migration(*sides) as migration:
        migration.expect(IN_SYNC)
        target.call("CONFIG", "SET", "maxmemory", 1)
        wait_until(lambda: not target.call("EXISTS", "session"), "the eviction", LIMIT)
        target.call("CONFIG", "SET", "maxmemory", 0)
        assert "has evicted 1 keys" in migration.finish("cutover\ndone", code=1)["error"]
    assert source.call("SET", "free", "again") == "OK"
    with Migration(*sides) as migration:
        migration.finish("finish")
    assert read_data([target]) == read_data([source])


def test_a_restart_of_the_target_leaves_no_stale_key_and_fails_a_cutover(
    source: ServerProcess, start_oracle: StartServer, tmp_path: Path
) -> None:
    """The target is Redis, which keeps no replication ID in its append-only file."""
    target = start_oracle("--appendonly", "yes", "--appendfsync", "always")
    sides = tmp_path, source.endpoint, target.endpoint
    with Migration(*sides) as migration:
        migration.expect(IN_SYNC)
    target.kill()
    target.start()
    source.call("DEL", "key:1")
    with Migration(*sides) as migration:
        assert "--replace" in migration.finish(code=4)["error"]
    with Migration(*sides, "--replace") as migration:
        migration.expect(IN_SYNC)
        migration.cut_over()
        assert read_data([target]) == read_data([source])
        target.kill()
        target.start()
        assert "the target may lack writes" in migration.finish("done", code=1)["error"]
        assert "The source stays paused" in migration.output


def test_the_source_is_released_if_the_cutover_cannot_be_recorded(
    source: ServerProcess, target: Cluster, tmp_path: Path
) -> None:
    with Migration(tmp_path, source.endpoint, target[0].endpoint) as migration:
        migration.expect(IN_SYNC)
        (folder,) = tmp_path.glob("migrate-*")
        (folder / "cutover").symlink_to(tmp_path / "missing" / "file")
        assert "Cannot write to" in migration.finish("cutover", code=1)["error"]
    assert source.call("SET", "free", "again") == "OK"


def test_verification_repairs_a_key_that_differs(
    source: ServerProcess, target: Cluster, tmp_path: Path
) -> None:
    """The source replicates nothing of this script, so only the comparison can find its write."""
    target[0].call("CLIENT", "PAUSE", 600_000, "WRITE")  # It holds the copy up.
    with Migration(tmp_path, source.endpoint, target[0].endpoint) as migration:
        try:
            migration.expect("Checking: ")
            source.call("EVAL", "redis.set_repl(redis.REPL_NONE) redis.call('INCR', 'key:1')", 0)
        finally:
            target[0].call("CLIENT", "UNPAUSE")
        assert migration.finish("finish")["repaired"] == 1
    assert read_data(target.nodes) == read_data([source])


@pytest.mark.long
def test_the_target_may_be_a_router_with_its_own_tls_and_the_password_of_applications(
    tmp_path: Path,
) -> None:
    """The URL is like the one that `sentrio deploy` prints."""
    with (
        Server(password="old", tls=True) as source,
        Cluster(
            shards=2, replicas=0, sentinels=1, password="new", secret="the-cluster-secret", tls=True
        ) as target,
    ):
        for node in target.nodes:
            node.call("CONFIG", "SET", "protected-control", "yes")
        old = source.nodes[0]
        old.call("MSET", "a", 1, "b", 2)
        old.call("FUNCTION", "LOAD", LIBRARY.format("one", 1))
        with Migration(tmp_path, source.url, target.url) as migration:
            migration.expect(IN_SYNC)
            with target.router.killed():
                old.call("INCR", "a")
                migration.finish("cutover\ndone")
        assert target.router.call("MGET", "a", "b") == ["2", "2"]
        assert target.router.call("FCALL", "one", 0) == 1


@pytest.mark.long
def test_a_dry_run_says_what_it_waits_for_and_ends_with_a_verdict(
    node: ServerProcess, tmp_path: Path
) -> None:
    with ServerProcess(require_newest(), "--repl-diskless-sync-delay", "3600") as source:
        with Migration(tmp_path, source.endpoint, node.endpoint, "--dry-run") as migration:
            migration.expect("Waiting for the source's data")
            source.call("CONFIG", "SET", "repl-diskless-sync-delay", 0)
            migration.finish()
        assert migration.output.endswith("OK  This was a dry run. Nothing was changed.\n")


def test_unsupported_data_is_reported_before_any_write(node: ServerProcess, tmp_path: Path) -> None:
    with ServerProcess(require_newest(), *QUICK_SYNC, "--databases", "32") as source:
        send(source, ("SET", "string", "x"), ("ARSET", "array", 0, "x"), ("ACL", "SETUSER", "shop"))
        sides = tmp_path, source.endpoint, node.endpoint
        with Migration(*sides) as migration:
            assert 'the type array: "array"' in migration.finish(code=4)["error"]
            assert "the users shop" in migration.output
            assert "the target lacks: arset" in migration.output
        send(source, ("DEL", "array"), ("SELECT", 20), ("SET", "far", "away"))
        with Migration(*sides, "--dry-run") as migration:
            assert "`databases 21`" in migration.finish(code=4)["error"]
    assert node.call("DBSIZE") == 0


@pytest.mark.parametrize("login", ["", pytest.param("redis://:wrong@", marks=pytest.mark.long)])
def test_a_failed_login_names_the_variable(node: ServerProcess, tmp_path: Path, login: str) -> None:
    with Server(password="secret") as server:
        locked = login + server.nodes[0].endpoint
        with Migration(tmp_path, locked, node.endpoint) as migration:
            assert "Set SENTRIO_SOURCE_AUTH" in migration.finish(code=3)["error"]
        with Migration(tmp_path, node.endpoint, server.nodes[0].endpoint) as migration:
            assert "or SENTRIO_AUTH" in migration.finish(code=3)["error"]
