"""A router in front of real servers' clusters, beside one such server, which is the judge.

These servers take no part in transactions, so writes to several slots need `router-split yes`.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from sentrio.testing import Cluster, RouterProcess, ServerProcess
from tests.clusters import REAL, make_cluster
from tests.conftest import require_newest, require_valkey
from tests.wire import NULL_BULK, OK, Client, Error, Reply, call

KEYS = ["a", "b", "c", "d", "e", "f"]
SCRIPT = "redis.call('INCR', KEYS[1]) return redis.call('GET', KEYS[1])"

# Requests in their order. Their replies must be the same in both protocols.
REQUESTS = [
    ["MSET", *(word for key in KEYS for word in (key, f"<{key}>"))],
    ["MGET", *KEYS, "none", "a"],
    ["EXISTS", *KEYS, "none"],
    ["TOUCH", *KEYS, "none"],
    ["DBSIZE"],
    ["KEYS", "*"],
    ["DEL", "a", "b"],
    ["UNLINK", "c", "d", "none"],
    ["RANDOMKEY", "superfluous"],
    ["GET"],
    ["NONSENSE", "a"],
    ["INCR", "e"],
    ["LPUSH", "list", "1", "2", "3"],
    ["BLPOP", "none", "list", "1"],
    ["BRPOP", "list", "1"],
    ["BLMOVE", "list", "other list", "LEFT", "RIGHT", "1"],
    ["LMOVE", "other list", "list", "LEFT", "RIGHT"],
    ["BLPOP", "none", "nothing", "0.01"],
    ["BZPOPMIN", "list", "1"],
    ["ZADD", "scores", "1.5", "low", "2", "middle", "3", "high", "4", "top"],
    ["BZPOPMIN", "none", "scores", "1"],
    ["BZPOPMAX", "none", "scores", "1"],
    ["BZMPOP", "1", "2", "none", "scores", "MAX", "COUNT", "5"],
    ["BZPOPMIN", "none", "scores", "0.01"],
    ["BLMPOP", "1", "2", "none", "list", "UP"],
    ["BLMPOP", "1", "2", "none", "list", "LEFT"],
    ["BLPOP", "none", "inf"],
    ["BLPOP", "none", "list", "-1"],
    ["BLPOP", "none", "list", "soon"],
    ["LMOVE", "list", "other list", "UP", "DOWN"],
    ["CLIENT", "TRACKING", "MAYBE"],
    ["EVAL", "#!lua flags=none\nreturn 1", "2", "a", "b"],
    ["HSET", "hash", "field", "value"],
    ["HGETALL", "hash"],
    ["MULTI"],
    ["SET", "a", "1"],
    ["INCR", "a"],
    ["MGET", "a", "e"],
    ["LPUSH", "a", "1"],
    ["EXEC"],
    ["MULTI"],
    ["GET"],
    ["EXEC"],
    ["MULTI"],
    ["MSET", "a", "1", "b", "2"],
    ["EXEC"],
    ["MULTI"],
    ["SET", "a", "1"],
    ["SET", "b", "1"],
    ["EXEC"],
    ["WATCH", "a", "b"],
    ["SET", "b", "1"],
    ["MULTI"],
    ["GET", "a"],
    ["EXEC"],
    ["EVAL", SCRIPT, "1", "counter"],
    ["EVAL", SCRIPT, "2", "counter", "other"],
    ["SCRIPT", "LOAD", SCRIPT],
    ["SCRIPT", "EXISTS", "0" * 40],
    ["EVALSHA", "0" * 40, "1", "counter"],
    ["FUNCTION", "LOAD", "#!lua name=lib\nredis.register_function('f', function() return 7 end)"],
    ["FCALL", "f", "1", "a"],
    ["FUNCTION", "DELETE", "lib"],
    ["SUBSCRIBE", "channel"],
    ["UNSUBSCRIBE", "channel"],
    ["SSUBSCRIBE", "channel"],
    ["SUNSUBSCRIBE", "channel"],
    ["PUBSUB", "NUMSUB", "channel", "other", "channel"],
    ["SPUBLISH", "channel", "message"],
    ["WAIT", "0", "0"],
    ["MULTI"],
    ["DBSIZE"],
    *(["SET", key, "before"] for key in KEYS),
    ["DBSIZE"],
    ["FLUSHALL"],
    *(["APPEND", key, "after"] for key in KEYS),
    ["DBSIZE"],
    ["KEYS", "[a]"],
    ["SCAN", "nonsense"],
    ["PING"],
    ["EXEC"],
    ["MGET", *KEYS],
    ["EVAL", "return {redis.call('DBSIZE'), #redis.call('KEYS', '*')}", "2", "a", "b"],
    ["SCAN", "9" * 5000],
    ["FLUSHALL"],
    ["DBSIZE"],
    ["RANDOMKEY"],
]


@pytest.fixture(scope="module", params=["redis", "valkey"])
def command(request: pytest.FixtureRequest) -> list[str]:
    """The command that starts a node, and the judge."""
    return require_newest() if request.param == "redis" else require_valkey()


@pytest.fixture(scope="module")
def judge(command: list[str]) -> Iterator[ServerProcess]:
    with ServerProcess(command, name="judge") as server:
        yield server


@pytest.fixture(scope="module")
def cluster(command: list[str]) -> Iterator[Cluster]:
    with make_cluster([REAL] * 3, command) as formed:
        yield formed.form(3)


@pytest.fixture(scope="module")
def router(cluster: Cluster) -> Iterator[RouterProcess]:
    with RouterProcess(cluster.nodes, "--router-split", "yes") as running:
        yield running


@pytest.fixture(scope="module")
def strict_router(cluster: Cluster) -> Iterator[RouterProcess]:
    with RouterProcess(cluster.nodes) as running:
        yield running


def in_order(reply: Reply) -> object:
    """Return the keys of KEYS in an order that does not depend on where they are."""
    return sorted(reply, key=repr) if isinstance(reply, list) else reply


def compare(judge: ServerProcess, router: RouterProcess, protocol: int) -> None:
    """Assert that both give the same replies to all requests."""
    with (
        Client(judge.address, protocol=protocol) as one,
        Client(router.address, protocol=protocol) as many,
    ):
        for client in (one, many):
            client("FLUSHALL")
        differences = []
        for request in REQUESTS:
            expected, found = one(*request), many(*request)
            if request[0] == "KEYS":
                expected, found = in_order(expected), in_order(found)  # type: ignore[assignment]
            if found != expected:
                differences.append((request, expected, found))
        assert not differences


@pytest.mark.parametrize("protocol", [2, 3])
def test_replies_are_those_of_one_server(
    judge: ServerProcess, router: RouterProcess, protocol: int
) -> None:
    compare(judge, router, protocol)


def test_by_default_no_write_is_split(strict_router: RouterProcess) -> None:
    def is_refused(reply: Reply) -> bool:
        return isinstance(reply, Error) and reply.text.startswith(b"CROSSSLOT")

    with Client(strict_router) as client:
        assert client("FLUSHALL") == OK
        assert client("MSET", "{a}:1", "1", "{a}:2", "2") == OK
        assert client("RPUSH", "b", "job") == 1
        for request in ("MSET a 1 c 2", "DEL {a}:1 b", "LMOVE b a LEFT LEFT", "RENAME b a"):
            assert is_refused(client(*request.split())), request
        assert is_refused(client("EVAL", "return redis.call('DEL', KEYS[1])", 2, "b", "a"))
        for commands in ([[b"SET", b"a", b"1"], [b"SET", b"c", b"1"]], [[b"FLUSHALL"]]):
            assert is_refused(client.pipeline([[b"MULTI"], *commands, [b"EXEC"]])[-1])
        assert client("DBSIZE") == 3
        assert client("MGET", "{a}:1", "c") == [b"1", NULL_BULK]
        assert client("BLPOP", "a", "b", 1) == [b"b", b"job"]
    assert "router-split no" in strict_router.log


@pytest.mark.parametrize("is_dedicated", [False, True])
def test_wait_covers_blocking_commands(command: list[str], is_dedicated: bool) -> None:
    """These servers wait only for writes of the connection that carries WAIT."""
    with (
        make_cluster([REAL] * 2, command) as cluster,
        RouterProcess(cluster.form(1, {1: 0}).nodes) as router,
        Client(router) as client,
    ):
        replica = cluster[1]
        assert client("RPUSH", "a", "job") == 1
        replica.wait_until_synchronized()
        assert not is_dedicated or client("WAIT", 1, 0) == 1
        call(replica, "CLIENT", "PAUSE", 600_000, "WRITE")
        try:
            assert client("BLPOP", "a", 0) == [b"a", b"job"]
            assert client("WAIT", 1, 100) == 0
        finally:
            call(replica, "CLIENT", "UNPAUSE")
        assert client("WAIT", 1, 0) == 1
