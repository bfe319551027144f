"""Several databases in a cluster: replicas, files and slots that move, with real Valkey, too."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from sentrio.testing import Cluster, ClusterNode, scale_timeout, wait_until
from tests.conftest import require_program, require_valkey
from tests.support.clients.wire import OK, Client, Error, ask, call, client_id
from tests.support.deployments.clusters import OURS, REAL, list_keys, make_cluster

DATABASES = 3
TAG = "{t}"


@pytest.fixture(params=[[OURS, OURS, OURS], [OURS, REAL, REAL], [REAL, OURS, OURS]], ids="-".join)
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Two masters and a replica of the first."""
    kinds: list[str] = request.param
    valkey = require_valkey() if REAL in kinds else None
    words = ("--cluster-databases", str(DATABASES), "--appendonly", "yes")
    with make_cluster(kinds, valkey, words) as nodes:
        yield nodes.form(2, {2: 0})


def fill(node: ClusterNode, slots: range) -> None:
    """Set different keys in each database of a master of these slots."""
    with Client(node) as client:
        for db in range(DATABASES):
            client("SELECT", db)
            for n in range(300):
                key = f"{n}:{db}" if n % 2 else f"{TAG}{n}"
                if client("CLUSTER", "KEYSLOT", key) in slots:
                    assert client("SET", key, f"{n} of {db}") == OK


def read_all(node: ClusterNode) -> dict[tuple[int, bytes], object]:
    found: dict[tuple[int, bytes], object] = {}
    with Client(node) as client:
        client("READONLY")
        for db in range(DATABASES):
            client("SELECT", db)
            for key in list_keys(client):
                found[db, key] = client("GET", key)
    return found


def move_slot(cluster: Cluster, slot: int, source: ClusterNode, target: ClusterNode) -> None:
    """Hand over a slot with its keys in all databases."""
    call(target, "CLUSTER", "SETSLOT", slot, "IMPORTING", source.id)
    call(source, "CLUSTER", "SETSLOT", slot, "MIGRATING", target.id)
    with Client(source) as client:
        for db in range(DATABASES):
            client("SELECT", db)
            keys = client("CLUSTER", "GETKEYSINSLOT", slot, 1000)
            assert isinstance(keys, list)
            assert keys
            # The first moves alone, while some keys are here and some there.
            target_words = ("127.0.0.1", target.port, "", db, 5000, "KEYS")
            assert client("MIGRATE", *target_words, keys[0]) == OK  # type: ignore[arg-type]
            if db == 0:
                refusal = ask(source, "CLUSTER", "SETSLOT", slot, "NODE", target.id)
                assert b"while I still hold keys" in refusal.text  # type: ignore[union-attr]
            if keys[1:]:
                assert client("MIGRATE", *target_words, *keys[1:]) == OK  # type: ignore[arg-type]
    for node in (target, source):
        call(node, "CLUSTER", "SETSLOT", slot, "NODE", target.id)


@pytest.mark.long
def test_all_databases(cluster: Cluster) -> None:
    first, second, replica = cluster.nodes
    for node, slots in ((first, range(8192)), (second, range(8192, 16384))):
        fill(node, slots)
    expected = {**read_all(first), **read_all(second)}
    assert len({db for db, _ in expected}) == DATABASES
    cluster.wait_until(
        lambda: read_all(replica) == read_all(first), "the replica's having all keys"
    )

    slot = call(second, "CLUSTER", "KEYSLOT", TAG)
    assert isinstance(slot, int)
    source, target = (second, first) if slot >= 8192 else (first, second)
    move_slot(cluster, slot, source, target)
    cluster.wait_for_agreement()
    assert {**read_all(first), **read_all(second)} == expected
    assert len(read_all(first)) + len(read_all(second)) == len(expected)
    cluster.wait_until(
        lambda: read_all(replica) == read_all(first), "the replica's following the move"
    )

    before = read_all(first)
    first.restart()  # from the append-only file
    cluster.wait_for_agreement()
    assert read_all(first) == before
    call(first, "CONFIG", "SET", "appendonly", "no")
    call(first, "SAVE")
    first.directives += ["--appendonly", "no"]
    first.restart()  # from the snapshot
    cluster.wait_for_agreement()
    assert read_all(first) == before


