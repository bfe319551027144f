"""Compaction rules across slots through a router, compared with a single server."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random

import pytest

from sentrio.testing import Cluster, wait_until
from tests.conftest import StartServer
from tests.plugins.suites import long
from tests.support.clients.wire import OK, Client, Error, Reply, Simple

Request = list[str | int]

# With two shards, `a` and `d` are in different slots of one shard, and `b` is on the other.
KEYS = ("{a}1", "{a}2", "{b}1", "{b}2", "{d}1")
CALL_ALL = """
local replies = {}
for at, words in ipairs(ARGV) do
    local reply = redis.pcall(unpack(cjson.decode(words)))
    replies[at] = type(reply) == 'table' and reply.err or reply
end
return replies
"""


@pytest.fixture(scope="module", params=[long(1, name="1 shard"), pytest.param(2, id="2 shards")])
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    with Cluster(shards=request.param, replicas=1, sentinels=1) as cluster:
        yield cluster


def draw_request(random: Random, now: int) -> Request:
    key, other = random.sample(KEYS, 2)
    at, value = max(0, now - random.choice([0, 0, 3, 25])), random.randrange(9)
    aggregation: Request = ["AGGREGATION", random.choice(["sum", "twa"]), 10]
    choices: list[tuple[int, Request]] = [
        (6, ["TS.CREATE", key, "DUPLICATE_POLICY", "SUM", "LABELS", "kind", "any"]),
        (8, ["TS.CREATERULE", key, other, *aggregation]),
        (1, ["TS.DELETERULE", key, other]),
        (12, ["TS.ADD", key, at, value]),
        (2, ["TS.INCRBY", key, value, "TIMESTAMP", at]),
        (2, ["TS.MADD", key, at, value, key, now + 4, 1, "{e}none", 1, 1]),
        (2, ["TS.DEL", key, at, at + 12]),
        (2, ["TS.GET", key, "LATEST"]),
        (2, [random.choice(["RENAME", "RENAMENX"]), key, other]),
        (1, ["DEL", key]),
    ]
    return random.choices([each for _, each in choices], [weight for weight, _ in choices])[0]


def send(client: Client, way: str, requests: list[Request]) -> object:
    if way == "script":
        return client("EVAL", CALL_ALL, 0, *(str(each).replace("'", '"') for each in requests))
    wrapped: list[Request] = [["MULTI"], *requests, ["EXEC"]] if way == "multi" else requests
    return client.pipeline([[str(word).encode() for word in each] for each in wrapped])


def describe(client: Client) -> list[Reply]:
    """Return the links and the samples of all keys."""
    found: list[Reply] = [client("TS.MGET", "LATEST", "FILTER", "kind=any")]
    for key in KEYS:
        info = client("TS.INFO", key)
        found.append(info[20:24] if isinstance(info, list) else info)
        found.append(client("TS.RANGE", key, "-", "+", "LATEST"))
    return found


def wait_for_replicas(cluster: Cluster) -> None:
    def dump(key: str) -> set[str]:
        replies = []
        for node in cluster.nodes:
            with Client(node) as client:
                client("READONLY")
                replies.append(client("DUMP", key))
        payloads = [each for each in replies if not isinstance(each, Error)]  # not MOVED
        assert len(payloads) == 2
        return {repr(each) for each in payloads}

    wait_until(lambda: all(len(dump(key)) == 1 for key in KEYS), "equal replicas")


def test_random_requests_get_the_replies_of_one_server(
    cluster: Cluster, start_node: StartServer
) -> None:
    random = Random(1)
    with Client(cluster.router) as routed, Client(start_node()) as single:
        for step in range(80):
            way = random.choice(["pipeline", "multi", "script"])
            requests = [draw_request(random, 4 * step) for _ in range(random.choice([1, 1, 5]))]
            assert send(routed, way, requests) == send(single, way, requests), (step, way, requests)
            if step % 4 == 3:
                assert describe(routed) == describe(single), step
    wait_for_replicas(cluster)


def test_a_watched_transaction_closes_a_bucket(cluster: Cluster) -> None:
    with Client(cluster.router) as client:
        assert client("TS.CREATE", "{a}w") == client("TS.CREATE", "{b}w") == OK
        assert client("TS.CREATERULE", "{a}w", "{b}w", "AGGREGATION", "max", 10) == OK
        assert client("TS.ADD", "{a}w", 1, 7) == 1
        replies: list[Reply] = []
        while len(replies) < 2 and [11] not in replies:  # the first node may give up the watch
            client("WATCH", "{a}w")
            client("MULTI")
            client("TS.ADD", "{a}w", 11, 1)
            replies.append(client("EXEC"))
        assert client("TS.GET", "{b}w") == [0, Simple(b"7")]


def test_the_right_to_the_source_is_enough_after_the_creation(cluster: Cluster) -> None:
    rule = ("TS.CREATERULE", "{a}own", "{b}foreign", "AGGREGATION", "max", 10)
    with Client(cluster.router) as admin, Client(cluster.router) as client:
        assert admin("TS.CREATE", "{a}own") == admin("TS.CREATE", "{b}foreign") == OK
        assert admin("ACL", "SETUSER", "sensor", "on", ">secret", "~{a}*", "+@all") == OK
        assert client("AUTH", "sensor", "secret") == OK
        denial = client(*rule)
        assert isinstance(denial, Error)
        assert denial.text.startswith(b"NOPERM")
        assert admin(*rule) == OK
        assert client("TS.MADD", "{a}own", 1, 7, "{a}own", 11, 1) == [1, 11]
        assert admin("TS.GET", "{b}foreign") == [0, Simple(b"7")]


def test_default_rules_create_their_destinations_in_other_slots(cluster: Cluster) -> None:
    with Client(cluster.router) as client:
        assert client("CONFIG", "SET", "ts-compaction-policy", "sum:10m:0m;max:1s:1d") == OK
        try:
            assert client("TS.ADD", "alone", 1, 2) == 1
            send(client, "multi", [["TS.ADD", key, 1, 2] for key in ("one", "two", "three")])
        finally:
            client("CONFIG", "SET", "ts-compaction-policy", "")
        for key in ("alone", "one", "two", "three"):
            assert client("TS.ADD", key, 11, 1) == 11
            assert client("TS.GET", f"{key}_SUM_10") == [0, Simple(b"2")]
            assert client("TS.GET", f"{key}_MAX_1000", "LATEST") == [0, Simple(b"2")]
