"""What clients see of synchronous replication (`docs/reference/guarantees.md`).

Most tests suspend the replica, so that nothing can be confirmed for as long as they need.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest

from sentrio.testing import Sentinels, ServerProcess, wait_until
from tests.support.clients.wire import (
    Argument,
    Client,
    Error,
    Null,
    Reply,
    Simple,
    ask,
    client_id,
    encode,
)

OK = Simple(b"OK")
FOREVER_MS = 600_000


@pytest.fixture(scope="module")
def shared_group() -> Iterator[Sentinels]:
    with Sentinels(replicas=1, directives={"sync-replica-timeout": FOREVER_MS}) as group:
        for sentinel in group.sentinels:
            sentinel.call("SENTINEL", "SET", group.service, "down-after-milliseconds", FOREVER_MS)
        yield group


@pytest.fixture
def group(shared_group: Sentinels) -> Sentinels:
    """A master and a replica, which never leaves the set or is promoted because of silence."""
    shared_group.empty()
    return shared_group


@contextmanager
def suspended(*servers: ServerProcess) -> Iterator[None]:
    with ExitStack() as stack:
        for server in servers:
            server.pause()
            stack.callback(server.resume)
        yield


def field(server: ServerProcess, name: str) -> str:
    return server.info("replication").get(name, "")


def wait_for(server: ServerProcess, name: str, value: str) -> None:
    wait_until(lambda: field(server, name) == value, f"{name}:{value} on {server.name}")


def send_and_see_held(server: ServerProcess, client: Client, *requests: list[Argument]) -> None:
    """Send requests in one packet, and wait until the server has executed them without a reply."""
    last = f"cmd={str(requests[-1][0]).lower()}"
    number = client_id(client)
    client.send_raw(b"".join(map(encode, requests)))
    wait_until(lambda: last in str(server.call("CLIENT", "LIST", "ID", number)), last)
    assert not client.has_input()


def code(reply: Reply) -> bytes:
    assert isinstance(reply, Error), reply
    return reply.text.split()[0]


@pytest.mark.parametrize(
    ("requests", "replies"),
    [
        ([["SET", "k", "v"], ["GET", "k"], ["PING"]], [OK, b"v", Simple(b"PONG")]),
        ([["MULTI"], ["INCR", "k"], ["EXEC"]], [OK, Simple(b"QUEUED"), [1]]),
        ([["EVAL", "return redis.call('INCR', KEYS[1])", 1, "k"]], [1]),
        ([["XGROUP", "CREATE", "s", "g", "$", "MKSTREAM"]], [OK]),
        ([["CLIENT", "REPLY", "SKIP"], ["SET", "k", "v"], ["PING"]], [Simple(b"PONG")]),
    ],
    ids=["pipeline", "transaction", "script", "stream group", "suppressed reply"],
)
def test_a_write_is_acknowledged_once_the_replica_has_it(
    group: Sentinels, requests: list[list[Argument]], replies: list[Reply]
) -> None:
    master, (replica,) = group.master, group.replicas
    with Client(master) as client:
        with suspended(replica):
            send_and_see_held(master, client, *requests)
        assert [client.read() for _ in replies] == replies
    assert ask(replica, "DBSIZE") == 1


def test_no_client_sees_a_write_before_it_is_confirmed(group: Sentinels) -> None:
    master, (replica,) = group.master, group.replicas
    master.call("CONFIG", "SET", "notify-keyspace-events", "El")
    with (
        Client(master) as writer,
        Client(master) as reader,
        Client(master) as popper,
        Client(master) as subscriber,
    ):
        subscriber("SUBSCRIBE", "__keyevent@0__:rpush")
        send_and_see_held(master, popper, ["BLPOP", "jobs", 0])
        with suspended(replica):
            send_and_see_held(master, writer, ["RPUSH", "jobs", "a", "b"])
            send_and_see_held(master, reader, ["LRANGE", "jobs", 0, -1])
            assert ask(master, "PING") == Simple(b"PONG")
            assert not popper.has_input()
            assert not subscriber.has_input()
        assert (writer.read(), reader.read(), popper.read()) == (2, [b"b"], [b"jobs", b"a"])
        assert subscriber.read() == [b"message", b"__keyevent@0__:rpush", b"jobs"]


def test_a_client_that_closes_its_side_still_gets_its_replies(group: Sentinels) -> None:
    master, (replica,) = group.master, group.replicas
    with Client(master) as client:
        with suspended(replica):
            send_and_see_held(master, client, ["INCR", "k"])
            client.socket.shutdown(1)
        assert client.read_rest() == b":1\r\n"


def test_leases_do_not_change_the_offset_or_the_data(group: Sentinels) -> None:
    master, (replica,) = group.master, group.replicas
    with Client(master) as client:
        for number in range(200):
            client.pipeline([[b"RPUSH", b"k", b"%d" % number * 100], [b"LLEN", b"k"]])
        assert client("WAIT", 1, 0) == 1
    offsets = "master_repl_offset"
    wait_until(lambda: field(master, offsets) == field(replica, offsets), "equal offsets")
    assert ask(replica, "LRANGE", "k", 0, -1) == ask(master, "LRANGE", "k", 0, -1)
    assert field(replica, "slave_failed_commands") == "0"


def test_a_silent_replica_leaves_the_set_and_returns(group: Sentinels) -> None:
    master, (replica,) = group.master, group.replicas
    master.call("CONFIG", "SET", "sync-replica-timeout", 100)
    with suspended(replica):
        assert ask(master, "SET", "k", "v") == OK
        assert (field(master, "sync_replicas"), field(master, "sync_guarantee")) == ("0", "disk")
        assert ask(master, "WAITAOF", 1, 0, 1) == [1, 0]
    wait_for(master, "sync_replicas", "1")
    assert ask(replica, "GET", "k") == b"v"


@pytest.mark.parametrize("setting", [("min-sync-replicas", "1"), ("appendonly", "no")])
def test_a_write_without_enough_copies_is_not_acknowledged(
    group: Sentinels, setting: tuple[str, str]
) -> None:
    master, (replica,) = group.master, group.replicas
    master.call("SET", "old", "v")
    master.call("CONFIG", "SET", *setting)
    with Client(master) as client, suspended(replica):
        send_and_see_held(master, client, ["SET", "k", "v"])
        master.call("CONFIG", "SET", "sync-replica-timeout", 100)
        assert code(client.read()) == b"UNCONFIRMED"
        assert code(client("SET", "refused", "v")) == b"NOSYNCREPLICAS"
        assert code(client("EVAL", "return redis.call('DEL', 'old')", 0)) == b"NOSYNCREPLICAS"
        assert client("EVAL", "return redis.call('GET', 'old')", 0) == b"v"
        assert client("MGET", "old", "refused") == [b"v", Null(b"$-1")]


def test_stalled_master_fails_requests_that_await_confirmation(group: Sentinels) -> None:
    master, (replica,) = group.master, group.replicas
    master.call("SET", "large", "x" * 100_000)
    with Client(master) as first, Client(master) as writer, Client(master) as reader:
        with suspended(replica, *group.sentinels[1:]):
            # A read of a committed key would succeed while the lease lasts, unless the master
            # happened to execute it in one batch with the write before it.
            send_and_see_held(master, first, ["APPEND", "large", "x"], ["INCR", "other"])
            send_and_see_held(master, writer, ["STRLEN", "other"])
            writer.send_raw(
                encode(["INCR", "k"]) + encode(["GET", "large"]) + encode(["ECHO", "kept"])
            )
            wait_until(lambda: "cmd=echo" in str(master.call("CLIENT", "LIST")), "ECHO")
            send_and_see_held(master, reader, ["GET", "k"])
            master.call("CONFIG", "SET", "sync-replica-timeout", 100)
            assert [code(writer.read()) for _ in range(3)] == [b"UNCONFIRMED"] * 3
            assert writer.read() == b"kept"
            assert code(reader.read()) == b"READONLY"
            assert reader.read_rest() == b""

            assert field(master, "sync_state") == "stalled"
            assert code(writer("INCR", "refused")) == b"READONLY"
            assert writer.read_rest() == b""
        wait_for(master, "sync_state", "serving")
    assert ask(master, "EXISTS", "refused") == 0


def test_a_shard_serves_without_any_sentinel(group: Sentinels) -> None:
    master = group.master
    with suspended(*group.sentinels):
        assert [ask(master, "INCR", "k"), ask(master, "GET", "k")] == [1, b"1"]


def test_a_paused_master_that_was_replaced_acknowledges_and_reads_nothing(group: Sentinels) -> None:
    old, (new,) = group.master, group.replicas
    with Client(old) as writer, Client(old) as reader:
        assert (writer("SET", "k", "old"), reader("GET", "k")) == (OK, b"old")
        with suspended(old):
            assert ask(new, "REPLICAOF", "NO", "ONE") == OK
            assert ask(new, "SET", "k", "new") == OK
            writer.send("SET", "k", "lost")
            reader.send("GET", "k")
        assert code(writer.read()) in (b"UNCONFIRMED", b"READONLY")
        assert code(reader.read()) == b"READONLY"
    group.wait_until_healthy()
    assert group.master is new
    assert ask(old, "GET", "k") == b"new"


def test_only_a_member_is_promoted_unless_the_loss_is_accepted(group: Sentinels) -> None:
    old, (new,) = group.master, group.replicas
    new.call("CONFIG", "SET", "sync-eligible", "no")
    wait_for(new, "sync_member", "0")
    assert field(new, "slave_priority") == "0"
    refusal = ask(new, "REPLICAOF", "NO", "ONE")
    assert isinstance(refusal, Error)
    assert b"FAILOVER ACCEPT-LOSS" in refusal.text
    assert ask(old, "FAILOVER") == Error(
        b"REFUSED FAILOVER requires a replica that is in the in-sync set."
    )

    with suspended(old):
        assert ask(new, "FAILOVER", "ACCEPT-LOSS") == OK
        assert ask(new, "SET", "k", "v") == OK
        assert "operator" in field(new, "sync_last_loss")
    group.wait_until_healthy()
    assert group.master is new


def test_a_planned_failover_keeps_both_members_and_dismisses_clients(group: Sentinels) -> None:
    old, (new,) = group.master, group.replicas
    epoch = int(field(old, "sync_epoch"))
    with Client(old) as client:
        assert client("SET", "k", "v") == OK
        assert ask(old, "FAILOVER") == OK
        assert client.read_rest() == b""
    group.wait_until_healthy()
    assert group.master is new
    assert (int(field(new, "sync_epoch")), field(new, "sync_replicas")) == (epoch + 1, "1")
    with Client(old) as client:
        assert client("GET", "k") == b"v"
        assert code(client("SET", "k", "w")) == b"READONLY"
        assert client.read_rest() == b""


def test_an_unused_connection_to_a_master_does_not_read_from_it_as_a_replica(
    group: Sentinels,
) -> None:
    """A pool opens connections in advance, and checks the role only then."""
    old = group.master
    with Client(old) as pooled:
        assert pooled("PING") == Simple(b"PONG")
        group.failover()
        wait_for(old, "sync_member", "1")
        assert old.call("GET", "key") is None
        reply = pooled("GET", "key")
        assert isinstance(reply, Error)
        assert reply.text.startswith(b"READONLY This server cannot act as the master")


def test_sync_replication_needs_sentinels(node: ServerProcess) -> None:
    reply = ask(node, "CONFIG", "SET", "sync-replication", "yes")
    assert isinstance(reply, Error)
    assert b"sync-sentinels" in reply.text
    assert ask(node, "SET", "k", "v") == OK
    assert "sync_state" not in node.info("replication")
    assert code(ask(node, "CONFIG", "SET", "sync-sentinels", "no-port")) == b"ERR"
    assert code(ask(node, "CONFIG", "SET", "sync-sentinels", "a:26379,b:26379")) == b"ERR"
    assert code(ask(node, "FAILOVER", "ACCEPT-LOSS")) == b"REFUSED"


def test_disabling_sync_replication_releases_replies_and_empties_the_set(group: Sentinels) -> None:
    master, (replica,) = group.master, group.replicas
    with Client(master) as client, suspended(replica):
        send_and_see_held(master, client, ["INCR", "k"])
        master.call("CONFIG", "SET", "sync-replication", "no")
        assert client.read() == 1
    wait_for(replica, "sync_guarantee", "none")
    sentinel = group.sentinels[0]
    wait_until(lambda: [] in sentinel.call("SENTINEL", "SYNC-SETS")[0], "an empty set")

    master.call("CONFIG", "SET", "sync-replication", "yes")
    wait_for(replica, "sync_member", "1")
    assert ask(master, "INCR", "k") == 2


@pytest.mark.long_except("always")
@pytest.mark.parametrize("policy", ["always", "everysec"])
def test_after_a_crash_of_all_members_the_shard_waits_for_all(policy: str) -> None:
    with Sentinels(replicas=1, directives={"appendfsync": policy}) as group:
        master, (replica,) = group.master, group.replicas
        assert ask(master, "INCR", "k") == 1
        with suspended(*group.sentinels):
            master.kill()
            replica.kill()
        replica.start()
        wait_for(replica, "sync_waiting_for", master.endpoint)
        assert code(ask(replica, "REPLICAOF", "NO", "ONE")) == b"REFUSED"

        master.start()
        group.wait_until_healthy()
        assert ask(group.master, "INCR", "k") == 2
        assert bool(field(group.master, "sync_last_loss")) == (policy == "everysec")
        group.master.call("CONFIG", "RESETSTAT")
        wait_for(group.replicas[0], "sync_last_loss", "")


def test_the_messages_of_a_long_script_wait_for_its_writes(group: Sentinels) -> None:
    master = group.master
    master.call("CONFIG", "SET", "busy-reply-threshold", 50)
    with Client(master) as subscriber, Client(master) as runner:
        subscriber("SUBSCRIBE", "news")
        runner.send("EVAL", "redis.call('PUBLISH', 'news', 'done') while true do end", 0)
        wait_until(lambda: isinstance(ask(master, "TIME"), Error), "a busy script")
        was_early = subscriber.has_input()
        assert ask(master, "SCRIPT", "KILL") == OK
        assert not was_early
        assert subscriber.read() == [b"message", b"news", b"done"]


def test_a_client_that_waits_for_a_confirmation_is_not_idle(group: Sentinels) -> None:
    master, (replica,) = group.master, group.replicas
    with Client(master) as client:
        with suspended(replica):
            send_and_see_held(master, client, ["INCR", "k"])
            with Client(master) as idle:
                assert idle("CONFIG", "SET", "timeout", 1) == OK
                assert idle.read_rest() == b""
            assert ask(master, "CONFIG", "SET", "timeout", 0) == OK
        assert client.read() == 1


def test_the_list_of_functions_waits_like_a_read(group: Sentinels) -> None:
    master, (replica,) = group.master, group.replicas
    library = "#!lua name=shop\nredis.register_function('f', function() end)"
    with Client(master) as writer, Client(master) as reader:
        with suspended(replica):
            send_and_see_held(master, writer, ["FUNCTION", "LOAD", library])
            send_and_see_held(master, reader, ["FUNCTION", "LIST"])
        assert writer.read() == b"shop"
        assert b"shop" in repr(reader.read()).encode()


def test_a_transaction_that_demotes_the_master_acknowledges_no_write(group: Sentinels) -> None:
    old, (new,) = group.master, group.replicas
    with Client(old) as client:
        client("MULTI")
        client("REPLICAOF", new.ip, new.port)
        client("SET", "k", "lost")
        reply = client("EXEC")
    assert ask(new, "REPLICAOF", "NO", "ONE") == OK
    group.wait_until_healthy()
    assert code(reply) == b"UNCONFIRMED"


def test_a_former_master_serves_none_of_its_clients(group: Sentinels) -> None:
    """Neither as a writable replica, nor with scripts, which are not redirected."""
    old = group.master
    old.call("CONFIG", "SET", "replica-read-only", "no")
    with Client(old) as writer, Client(old) as reader:
        assert (writer("ECHO", "a"), reader("CLIENT", "CAPA", "redirect")) == (b"a", OK)
        assert ask(old, "FAILOVER") == OK
        wait_for(old, "master_link_status", "up")
        assert code(reader("GET", "k")) == b"REDIRECT"
        replies = [writer("SET", "k", "lost"), reader("EVAL", "return redis.call('GET', 'k')", 0)]
        assert [code(reply) for reply in replies] == [b"READONLY"] * 2


def test_a_read_that_will_be_redirected_waits_for_a_planned_failover(group: Sentinels) -> None:
    """The successor may serve before its reply reaches the former master."""
    old, (new,) = group.master, group.replicas
    with Client(old) as client:
        assert client("CLIENT", "CAPA", "redirect") == OK
        with suspended(new):
            assert ask(old, "FAILOVER", "TO", new.ip, new.port, "FORCE", "TIMEOUT", 1) == OK
            wait_for(old, "master_failover_state", "failover-in-progress")
            send_and_see_held(old, client, ["GET", "k"])
        assert code(client.read()) == b"REDIRECT"


def test_a_silent_replica_leaves_the_set_whatever_hz_is(group: Sentinels) -> None:
    master, (replica,) = group.master, group.replicas
    master.call("CONFIG", "SET", "hz", 1, "sync-replica-timeout", 600)
    replica.call("CLIENT", "PAUSE", FOREVER_MS, "WRITE")  # it goes on acknowledging its old offset
    assert ask(master, "SET", "k", "v") == OK
    replica.call("CLIENT", "UNPAUSE")
