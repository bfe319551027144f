"""Slots that move whole, with CLUSTER MIGRATESLOTS, between our nodes and real Valkey ones."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from sentrio.testing import Cluster
from tests.conftest import require_valkey
from tests.support.clients.background import Background
from tests.support.clients.wire import OK, Client, Error, call
from tests.support.deployments.clusters import OURS, REAL, ask_owner, make_cluster
from tests.support.deployments.slot_migrations import (
    DATABASES,
    check_failed,
    count_stored,
    hold,
    migrate,
    migrations,
    ranges_of,
    read_all,
    release,
)

TAGS = [f"{{{n}}}" for n in range(40)]


@pytest.fixture(params=[[OURS, OURS, OURS], [OURS, REAL, REAL], [REAL, OURS, OURS]], ids="-".join)
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Two masters and a replica of the second."""
    kinds: list[str] = request.param
    valkey = require_valkey() if REAL in kinds else None
    words = (
        *("--cluster-databases", str(DATABASES), "--appendonly", "yes"),
        *("--cluster-allow-replica-migration", "no"),  # masters stay masters without slots
    )
    with make_cluster(kinds, valkey, words) as nodes:
        yield nodes.form(2, {2: 1})


class Counter(Background):
    """A client that counts in many slots, and checks each reply. It follows only MOVED."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        super().__init__()
        self.cluster = cluster
        self.name = name
        self.counts = dict.fromkeys([tag + name for tag in TAGS], 0)
        self.redirections = 0

    def run(self) -> None:
        clients = {node.port: Client(node) for node in self.cluster.nodes[:2]}
        ports = dict.fromkeys(self.counts, self.cluster.nodes[0].port)
        while not self.stopping.is_set():
            for key in self.counts:
                self.count(clients, ports, key)

    def count(self, clients: dict[int, Client], ports: dict[str, int], key: str) -> None:
        while True:
            client = clients[ports[key]]
            name = key.encode()
            replies = client.pipeline(
                [[b"MULTI"], [b"INCR", name], [b"RPUSH", name + b"l", b"x"], [b"EXEC"]]
            )
            error = next((reply for reply in replies if isinstance(reply, Error)), None)
            if error is None:
                break
            assert error.text.startswith(b"MOVED "), f"{key}: {error!r}"
            self.redirections += 1
            ports[key] = int(error.text.rpartition(b":")[2])
        self.counts[key] += 1
        assert replies[-1] == [self.counts[key]] * 2, (
            f"{key}: {replies[-1]!r} instead of {self.counts[key]}"
        )


@pytest.mark.long_except("ours-ours-ours")
def test_under_load(cluster: Cluster) -> None:
    """All slots move to and fro while clients count in them. None loses a write, or sees ASK."""
    first, second, replica = cluster.nodes
    counters = [Counter(cluster, name) for name in "ab"]
    ranges = ranges_of(first), ranges_of(second)
    for name, node in (("first", first), ("second", second)):
        text = f"#!lua name={name}\nredis.register_function('{name}', function() return 1 end)"
        call(node, "FUNCTION", "LOAD", text)
    libraries = [call(node, "FUNCTION", "LIST") for node in (first, second)]
    for counter in counters:
        counter.start()
    try:
        for source, target, moved in (
            (first, second, ranges[0]),
            (second, first, ranges[0]),
            (second, first, ranges[1]),
            (first, second, ranges[1]),
        ):
            assert migrate(cluster, source, target, *moved) == b"success"
    finally:
        for counter in counters:
            counter.stop()
    # Redis 8.8.0 replaces the target's libraries by the source's.
    assert [call(node, "FUNCTION", "LIST") for node in (first, second)] == libraries
    assert all(counter.redirections for counter in counters)
    cluster.wait_for_agreement()
    for counter in counters:
        for key, count in counter.counts.items():
            assert ask_owner(cluster, key, "GET", key) == b"%d" % count
            assert ask_owner(cluster, key, "LLEN", key + "l") == count
    assert len(read_all(first)) + len(read_all(second)) == 2 * 2 * len(TAGS)
    cluster.wait_until(
        lambda: read_all(replica) == read_all(second), "the replica's having all keys"
    )


@pytest.fixture
def pair() -> Iterator[Cluster]:
    """Two masters of ours with keys in all of their slots, and a replica of the second."""
    words = (
        *("--cluster-allow-replica-migration", "no", "--appendonly", "yes"),
        *("--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"),
    )
    with make_cluster([OURS, OURS, OURS], None, words) as nodes:
        nodes.form(2, {2: 1})
        for n in range(200):
            ask_owner(nodes, f"{n}", "SET", f"{n}", f"value {n}")
        nodes.wait_until(
            lambda: read_all(nodes[2]) == read_all(nodes[1]), "the replica's having all"
        )
        yield nodes


@pytest.mark.long
def test_keys_are_invisible_until_the_owner_changes(pair: Cluster) -> None:
    source, target, replica = pair.nodes
    before = [read_all(node) for node in pair.nodes]
    everything = {**before[0], **before[1]}
    hold(pair)
    assert [read_all(node) for node in pair.nodes] == before
    pair.wait_until(lambda: count_stored(replica) == len(everything), "the replica's having all")
    assert count_stored(target) == len(everything)
    moved = sorted(name for _, name in before[0])
    for node in (target, replica):
        with Client(node) as client:
            client("READONLY")
            for key in moved[:5]:
                slot = client("CLUSTER", "KEYSLOT", key)
                assert isinstance(slot, int)
                assert client("CLUSTER", "COUNTKEYSINSLOT", slot) == 0
                assert client("CLUSTER", "GETKEYSINSLOT", slot, 10) == []
                assert client("GET", key) == Error(b"MOVED %d 127.0.0.1:%d" % (slot, source.port))
            found = {client("RANDOMKEY") for _ in range(100)}
            assert not found & set(moved)
            scanned = client("SCAN", 0, "COUNT", 10000)
            assert isinstance(scanned, list)
            assert isinstance(scanned[1], list)
            assert len(scanned[1]) == len(before[1])
    release(pair)
    assert read_all(target) == everything
    pair.wait_until(lambda: read_all(replica) == everything, "the replica's seeing all")
    target.restart()  # from the append-only file
    pair.wait_for_agreement()
    assert read_all(target) == everything


@pytest.mark.long
def test_a_cancelled_move_changes_nothing(pair: Cluster) -> None:
    before = [read_all(node) for node in pair.nodes[:2]]
    hold(pair)
    assert call(pair[0], "CLUSTER", "CANCELSLOTMIGRATIONS") == OK
    assert migrations(pair[0])[0][b"state"] == b"cancelled"
    check_failed(pair, before)


@pytest.mark.long_except("source")
@pytest.mark.parametrize("index", [0, 1], ids=["source", "target"])
def test_a_killed_node_changes_nothing(pair: Cluster, index: int) -> None:
    before = [read_all(node) for node in pair.nodes[:2]]
    hold(pair)
    pair[index].kill()
    pair[index].start()
    check_failed(pair, before)


@pytest.mark.long
def test_a_snapshot_leaves_incoming_keys_out(pair: Cluster) -> None:
    before = [read_all(node) for node in pair.nodes[:2]]
    target = pair[1]
    call(target, "CONFIG", "SET", "appendonly", "no")
    hold(pair)
    call(target, "SAVE")
    # The replica starts empty. Otherwise it would have more than this snapshot, and take over.
    for node in (pair[2], target):
        node.kill()
        node.directives += ["--appendonly", "no"]
    (pair[2].folder / "dump.rdb").unlink(missing_ok=True)
    for node in (target, pair[2]):
        node.start()
    check_failed(pair, before)


@pytest.mark.long
def test_flushall_ends_a_move(pair: Cluster) -> None:
    first, second, _ = pair.nodes
    before = read_all(first)
    hold(pair)
    call(second, "FLUSHALL")
    pair.wait_until(lambda: migrations(first)[0][b"state"] == b"failed", "the end")
    assert migrations(second)[0][b"message"] == b"Data was flushed"
    check_failed(pair, [before, {}])


@pytest.mark.long
def test_a_failover_ends_a_move(pair: Cluster) -> None:
    """The target's replica takes over. It has the incoming keys, but not the slots."""
    source, _, replica = pair.nodes
    before = [read_all(node) for node in pair.nodes[:2]]
    hold(pair)
    call(replica, "CLUSTER", "FAILOVER")
    pair.wait_until(lambda: replica.is_master, "the promotion")
    pair.wait_for_agreement()
    pair.wait_until(lambda: migrations(source)[0][b"state"] == b"failed", "the end")
    pair.wait_until(lambda: count_stored(replica) == len(before[1]), "the deletion")
    assert [read_all(source), read_all(replica)] == before


