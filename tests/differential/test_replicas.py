"""A real replica and one of ours, with the same master: clients must receive the same from both."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import pytest

from sentrio.testing import ServerProcess, wait_until
from tests.conftest import StartServer
from tests.support.clients.wire import Argument, Client, Closed, Error, Reply, info
from tests.support.deployments.replicas import digest, offset, wait_for_link

DEBUG: Final = (
    *("--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"),
    # On a busy machine, any command may be slow on one of the replicas.
    *("--slowlog-log-slower-than", "-1"),
)


class Family:
    """A master and its two replicas, the real one first."""

    def __init__(self, master: ServerProcess, replicas: list[ServerProcess]) -> None:
        self.servers = replicas
        self.port = master.port
        self.master = Client(master)
        self.replicas = [Client(server) for server in replicas]
        self.others: list[Client] = []
        self.follow()

    def follow(self) -> None:
        """Make both servers replicas, and wait until they are synchronized."""
        for replica in self.replicas:
            replica("REPLICAOF", "127.0.0.1", self.port)
            wait_for_link(replica)
        self.settle()

    def settle(self) -> None:
        """Wait until both replicas have the whole history."""
        goal = offset(self.master)
        wait_until(lambda: all(offset(replica) >= goal for replica in self.replicas))

    def ask(self, request: str) -> Reply:
        """Send a request to both replicas, which must reply the same, and return the reply."""
        theirs, ours = (replica(*request.split()) for replica in self.replicas)
        assert ours == theirs, request
        return ours

    def connect(self) -> list[Client]:
        """Open another connection to each replica."""
        clients = [Client(server) for server in self.servers]
        self.others += clients
        return clients

    def block(self, request: str) -> list[Client]:
        """Send a request that blocks to each replica, and return the connections."""
        clients = self.connect()
        for client in clients:
            client.send(*request.split())
        wait_until(
            lambda: all(info(each, "clients")["blocked_clients"] == "1" for each in self.replicas)
        )
        return clients

    def close(self) -> None:
        for client in (self.master, *self.replicas, *self.others):
            client.close()


@pytest.fixture
def family(start_oracle: StartServer, start_node: StartServer) -> Iterator[Family]:
    events = ("--notify-keyspace-events", "KEA")
    made = Family(
        start_oracle(*DEBUG), [start(*DEBUG, *events) for start in (start_oracle, start_node)]
    )
    yield made
    made.close()


def test_replica_events_messages_and_expired_keys_match_redis(family: Family) -> None:
    listeners = family.connect()
    for listener in listeners:
        listener("PSUBSCRIBE", "*")
    master = family.master
    master("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    for request in (
        *("SET a 1", "SET due 1 PX 50", "LPUSH l 1 2", "LPOP l", "SADD s 1 2", "SPOP s"),
        *("RENAME a b", "MULTI", "INCR n", "PUBLISH channel one", "INCR n", "EXEC"),
        *("PUBLISH channel two", "EXPIRE b 100", "EXPIREAT b 1", "HSET h f v", "HDEL h f"),
        *("INCRBYFLOAT fl 1.5", "RPUSH src 1", "LMOVE src dst LEFT RIGHT", "SORT dst STORE dst2"),
        *("GETDEL fl", "SPUBLISH shard message", "SET c 1", "COPY c d", "ZADD z 1 a", "ZPOPMIN z"),
        *(
            "SETRANGE c 5 x",
            "SELECT 3",
            "SET e 1",
            "MOVE e 0",
            "SELECT 0",
            "UNLINK e",
            "SWAPDB 0 1",
        ),
        *("SWAPDB 0 1", "FLUSHDB ASYNC"),
        *("SET due 1 PX 50", "SET n 1"),
    ):
        master(*request.split())
    family.settle()
    wait_until(lambda: family.replicas[0]("EXISTS", "due") == 0)
    wait_until(lambda: family.replicas[1]("EXISTS", "due") == 0)
    for request in (
        *(
            "GET due",
            "DBSIZE",
            "KEYS due",
            "TTL due",
            "TYPE due",
            "OBJECT ENCODING due",
            "DUMP due",
        ),
        *(
            "TOUCH due",
            "STRLEN due",
            "EXPIRETIME due",
            "MGET due n",
            "RANDOMKEY",
            "SCAN 0 COUNT 99",
        ),
    ):
        family.ask(request)
    assert master("GET", "due") != b"1"
    master("PUBLISH", "channel", "last")
    heard: list[list[Reply]] = []
    for listener in listeners:
        messages: list[Reply] = []
        while not messages or messages[-1][-1] != b"last":  # type: ignore[index]
            messages.append(listener.read())
        heard.append(messages)
    assert heard[1] == heard[0]
    assert len(heard[0]) > 60


def test_replica_refuses_the_same_commands_as_redis(family: Family) -> None:
    for request in (
        *("SET a 1", "SORT l", "GETEX n", "BLPOP l 1", "PUBLISH c m", "SPUBLISH c m", "FLUSHALL"),
        *("SWAPDB 0 1", "RESTORE x 0 y", "TOUCH n", "MULTI", "SET a 1", "EXEC", "MULTI", "GET a"),
        *("EXEC", "WAIT 0 0", "FAILOVER", "WATCH w"),
    ):
        family.ask(request)
    family.master("SET", "w", "1")
    family.settle()
    for request in ("MULTI", "PING", "EXEC", "CONFIG SET replica-serve-stale-data no"):
        family.ask(request)
    assert family.ask("GET w") == b"1"
    family.master("CONFIG", "SET", "requirepass", "x")  # they cannot reconnect
    family.master("CLIENT", "KILL", "TYPE", "replica")
    for replica in family.replicas:
        wait_until(
            lambda replica=replica: info(replica, "replication")["master_link_status"] == "down"
        )
    for request in (
        *("GET w", "PING", "INFO nosuch", "MULTI", "GET w", "EXEC", "PUBLISH a b", "SELECT 1"),
        *("ECHO x", "DBSIZE", "KEYS *", "SAVE", "FLUSHALL", "WATCH x", "UNWATCH", "SET x y"),
        *("WAIT 0 0", "SLOWLOG LEN", "DISCARD", "REPLICAOF x y"),
    ):
        family.ask(request)
    for replica in family.replicas:
        replica("CONFIG", "SET", "masterauth", "x")
        wait_for_link(replica)


@pytest.mark.long
def test_writable_replicas(family: Family) -> None:
    for request in (
        *("CONFIG SET replica-read-only no", "SET own 1", "SET due 1 PX 1500", "INCR n"),
        *("SADD s 1", "EXPIRE s 2"),
    ):
        family.ask(request)
    tracked = [info(each, "stats")["slave_expires_tracked_keys"] for each in family.replicas]
    assert tracked == ["2", "2"]
    # Only the replicas have these keys, so they must expire them.
    for each in family.replicas:
        wait_until(lambda each=each: each("DBSIZE") == 2)
        stats = info(each, "stats")
        assert (stats["slave_expires_tracked_keys"], stats["expired_keys"]) == ("0", "2")
    # This key is the master's, so the replicas only hide it.
    family.master("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    family.master("SET", "hidden", 1, "PX", 50)
    family.settle()
    for each in family.replicas:
        wait_until(lambda each=each: each("EXISTS", "hidden") == 0)
    for request in ("DBSIZE", "INCR hidden", "TTL hidden", "SET hidden 5 KEEPTTL", "GETDEL hidden"):
        family.ask(request)
    waiting = family.block("BLPOP list 0")
    family.master("RPUSH", "list", "a", "b")
    assert [client.read() for client in waiting] == [[b"list", b"a"]] * 2
    family.settle()
    family.ask("LRANGE list 0 -1")
    # Clients stay blocked after a promotion, but not after a demotion.
    waiting = family.block("BLPOP other 0")
    family.ask("REPLICAOF NO ONE")
    family.ask("RPUSH other a")
    assert [client.read() for client in waiting] == [[b"other", b"a"]] * 2
    waiting = family.block("BLPOP other 0")
    family.follow()
    for client in waiting:
        reply = client.read()
        assert isinstance(reply, Error)
        assert reply.text.startswith(b"UNBLOCKED ")
        with pytest.raises(Closed):
            client.read()
    # The keys that the replicas had written themselves are deleted.
    assert {digest(each) for each in family.replicas} == {digest(family.master)}


def test_replica_info_and_role_match_redis(family: Family) -> None:
    """Compare INFO's fields, their order, and ROLE: with a master, without a link, promoted."""

    def described(replica: Client) -> tuple[list[str], dict[str, str], Reply]:
        fields = info(replica, "replication")
        for extra in ("slave_failed_commands", "repl_group_id", "sync_setup"):
            fields.pop(extra, None)  # Redis has no such field
        names = list(fields)
        for own in (
            "master_last_io_seconds_ago",
            "master_replid",
            "master_link_down_since_seconds",
        ):
            fields.pop(own, None)
        return names, fields, replica("ROLE")

    def same() -> bool:
        theirs, ours = map(described, family.replicas)
        return ours == theirs

    wait_until(same, "the same")
    for argv in ((1,), (family.port,)):
        request: tuple[Argument, ...] = ("REPLICAOF", "127.0.0.1", *argv)
        for replica in family.replicas:
            replica(*request)
        wait_until(same, "the same")
    family.ask("REPLICAOF NO ONE")
    wait_until(same, "the same")
