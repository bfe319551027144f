"""Valkey 9 as a master and as a replica of our node, and as a target and a source of MIGRATE."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from sentrio.node.types.hash.value import MAX_DEADLINE_MS
from sentrio.testing import ServerProcess, wait_until
from tests.conftest import StartServer, require_newest, require_valkey
from tests.differential.families import FAMILIES, NEWER_FAMILIES
from tests.differential.grammar import CLEANING, PROLOGUE, steps
from tests.differential.pair import as_numbers
from tests.differential.stream_state import describe_streams
from tests.support.clients.wire import OK, Argument, Client, info
from tests.support.deployments.replicas import Traffic, offset, wait_for_link
from tests.support.deployments.servers import node_command
from tests.support.deployments.switchovers import Writer, hand_over

DIRECTIVES: Final = (
    *("--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"),
    # So small that a few elements are enough to change an encoding.
    *("--hash-max-listpack-entries", "4", "--zset-max-listpack-entries", "4"),
)
WRITING: Final = {
    name: commands
    for name, commands in {**FAMILIES, **NEWER_FAMILIES}.items()
    if name not in ("connection", "snapshots", "replication", "cluster")
}
# Requests that would block, scripts that do not replicate their writes, requests of Redis 8.8 that
# have no form for Valkey, and an option that only Valkey accepts twice.
LEFT_OUT: Final = re.compile(
    rb"(?i)^B(L|RPOP|ZM?POP)|\bBLOCK\b|REPL_"
    rb"|\bIDMP|^XCFGSET|^XNACK|\bAGGREGATE COUNT\b"
    rb"|^MSETEX.*\b(EX|PXAT|KEEPTTL)\b.*\b(EX|PXAT|KEEPTTL)\b"
)


FAR: Final = 4_000_000_000_000  # Unix milliseconds


@pytest.fixture(scope="module")
def node() -> Iterator[ServerProcess]:
    with ServerProcess(node_command(), *DIRECTIVES, name="node") as server:
        yield server


@pytest.fixture(scope="module")
def valkey() -> Iterator[ServerProcess]:
    with ServerProcess(require_valkey(), *DIRECTIVES, name="valkey") as server:
        yield server


def read_all(client: Client) -> dict[tuple[int, bytes], object]:
    """Return all keys, with type, expiry and value.

    Valkey's digests contain neither the expiry of fields nor the same text for fractional scores.
    """
    found: dict[tuple[int, bytes], object] = {}
    for db in range(16):
        client("SELECT", db)
        keys = client("KEYS", "*")
        assert isinstance(keys, list)
        for key in keys:
            assert isinstance(key, bytes)
            value: object = client("DEBUG", "DIGEST-VALUE", key)
            scores = client("ZRANGE", key, 0, -1, "WITHSCORES")
            pairs = client("HGETALL", key)
            if isinstance(scores, list):
                value = [as_numbers(word) for word in scores]
            elif isinstance(pairs, list):
                if not pairs:
                    continue  # all fields have expired, but have yet to be deleted
                fields = pairs[::2]
                times = client("HPEXPIRETIME", key, "FIELDS", len(fields), *fields)  # type: ignore[arg-type]
                assert isinstance(times, list), times
                # Our node has a latest time, which replaces later ones of Valkey.
                times = [min(time, MAX_DEADLINE_MS) for time in times if isinstance(time, int)]
                value = sorted(zip(fields, pairs[1::2], times, strict=True), key=repr)
            found[db, key] = client("TYPE", key), client("PEXPIRETIME", key), value
    client("SELECT", 0)
    return found


def count_failures(server: ServerProcess) -> int:
    """Return how many commands of its master a replica could not repeat."""
    with Client(server) as client:
        fields = info(client, "replication")
    failures = server.log.count("is sending an error to its")
    assert int(fields.get("slave_failed_commands", failures)) <= failures
    return failures


@pytest.mark.long_except("node-*")
@pytest.mark.parametrize("family", WRITING)
@pytest.mark.parametrize("leader", ["node", "valkey"])
def test_replicas_repeat_every_write(
    node: ServerProcess, valkey: ServerProcess, leader: str, family: str
) -> None:
    above, below = (node, valkey) if leader == "node" else (valkey, node)
    with Client(above) as master, Client(below) as replica:
        master("REPLICAOF", "NO", "ONE")
        replica("REPLICAOF", "127.0.0.1", above.port)
        wait_for_link(replica)
        before = count_failures(below)

        @settings(
            max_examples=settings().max_examples // 8, suppress_health_check=list(HealthCheck)
        )
        @given(data=st.data())
        def run(data: st.DataObject) -> None:
            for argv in (*CLEANING, *PROLOGUE):
                master(*argv)
            said = [
                (step.argv, master(*step.argv))
                for step in data.draw(steps(WRITING[family]))
                if not LEFT_OUT.search(b" ".join(step.argv))
            ]
            goal = offset(master)
            wait_until(lambda: offset(replica) >= goal)
            assert read_all(replica) == read_all(master), said
            assert describe_streams(replica, counts=True) == describe_streams(
                master, counts=True
            ), said
            assert count_failures(below) == before, (said, below.log[-1000:])

        run()


class FieldTraffic(Traffic):
    """Random writes of all types, in which fields of hashes expire, soon or late.

    They spare the keys that others have written.
    """

    def _hash(self) -> tuple[Argument, ...]:
        draw = self.random
        key = self.key("h")
        field = f"f{draw.randrange(200)}"
        soon = draw.randrange(1, 200)
        return draw.choice(
            [
                super()._hash(),
                ("HSETEX", key, "PX", soon, "FIELDS", 2, field, 1, "other", 2),
                ("HSETEX", key, "KEEPTTL", "FIELDS", 1, field, draw.randrange(1000)),
                ("HPEXPIRE", key, soon, "FIELDS", 2, field, "count"),
                ("HPEXPIREAT", key, FAR + soon, "FIELDS", 3, field, "count", "float"),
                ("HGETEX", key, "PERSIST", "FIELDS", 1, field),
                ("HGETDEL", key, "FIELDS", 1, field),
            ]
        )

    def _any(self) -> tuple[Argument, ...]:
        request = super()._any()
        return ("PING",) if request[0] in ("FLUSHDB", "SWAPDB") else request


def fill(client: Client) -> None:
    """Set small and large hashes with fields that expire, and a few other keys."""
    for number in range(2000):
        client.send("HSET", "large", f"f{number}", number)
    client.send("HPEXPIREAT", "large", FAR, "FIELDS", 2, "f0", "f1500")
    client.send("HSETEX", "small", "PXAT", FAR + 1, "FIELDS", 1, "a", "1")
    client.send("HSET", "small", "b", "x" * 100)
    client.send("HSET", "lasting", "a", 1)
    client.send("SET", "text", 1)
    client.send("XADD", "stream", "1-1", "f", "v")
    for _ in range(2006):
        client.read()


@pytest.mark.long_except("no")
@pytest.mark.parametrize("streamed", ["yes", "no"])
def test_each_replica_gets_a_snapshot_format_it_can_read(
    start_node: StartServer, valkey: ServerProcess, streamed: str
) -> None:
    """Replicas of several kinds synchronize while clients write data of all types."""
    directives = ("--enable-debug-command", "yes", "--repl-diskless-sync", streamed)
    above = start_node(*directives, "--repl-diskless-sync-delay", "1")
    with (
        ServerProcess(require_newest(), "--enable-debug-command", "yes", name="newest") as newest,
        Client(above) as master,
        Client(start_node(*directives)) as ours,
        Client(newest) as redis,
        Client(valkey) as other,
    ):
        replicas = (other, redis, ours)
        traffic = FieldTraffic(master, 1)
        fill(master)
        traffic.run(2000)
        for replica in replicas:
            assert replica("REPLICAOF", "127.0.0.1", above.port) == OK

        def are_linked() -> bool:
            traffic.run(200)
            return all(
                info(replica, "replication")["master_link_status"] == "up" for replica in replicas
            )

        wait_until(are_linked)
        traffic.run(2000)
        # What has an expiry of less than 200 ms has gone when all are equal.
        wait_until(lambda: all(read_all(each) == read_all(master) for each in replicas))
        assert "is sending an error to its" not in newest.log
        # Redis gets a snapshot of its own; Sentrio reads both forms.
        assert info(master, "stats")["sync_full"] == "3"
        assert above.log.count("Starting BGSAVE for SYNC") >= 2
        other("REPLICAOF", "NO", "ONE")


@pytest.mark.long
def test_there_and_back_while_somebody_writes(start_node: StartServer) -> None:
    """The steps of docs/how-to/migrating.md."""
    node = start_node(*DIRECTIVES)
    with (
        ServerProcess(require_valkey(), *DIRECTIVES, name="valkey") as valkey,
        Client(valkey) as other,
        Client(node) as ours,
        Writer([valkey, node]) as writer,
    ):
        for old, new, client in ((valkey, node, other), (node, valkey, ours)):
            FieldTraffic(client, 7).run(2000)
            writer.await_more()
            hand_over(old, new)
            writer.await_more()
        writer.stop()
        wait_until(lambda: read_all(ours) == read_all(other))
        writer.check(other)
        assert count_failures(node) == count_failures(valkey) == 0


def test_replicas_share_a_snapshot_if_no_hash_field_has_a_ttl(
    start_node: StartServer, valkey: ServerProcess
) -> None:
    # The snapshot starts when both are waiting.
    above = start_node(
        *("--repl-diskless-sync-delay", "600", "--repl-diskless-sync-max-replicas", "2")
    )
    with (
        ServerProcess(require_newest(), name="newest") as newest,
        Client(above) as master,
        Client(newest) as redis,
        Client(valkey) as other,
    ):
        master("HSET", "hash", "a", 1)
        for replica in (redis, other):
            replica("REPLICAOF", "127.0.0.1", above.port)
        for replica in (redis, other):
            wait_for_link(replica)
            assert replica("HGETALL", "hash") == [b"a", b"1"]
        assert above.log.count("Starting BGSAVE for SYNC") == 1
        other("REPLICAOF", "NO", "ONE")


@pytest.mark.parametrize("source", ["node", "valkey"])
def test_migrate(node: ServerProcess, valkey: ServerProcess, source: str) -> None:
    here, there = (node, valkey) if source == "node" else (valkey, node)
    with Client(here) as client, Client(there) as other:
        for each in (client, other):
            each("REPLICAOF", "NO", "ONE")
            each("FLUSHALL")
            each("CONFIG", "RESETSTAT")
        to = ("MIGRATE", "127.0.0.1", there.port, "", 0, 5000)
        # On a new connection, on a cached one, and while the source is blocked.
        for attempt in range(3):
            fill(client)
            before = read_all(client)
            keys = [key for _, key in before]
            if attempt == 2:
                client("MULTI")
                client(*to, "REPLACE", "KEYS", *keys)
                assert client("EXEC") == [OK]
            else:
                assert client(*to, "REPLACE", "KEYS", *keys) == OK
            assert client("DBSIZE") == 0
            assert read_all(other) == before
        failed = info(other, "commandstats")["cmdstat_restore"].rpartition("failed_calls=")[2]
        # Once for both hashes on each new connection.
        assert failed == ("4" if source == "node" else "0")


@pytest.mark.long
def test_restored_payloads_reach_every_replica(
    start_node: StartServer, valkey: ServerProcess
) -> None:
    """Those of Redis 8.8 and Valkey 9, of which neither reads the other's."""
    above = start_node("--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0")
    with (
        ServerProcess(require_newest(), "--enable-debug-command", "yes", name="newest") as newest,
        Client(above) as master,
        Client(newest) as redis,
        Client(valkey) as other,
    ):
        payloads: dict[str, object] = {}
        for kind, client in (("redis", redis), ("valkey", other)):
            client("REPLICAOF", "NO", "ONE")
            client("FLUSHALL")
            fill(client)
            code = f"redis.register_function('{kind}', function() return 1 end)"
            assert client("FUNCTION", "LOAD", f"#!lua name={kind}\n{code}") == kind.encode()
            payloads |= {
                f"{kind}:{key}": client("DUMP", key)
                for key in ("large", "small", "lasting", "text", "stream")
            }
            payloads[kind] = client("FUNCTION", "DUMP")
        for replica in (redis, other):
            replica("REPLICAOF", "127.0.0.1", above.port)
            wait_for_link(replica)
        for name, payload in payloads.items():
            assert isinstance(payload, bytes)
            if ":" in name:
                assert master("RESTORE", name, 1_000_000, payload) == OK
            else:
                assert master("FUNCTION", "RESTORE", payload) == OK
        goal = offset(master)
        for replica in (redis, other):
            wait_until(lambda replica=replica: offset(replica) >= goal)
            assert read_all(replica) == read_all(master)
            libraries = replica("FUNCTION", "LIST")
            assert isinstance(libraries, list)
            assert len(libraries) == 2
        other("REPLICAOF", "NO", "ONE")