@pytest.mark.long
@pytest.mark.parametrize("how", ["detach", "reset"])
def test_detached_or_reset_replica_has_no_data_after_a_restart(how: str) -> None:
    """It does not find them again in its files, and gets all of them if it comes back."""
    words = ("--cluster-databases", str(DATABASES), "--appendonly", "yes")
    with make_cluster([OURS, OURS], directives=words) as cluster:
        master, replica = cluster.form(1, {1: 0}).nodes
        fill(master, range(16384))
        expected = read_all(master)
        cluster.wait_until(lambda: read_all(replica) == expected, "the replica's having all keys")
        if how == "detach":
            assert call(replica, "CLUSTER", "REPLICATE", "NO", "ONE") == OK
        else:
            assert call(replica, "CLUSTER", "RESET") == OK
        replica.restart()
        assert call(replica, "INFO", "keyspace") == b"# Keyspace\r\n"
        if how == "reset":
            cluster.meet(replica)
        cluster.wait_for_members(2)
        call(cluster[1], "CLUSTER", "REPLICATE", cluster[0].id)
        replica.wait_until_synchronized()
        cluster.wait_until(lambda: read_all(replica) == expected, "its having them again")


@pytest.mark.long
def test_redis_cli_moves_slots_with_all_databases() -> None:
    """It asks for keys of database 0 only. The node moves the others, and logs in as nodes do."""
    words = ("--cluster-databases", str(DATABASES), "--masterauth", "secret")
    with make_cluster([OURS, OURS], directives=words) as cluster:
        source, target = cluster.form(2).nodes
        fill(source, range(8192))
        expected = read_all(source)
        names = ("--cluster-from", source.id, "--cluster-to", target.id)
        for node in cluster.nodes:
            call(node, "CONFIG", "SET", "requirepass", "secret")
        done = subprocess.run(
            [
                *(require_program("redis-cli"), "-a", "secret", "--no-auth-warning"),
                *("--cluster", "reshard", f"127.0.0.1:{source.port}", "--cluster-yes"),
                *(*names, "--cluster-slots", "1000"),
            ],
            capture_output=True,
            text=True,
            timeout=scale_timeout(120),
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        for node in cluster.nodes:
            with Client(node) as client:
                assert client("AUTH", "secret") == OK
                assert client("CONFIG", "SET", "requirepass", "") == OK
        kept, moved = read_all(source), read_all(target)
        assert kept
        assert {db for db, _ in moved} == set(range(DATABASES))
        assert {**kept, **moved} == expected


@contextmanager
def importing() -> Iterator[tuple[ClusterNode, ClusterNode, int]]:
    """Start a node with a slot, and another one that imports it."""
    with make_cluster([OURS, OURS], directives=("--cluster-databases", str(DATABASES))) as cluster:
        source, target = cluster.form(2).nodes
        slot = call(source, "CLUSTER", "KEYSLOT", TAG)
        assert isinstance(slot, int)
        if slot >= 8192:
            source, target = target, source
        call(target, "CLUSTER", "SETSLOT", slot, "IMPORTING", source.id)
        yield source, target, slot


def set_differently(here: Client, there: Client) -> None:
    """Set a key of database 1 on both nodes, so that it cannot move."""
    for client, value in ((here, "old"), (there, "new")):
        client("SELECT", 1)
        client("ASKING")
        assert client("SET", TAG, value) == OK


def await_command(node: ClusterNode, name: bytes) -> None:
    """Wait until a client has sent this command last."""

    def is_sent() -> bool:
        clients = call(node, "CLIENT", "LIST")
        assert isinstance(clients, bytes)
        return b"cmd=%b " % name in clients

    wait_until(is_sent, f"{name.decode()} of a client")


def test_getkeysinslot_does_not_resend_keys_being_migrated() -> None:
    """The node does not move them a second time, which would fail or overwrite newer values."""
    with (
        importing() as (source, target, slot),
        Client(source) as mover,
        Client(source) as asker,
        Client(target) as there,
    ):
        mover("SELECT", 1)
        assert mover("SET", TAG, "value") == OK
        call(source, "CLUSTER", "SETSLOT", slot, "MIGRATING", target.id)
        there("CLIENT", "PAUSE", 600_000, "WRITE")
        mover.send("MIGRATE", "127.0.0.1", target.port, TAG, 1, 60_000)
        await_command(source, b"migrate")
        asker.send("CLUSTER", "GETKEYSINSLOT", slot, 10)
        await_command(source, b"cluster|getkeysinslot")
        there("CLIENT", "UNPAUSE")
        assert mover.read() == OK
        assert asker.read() == []
        there("SELECT", 1)
        there("ASKING")
        assert there("GET", TAG) == b"value"


@pytest.mark.long
def test_getkeysinslot_fails_if_other_databases_cannot_move() -> None:
    with (
        importing() as (source, target, slot),
        Client(source) as here,
        Client(target) as there,
    ):
        set_differently(here, there)
        call(source, "CLUSTER", "SETSLOT", slot, "MIGRATING", target.id)
        refusal = ask(source, "CLUSTER", "GETKEYSINSLOT", slot, 10)
        assert isinstance(refusal, Error)
        assert b"other databases failed" in refusal.text
        assert b"BUSYKEY" in refusal.text
        assert here("GET", TAG) == b"old"
        there("ASKING")
        assert there("DEL", TAG) == 1
        assert call(source, "CLUSTER", "GETKEYSINSLOT", slot, 10) == []
        assert here("DBSIZE") == 0
        there("ASKING")
        assert there("GET", TAG) == b"old"


@pytest.mark.long
def test_failed_move_of_a_killed_client_is_not_reported_to_the_next() -> None:
    """The next client is not told of it. The keys can be moved now."""
    with (
        importing() as (source, target, slot),
        Client(source) as here,
        Client(source) as asker,
        Client(target) as there,
    ):
        set_differently(here, there)
        call(source, "CLUSTER", "SETSLOT", slot, "MIGRATING", target.id)
        there("CLIENT", "PAUSE", 600_000, "WRITE")
        number = client_id(asker)
        asker.send("CLUSTER", "GETKEYSINSLOT", slot, 10)
        await_command(source, b"cluster|getkeysinslot")
        assert here("CLIENT", "KILL", "ID", number) == 1
        there("CLIENT", "UNPAUSE")
        assert here("GET", TAG) == b"old"  # waits for the end
        there("ASKING")
        assert there("DEL", TAG) == 1
        assert ask(source, "CLUSTER", "GETKEYSINSLOT", slot, 10) == []
        assert here("DBSIZE") == 0


def test_getkeysinslot_fails_if_the_slot_stops_migrating() -> None:
    """A tool must not take the reply for an empty slot, which it would give to the other node."""
    with (
        importing() as (source, target, slot),
        Client(source) as here,
        Client(source) as asker,
        Client(target) as there,
    ):
        here("SELECT", 1)
        assert here("SET", TAG, "value") == OK
        call(source, "CLUSTER", "SETSLOT", slot, "MIGRATING", target.id)
        there("CLIENT", "PAUSE", 600_000, "WRITE")
        asker.send("CLUSTER", "GETKEYSINSLOT", slot, 10)
        await_command(source, b"cluster|getkeysinslot")
        call(source, "CLUSTER", "SETSLOT", slot, "STABLE")  # as after a failover
        for words in (["PAUSE", 600_000, "WRITE"], ["UNPAUSE"]):
            here("CLIENT", *words)  # requests that wait are executed again
        assert here("CLUSTER", "COUNTKEYSINSLOT", slot) == 1
        there("CLIENT", "UNPAUSE")
        refusal = asker.read()
        assert isinstance(refusal, Error)
        assert b"no longer migrating" in refusal.text
