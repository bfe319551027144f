"""A router in front of three shards gives the replies of one Redis, which is the judge."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from sentrio.testing import Cluster, RouterProcess, ServerProcess
from tests.conftest import require_newest
from tests.support.clients.wire import Client, Reply
from tests.support.deployments.clusters import make_managed_cluster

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
    ["BLMOVE", "list", "other list", "UP", "DOWN", "soon"],
    ["BLMOVE", "none", "other list", "LEFT", "LEFT", "0.01"],
    ["BLPOP", "none", "nothing", "e", "0"],
    ["XREAD", "BLOCK", "10", "STREAMS", "none", "nothing", "$", "+"],
    ["XREAD", "BLOCK", "10", "STREAMS", "none", "e", "$", "$"],
    ["XREAD", "BLOCK", "10", "STREAMS", "none", "nothing", "$", "late"],
    ["XREADGROUP", "GROUP", "g", "me", "BLOCK", "0", "STREAMS", "none", "nothing", ">", ">"],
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


@pytest.fixture(scope="module")
def judge() -> Iterator[ServerProcess]:
    with ServerProcess(require_newest(), name="judge") as server:
        yield server


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with make_managed_cluster(3) as formed:
        yield formed.form(3)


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
    judge: ServerProcess, cluster: Cluster, protocol: int
) -> None:
    compare(judge, cluster.router, protocol)
