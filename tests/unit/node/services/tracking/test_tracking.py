"""Client-side caching on an engine without sockets: who is told what, and in which order."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from sentrio.node.server.barriers import BARRIER_INVALIDATIONS
from sentrio.node.services.tracking.commands import Tracking
from tests.support.clients.wire import (
    NULL,
    NULL_ARRAY,
    NULL_BULK,
    OK,
    QUEUED,
    Error,
    Map,
    Push,
    Set,
    Simple,
)
from tests.support.engine.inprocess import LocalClient, LocalServer, read_all


@pytest.fixture
def server() -> Iterator[LocalServer]:
    """Return an engine with all components."""
    with LocalServer("--enable-debug-command", "yes") as local:
        yield local


def changed(*keys: bytes) -> Push:
    """Return the message about keys that have changed."""
    return Push([b"invalidate", list(keys)])


ALL_CHANGED = Push([b"invalidate", NULL])


def track(server: LocalServer, *options: str | int, protocol: int = 3) -> LocalClient:
    """Return a new client that tracks keys."""
    client = server.connect(protocol)
    assert client("CLIENT", "TRACKING", "ON", *options) == OK
    return client


def tracking_of(server: LocalServer) -> Tracking:
    """Return the component."""
    return next(part for part in server.engine.components if isinstance(part, Tracking))


def end_batch(server: LocalServer) -> None:
    """Do what the event loop does before it sends the replies of a batch."""
    server.server.loop.barriers.run()


def test_key_is_invalidated_once_per_read(server: LocalServer) -> None:
    client, other = track(server), server.connect()
    other("SET", "key", "1")
    assert read_all(client) == []
    client("GET", "key")
    other("SET", "key", "2")
    other("SET", "key", "3")
    assert read_all(client) == [changed(b"key")]


def test_invalidation_of_own_write_follows_the_reply(server: LocalServer) -> None:
    client = track(server)
    client("GET", "key")
    client.send("SET", "key", "1")
    assert read_all(client) == [OK, changed(b"key")]
    client("MGET", "key", "other")
    client("MULTI")
    for argv in (["SET", "key", "2"], ["GET", "key"], ["DEL", "key"], ["SET", "other", "1"]):
        assert client(*argv) == QUEUED
    client.send("EXEC")
    assert read_all(client) == [
        [OK, b"2", 1, OK],
        changed(b"key"),
        changed(b"key"),
        changed(b"other"),
    ]


@pytest.mark.parametrize(
    "change",
    [
        ["APPEND", "key", "x"],
        ["EXPIRE", "key", 100],
        ["PEXPIREAT", "key", 1],
        ["RENAME", "key", "other"],
        ["COPY", "source", "key", "REPLACE"],
        ["MOVE", "key", 1],
        ["EVAL", "redis.call('set', KEYS[1], 1)", 1, "key"],
    ],
)
def test_every_kind_of_change_invalidates(server: LocalServer, change: list[str | int]) -> None:
    client, other = track(server), server.connect()
    other("MSET", "key", "1", "source", "2")
    client("GET", "key")
    other(*change)
    assert read_all(client) == [changed(b"key")]


def test_expiry_on_access_and_in_the_background(server: LocalServer) -> None:
    client, other = track(server), server.connect()
    for look in (lambda: other("GET", "key"), lambda: None):
        other("SET", "key", "1", "PX", 100)
        client("GET", "key")
        server.advance(1)
        look()
        server.advance(1)
        for db in server.keyspace.databases:
            for key in filter(db.is_expired, list(db.keys())):
                db.expire(key)
        assert read_all(client) == [changed(b"key")]


def test_eviction(server: LocalServer) -> None:
    client, other = track(server), server.connect()
    other("SET", "key", "1")
    client("GET", "key")
    other("CONFIG", "SET", "maxmemory-policy", "allkeys-random", "maxmemory", "1")
    other("GET", "key")
    server.advance(1)
    other("SET", "another", "1")
    assert read_all(client) == [changed(b"key")]


def test_flush_and_swapdb_invalidate_all_keys(server: LocalServer) -> None:
    client, follower, other = track(server), track(server, "BCAST"), server.connect()
    for argv in (["FLUSHALL"], ["FLUSHDB"], ["SWAPDB", "0", "1"]):
        client("GET", "key")
        other(*argv)
        assert read_all(client) == read_all(follower) == [ALL_CHANGED]
    other("SWAPDB", "0", "0")
    assert read_all(client) == []


def test_scripts_read_for_their_client(server: LocalServer) -> None:
    client, other = track(server), server.connect()
    client("EVAL", "return redis.call('get', 'read')", 1, "declared")
    client("EVAL_RO", "return redis.call('get', 'also read')", 1, "declared")
    other("MSET", "declared", "1", "read", "1", "also read", "1")
    assert read_all(client) == [changed(b"read"), changed(b"also read")]
    other("EVAL", "return redis.call('get', 'read')", 0)
    other("SET", "read", "2")
    assert read_all(client) == []


def test_resp2_client_needs_redirect_for_invalidations(server: LocalServer) -> None:
    listener = server.connect()
    listener("SUBSCRIBE", "__redis__:invalidate")
    silent = track(server, protocol=2)
    client = track(server, "REDIRECT", listener.session.id, protocol=2)
    writer = server.connect()
    silent("GET", "key")
    client("GET", "key")
    writer("SET", "key", "1")
    writer("FLUSHALL")
    assert read_all(listener) == [
        [b"message", b"__redis__:invalidate", [b"key"]],
        [b"message", b"__redis__:invalidate", NULL_BULK],
    ]
    listener("UNSUBSCRIBE")
    client("GET", "key")
    writer("SET", "key", "1")
    assert read_all(listener) == read_all(client) == read_all(silent) == []


def test_redirected_to_the_client_that_writes(server: LocalServer) -> None:
    writer = server.connect(3)
    client = track(server, "REDIRECT", writer.session.id)
    client("GET", "key")
    writer.send("SET", "key", "1")
    assert read_all(writer) == [OK, changed(b"key")]


def test_a_broken_redirection(server: LocalServer) -> None:
    target, writer = server.connect(3), server.connect()
    number = target.session.id
    client = track(server, "REDIRECT", number)
    target.close()
    assert client("CLIENT", "GETREDIR") == number
    client("GET", "key")
    writer("SET", "key", "1")
    assert read_all(client) == [Push([b"tracking-redir-broken", number])]
    info = client("CLIENT", "TRACKINGINFO")
    assert info == Map(
        [
            (b"flags", Set([b"on", b"broken_redirect"])),
            (b"redirect", number),
            (b"prefixes", []),
        ]
    )
    assert b" flags=tR " in str(client("CLIENT", "INFO")).encode()
    assert client("CLIENT", "TRACKING", "ON") == OK
    client("GET", "key")
    writer("SET", "key", "1")
    assert read_all(client) == [changed(b"key")]


def test_noloop(server: LocalServer) -> None:
    client, other = track(server, "NOLOOP"), server.connect()
    client("GET", "key")
    client.send("SET", "key", "1")
    assert read_all(client) == [OK]
    client("GET", "key")
    other("SET", "key", "2")
    assert read_all(client) == [changed(b"key")]


in_both_modes = pytest.mark.parametrize("mode", ["NOLOOP", "NOLOOP BCAST"])


def list_pushes(server: LocalServer, client: LocalClient, requests: str) -> list[Push]:
    for request in requests.split(";"):
        client.send(*request.split())
    end_batch(server)
    return [each for each in read_all(client) if isinstance(each, Push)]


@in_both_modes
@pytest.mark.parametrize("expiry", ["PEXPIRE key 100", "HPEXPIRE key 100 FIELDS 1 old"])
@pytest.mark.parametrize(
    "requests",
    [
        "HGET key old",
        "HINCRBY key old 1",
        "MULTI; HGETALL key; EXEC",
        "EVAL return(redis.call('HGET',KEYS[1],'old')) 1 key",
    ],
)
def test_noloop_does_not_hide_an_expiry(
    server: LocalServer, mode: str, expiry: str, requests: str
) -> None:
    other = server.connect()
    other("HSET", "key", "old", 1, "lasting", 2)
    other(*expiry.split())
    client = track(server, *mode.split())
    client("HGETALL", "key")
    server.clock.ns += 200_000_000
    server.engine.refresh()  # Unlike `advance`, this leaves the deletion to the next command.
    assert list_pushes(server, client, requests) == [changed(b"key")]


@in_both_modes
def test_noloop_does_not_hide_an_eviction(server: LocalServer, mode: str) -> None:
    server.connect()("SET", "key", 1)
    client = track(server, *mode.split())
    client("GET", "key")
    requests = "CONFIG SET maxmemory-policy allkeys-lru maxmemory 1; SET other 1"
    assert list_pushes(server, client, requests) == [changed(b"key")]


@in_both_modes
def test_noloop_does_not_hide_the_write_of_a_woken_client(server: LocalServer, mode: str) -> None:
    server.connect().send("BLMOVE", "waiting", "active", "LEFT", "LEFT", 0)
    client = track(server, *mode.replace("BCAST", "BCAST PREFIX active").split())
    client("LLEN", "active")
    assert list_pushes(server, client, "LPUSH waiting job") == [changed(b"active")]


def test_client_caching_with_optin_and_optout(server: LocalServer) -> None:
    choosy, other = track(server, "OPTIN"), server.connect()
    for argv in (["GET", "a"], ["CLIENT", "CACHING", "YES"], ["CLIENT", "ID"], ["GET", "b"]):
        choosy(*argv)
    choosy("GET", "c")
    choosy("CLIENT", "CACHING", "YES")
    choosy("NOSUCH")
    choosy("GET", "d")
    choosy("CLIENT", "CACHING", "YES")
    for argv in (["MULTI"], ["GET", "e"], ["GET", "f"], ["EXEC"], ["GET", "g"]):
        choosy(*argv)
    other("MSET", *[word for key in "abcdefg" for word in (key, 1)])
    assert read_all(choosy) == [changed(b"b"), changed(b"e"), changed(b"f")]

    greedy = track(server, "OPTOUT")
    for argv in (["GET", "a"], ["CLIENT", "CACHING", "NO"], ["GET", "b"], ["GET", "c"]):
        greedy(*argv)
    other("MSET", *[word for key in "abc" for word in (key, 1)])
    assert read_all(greedy) == [changed(b"a"), changed(b"c")]


def test_bcast_invalidations_are_sent_per_batch(server: LocalServer) -> None:
    everything, other = track(server, "BCAST"), server.connect()
    some = track(server, "BCAST", "PREFIX", "user:", "PREFIX", "cart:", "NOLOOP")
    other("SET", "user:2", "1")
    other("SET", "user:1", "1")
    some("SET", "user:3", "1")
    some("SET", "cart:1", "1")
    other("SET", "user:1", "1")
    assert read_all(some) == read_all(everything) == []
    end_batch(server)
    assert read_all(everything) == [changed(b"cart:1", b"user:1", b"user:2", b"user:3")]
    assert read_all(some) == [changed(b"user:1", b"user:2")]
    end_batch(server)
    assert read_all(some) == read_all(everything) == []


def test_noloop_does_not_hide_another_client_s_change_in_the_batch(server: LocalServer) -> None:
    client, other = track(server, "BCAST", "NOLOOP"), server.connect()
    other("HSET", "shared", "theirs", 1)
    for key in ("shared", "own") * 2:
        client("HSET", key, "mine", 1)
    end_batch(server)
    assert read_all(client) == [changed(b"shared")]


def test_a_change_between_batches_wakes_a_follower(server: LocalServer) -> None:
    follower, other = track(server, "BCAST"), server.connect()
    other("SET", "key", "1", "PX", 1)
    end_batch(server)
    read_all(follower)
    woken = follower.woken
    server.advance(1)
    server.keyspace.databases[0].expire(b"key")
    assert follower.woken == woken + 1


def test_the_table_has_a_limit(server: LocalServer) -> None:
    client, other = track(server), server.connect()
    other("CONFIG", "SET", "tracking-table-max-keys", 10)
    for number in range(100):
        client.send("GET", f"key:{number}")
    gone = [repr(reply) for reply in read_all(client) if isinstance(reply, Push)]
    assert len(gone) == len(set(gone)) == 90
    assert server.info("stats")["tracking_total_keys"] == "10"
    server.advance(1)
    assert server.engine.client_stats.tracking_memory > 10 * 50
    other("CONFIG", "SET", "tracking-table-max-keys", 4)
    assert len(read_all(client)) == 6
    other("CONFIG", "SET", "tracking-table-max-keys", 0)
    client("MGET", *range(1000))
    assert read_all(client) == []


def test_nothing_is_observed_while_nobody_tracks(server: LocalServer) -> None:
    databases = server.keyspace.databases
    assert not any(db.has_observers for db in databases)
    client, follower = track(server), track(server, "BCAST")
    client("GET", "key")
    assert all(db.has_observers for db in databases)
    fields = server.info("clients", "stats")
    assert [fields[name] for name in fields if name.startswith("tracking")] == ["2", "1", "1", "1"]
    client.close()
    follower.close()
    assert not any(db.has_observers for db in databases)
    server.advance(1)
    fields = server.info("clients", "stats")
    assert [fields[name] for name in fields if name.startswith("tracking")] == ["0"] * 4
    assert BARRIER_INVALIDATIONS not in server.server.loop.barriers
    assert tracking_of(server).idle_time() > 0


def test_watched_keys_are_observed_without_tracking(server: LocalServer) -> None:
    client, other = server.connect(), server.connect()
    db = server.keyspace.databases[0]
    client("WATCH", "key")
    assert db.has_observers
    track(server).close()
    assert db.has_observers
    client("MULTI")
    other("SET", "key", "1")
    assert client("EXEC") == NULL_ARRAY
    assert not db.has_observers


def test_tracking_off_reset_and_hello_2(server: LocalServer) -> None:
    client, other = track(server), server.connect()
    client("GET", "key")
    client("CLIENT", "TRACKING", "OFF")
    other("SET", "key", "1")
    assert client("CLIENT", "TRACKINGINFO") == Map(
        [(b"flags", Set([b"off"])), (b"redirect", -1), (b"prefixes", [])]
    )
    client("CLIENT", "TRACKING", "ON")
    client("GET", "key")
    client("HELLO", 2)
    other("SET", "key", "1")
    assert read_all(client) == []
    assert client("CLIENT", "GETREDIR") == 0
    client("RESET")
    assert client("CLIENT", "GETREDIR") == -1
    assert server.info("clients")["tracking_clients"] == "0"


def test_errors(server: LocalServer) -> None:
    client = server.connect()
    for words, text in {
        "MAYBE": "syntax error",
        "ON REDIRECT": "syntax error",
        "ON REDIRECT x": "value is not an integer or out of range",
        "ON REDIRECT 0": "The client ID you want redirect to does not exist",
        "ON PREFIX a": "PREFIX option requires BCAST mode to be enabled",
        "ON BCAST OPTIN": "OPTIN and OPTOUT are not compatible with BCAST",
        "ON OPTIN OPTOUT": "You can't specify both OPTIN mode and OPTOUT mode",
        "ON BCAST PREFIX a PREFIX ab": "Prefix 'a' overlaps with another provided prefix 'ab'. "
        "Prefixes for a single client must not overlap.",
    }.items():
        assert client("CLIENT", "TRACKING", *words.split()) == Error(f"ERR {text}".encode())
    assert client("CLIENT", "CACHING", "x") == Error(
        b"ERR CLIENT CACHING can be called only when the client is in tracking mode with "
        b"OPTIN or OPTOUT mode enabled"
    )
    assert client("CLIENT", "TRACKING", "ON", "OPTIN") == OK
    assert client("CLIENT", "CACHING", "NO") == Error(
        b"ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."
    )
    for mode, change in (("OPTOUT", b"OPTIN/OPTOUT mode"), ("BCAST", b"BCAST mode on/off")):
        assert client("CLIENT", "TRACKING", "ON", mode) == Error(
            b"ERR You can't switch %b before disabling tracking for this client, and then "
            b"re-enabling it with a different mode." % change
        )
    assert client("RESET") == Simple(b"RESET")
    assert client("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "a") == OK
    assert client("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "a") == Error(
        b"ERR Prefix 'a' overlaps with an existing prefix 'a'. Prefixes for a single client must "
        b"not overlap."
    )