@pytest.mark.long
def test_blocked_clients_are_redirected(pair: Cluster) -> None:
    source, target, _ = pair.nodes
    slot = int(ranges_of(source)[0])
    key = next(
        f"k{n}" for n in range(100000) if call(source, "CLUSTER", "KEYSLOT", f"k{n}") == slot
    )
    with Client(source) as client:
        client.send("BLPOP", key, 0)
        pair.wait_until(lambda: b"blocked_clients:1" in call(source, "INFO", "clients"), "the wait")  # type: ignore[operator]
        assert migrate(pair, source, target, str(slot), str(slot)) == b"success"
        assert client.read() == Error(b"MOVED %d 127.0.0.1:%d" % (slot, target.port))


@pytest.mark.long
def test_big_keys_move_in_small_commands(pair: Cluster) -> None:
    """The target serves its clients between them."""
    source, target, _ = pair.nodes
    slot = call(source, "CLUSTER", "KEYSLOT", "b")
    count = 50_000
    words = [b"%d" % (number // 2) for number in range(2 * count)]
    for command in ("RPUSH", "SADD", "ZADD", "HMSET"):
        call(source, command, "{b}" + command, *words)
    big = {key: digest for key, digest in read_all(source).items() if b"{b}" in key[1]}
    assert len(big) == 4
    assert migrate(pair, source, target, str(slot), str(slot)) == b"success"
    assert big.items() <= read_all(target).items()
    fields = target.info("commandstats")
    for command in ("rpush", "sadd", "zadd", "hmset"):
        calls = fields["cmdstat_" + command].removeprefix("calls=").partition(",")[0]
        assert int(calls) > count / 100
