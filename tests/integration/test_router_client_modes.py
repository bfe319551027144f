"""However the router executes a command, the command has its client's rights and modes."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Final

import pytest

from sentrio.testing import Cluster, wait_until
from tests.support.clients.wire import OK, Client, Push, Reply, encode
from tests.support.deployments.clusters import make_managed_cluster
from tests.support.samples import relay

MODULE: Final = relay.__file__
CALL: Final = "return(redis.call(unpack(ARGV)))"
# The requests around a command. With two shards, the first has the tag `b`, and the second `a`.
PATHS: Final = {
    "alone": "%s",
    "batch on one shard": "INCR {b}n; %s; HGETALL {a}h; GET {b}x",
    "batch on two shards": "INCR {b}n; INCR {a}n; %s; INCR {a}n; INCR {b}n",
    "transaction at a node": "MULTI; INCR {b}n; %s; EXEC",
    "transaction on one shard": "MULTI; INCR {b}n; CLIENT ID; %s; EXEC",
    "transaction on two shards": "MULTI; INCR {b}n; INCR {a}n; %s; EXEC",
    "transaction on all keys": "MULTI; INCR {b}n; INCR {a}n; DBSIZE; %s; EXEC",
    "script at a node": f"EVAL {CALL} 1 b %s",
    "script in a batch": f"INCR {{b}}n; INCR {{a}}n; EVAL {CALL} 1 b %s; INCR {{a}}n",
    "script in the router": f"EVAL {CALL} 2 a b %s",
}
IN_CI: Final = ("batch on one shard", "transaction on all keys")
on_every_path = pytest.mark.parametrize(
    "path",
    [
        pytest.param(path, id=name, marks=() if name in IN_CI else pytest.mark.long)
        for name, path in PATHS.items()
    ],
)


@pytest.fixture(scope="module", params=[2, pytest.param(1, marks=pytest.mark.long)])
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    # With these settings, OBJECT FREQ counts every access.
    counting = "--maxmemory-policy allkeys-lfu --lfu-log-factor 0 --lfu-decay-time 0"
    directives = [*counting.split(), "--enable-debug-command", "yes", "--loadmodule", MODULE]
    with make_managed_cluster(request.param, *directives) as group:
        group.form(request.param).directives["loadmodule"] = MODULE  # for the router
        # Otherwise the router may move `a` and `b` to one shard, which invalidates them.
        group.directives["router-colocation"] = "no"
        yield group


@pytest.fixture
def admin(cluster: Cluster) -> Iterator[Client]:
    with Client(cluster.router) as client:
        assert run(client, "FLUSHALL; MSET a 1 b 2") == [OK, OK]
        yield client


def run(client: Client, requests: str) -> list[Reply]:
    """Send a pipeline, and return its replies and the pushes among them."""
    client.send_raw(b"".join(encode(each.split()) for each in f"{requests}; ECHO end".split(";")))
    return list(iter(client.read, b"end"))


def list_invalidated(client: Client, requests: str = "PING") -> set[bytes]:
    """Return which of `a` and `b` are invalidated until a pipeline has taken effect."""
    # A reply follows the earlier reports on its connection, so use each connection to each node.
    replies = run(client, f"{requests}; MSET {{a}}z 1 {{b}}z 1")
    for request in ("DEL {a}z", "DEL {b}z", "MULTI; CLIENT ID; DEL {a}z {b}z; EXEC", "PING"):
        replies += run(client, request)
    keys = [each.items[1] for each in replies if isinstance(each, Push)]
    return {key for key in (b"a", b"b") for each in keys if isinstance(each, list) and key in each}


@on_every_path
def test_exactly_the_reads_are_tracked(cluster: Cluster, admin: Client, path: str) -> None:
    both = {b"a", b"b"}
    cases = {"GET b": {b"b"}, "LCS a b": both, "RELAY.GET a b": both, "MSETNX a 1 b 1": set()}
    for request, keys in cases.items():
        with Client(cluster.router, 3) as reader:
            run(reader, "CLIENT TRACKING ON")
            run(reader, path % request)
            assert admin("MSET", "a", 3, "b", 4) == OK
            assert list_invalidated(reader) == keys, request


@on_every_path
@pytest.mark.parametrize(("mode", "choice"), [("OPTIN", "YES"), ("OPTOUT", "NO")])
def test_a_choice_of_caching_applies_to_one_request(
    cluster: Cluster, admin: Client, path: str, mode: str, choice: str
) -> None:
    start = next(word for word in ("MULTI", "EVAL", "%s") if word in path)
    with Client(cluster.router, 3) as reader:
        run(reader, f"CLIENT TRACKING ON {mode}")
        run(reader, path.replace(start, f"CLIENT CACHING {choice}; {start}") % "GET b" + "; GET a")
        assert admin("MSET", "a", 3, "b", 4) == OK
        assert list_invalidated(reader) == {b"b" if choice == "YES" else b"a"}


@on_every_path
@pytest.mark.parametrize("mode", ["NOLOOP", "NOLOOP BCAST"])
def test_noloop_hides_the_own_writes(cluster: Cluster, admin: Client, path: str, mode: str) -> None:
    with Client(cluster.router, 3) as writer:
        run(writer, f"CLIENT TRACKING ON {mode}")
        for request in ("SET b 1", "COPY a b REPLACE", "RENAME a b"):
            run(writer, "MGET a b")
            assert not list_invalidated(writer, path % request), request


@on_every_path
@pytest.mark.parametrize("mode", ["NOLOOP", "NOLOOP BCAST"])
def test_noloop_does_not_hide_the_write_of_a_woken_client(
    cluster: Cluster, admin: Client, path: str, mode: str
) -> None:
    with Client(cluster.router, 3) as writer, Client(cluster.router) as worker:
        run(admin, "DEL b")
        worker.send_raw(encode(["BLMOVE", "{b}waiting", "b", "LEFT", "LEFT", 0]))
        wait_until(lambda: "blocked_clients:1" in str(admin("INFO", "clients")))
        run(writer, f"CLIENT TRACKING ON {mode}; LLEN b")
        invalidated = list_invalidated(writer, path % "LPUSH {b}waiting job")
        assert worker.read() == b"job"
        assert invalidated | list_invalidated(writer) == {b"b"}


@on_every_path
@pytest.mark.parametrize("mode", ["NOLOOP", "NOLOOP BCAST"])
@pytest.mark.parametrize("expiry", ["PEXPIRE b 100", "HPEXPIRE b 100 FIELDS 1 old"])
def test_noloop_does_not_hide_an_expiry(
    cluster: Cluster, admin: Client, path: str, mode: str, expiry: str
) -> None:
    def set_active_expiry(is_on: bool) -> None:
        for node in cluster.nodes:
            node.call("DEBUG", "SET-ACTIVE-EXPIRE", int(is_on))

    with Client(cluster.router, 3) as reader:
        set_active_expiry(False)
        run(admin, "DEL b; HSET b old 1 lasting 2")
        run(reader, f"CLIENT TRACKING ON {mode}; MULTI; {expiry}; HGET b old; EXEC")
        deadline = time.time() + 0.101
        wait_until(lambda: time.time() > deadline)
        invalidated = list_invalidated(reader, path % "HGET b old")
        set_active_expiry(True)  # A read in a transaction may leave the deletion for later.
        wait_until(lambda: invalidated | list_invalidated(reader) == {b"b"})


@on_every_path
def test_no_touch_exempts_only_touch(cluster: Cluster, admin: Client, path: str) -> None:
    with Client(cluster.router) as client:
        run(client, "CLIENT NO-TOUCH ON")
        before = admin("OBJECT", "FREQ", "b")
        for request in ("GET b", "APPEND b 1", "LCS a b", "RELAY.GET a b"):
            run(client, path % request)
            assert admin("OBJECT", "FREQ", "b") == before, request
        run(client, path % "TOUCH b")
        assert admin("OBJECT", "FREQ", "b") != before


@on_every_path
def test_a_module_calls_with_its_client_s_rights(
    cluster: Cluster, admin: Client, path: str
) -> None:
    run(admin, "ACL SETUSER quiet on >pw ~* resetchannels +@all")
    requests = ["RELAY.ANNOUNCE b", "RELAY.PAIR a b"]
    with Client(cluster.router) as client:
        assert client("AUTH", "quiet", "pw") == OK
        for request in requests if "EVAL" in path else [*requests, "RELAY.ASYNC hello"]:
            assert admin("ACL", "LOG", "RESET") == OK
            assert "No permissions to access a channel" in repr(run(client, path % request))
            assert "news" in repr(admin("ACL", "LOG")), request


def test_an_invalidation_follows_the_reply_to_a_blocked_read(
    cluster: Cluster, admin: Client
) -> None:
    with Client(cluster.router, 3) as reader:
        run(reader, "DEL b; CLIENT TRACKING ON")
        reader.send("XREAD", "BLOCK", 0, "STREAMS", "b", 0)
        wait_until(lambda: "flags=b" in repr(admin("CLIENT", "LIST")), "a blocked reader")
        run(admin, PATHS["batch on two shards"] % "XADD b 1 n 1; XADD b 2 n 2")
        while isinstance(reader.read(), Push):
            pass
        assert reader.read() == Push([b"invalidate", [b"b"]])


def test_a_transaction_lists_the_library_that_it_has_loaded(admin: Client) -> None:
    library = b"#!lua name=fresh\nredis.register_function('f', function() end)"
    admin.pipeline([[b"MULTI"], [b"FUNCTION", b"LOAD", library]])
    assert "library_name" in repr(run(admin, "INCR a; FUNCTION LIST; EXEC")[-1])
