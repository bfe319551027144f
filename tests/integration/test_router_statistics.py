"""SLOWLOG and the statistics of a router describe what its clients have sent."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import pytest

from sentrio.testing import Cluster, RouterProcess, wait_until
from tests.conftest import StartServer
from tests.support.clients.wire import NULL_ARRAY, OK, Client, encode, info

SPIN = "redis.call('INCR', KEYS[1]) for i = 1, 2e7 do end return redis.call('INCR', KEYS[2])"
THRESHOLD = ("CONFIG", "SET", "slowlog-log-slower-than")


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(shards=2, replicas=0, sentinels=1) as running:
        yield running


@pytest.fixture
def client(cluster: Cluster) -> Iterator[Client]:
    with Client(cluster.router) as client:
        for request in (["FLUSHALL"], [*THRESHOLD, "0"], ["SLOWLOG", "RESET"]):
            assert client(*request) == OK
        assert client("CONFIG", "RESETSTAT") == OK
        yield client


def read_log(client: Client) -> list[Any]:
    entries = client("SLOWLOG", "GET", -1)
    assert isinstance(entries, list)
    return entries


def test_counts_equal_those_of_one_server(client: Client, start_node: StartServer) -> None:
    requests = (
        "SET a 1,GET a,GET b,LPUSH a 1,GET,NOPE,MSET a 1 b 2,MGET a b,DBSIZE,SCAN 0,ROLE,PING,"
        "MULTI,INCR a,LPOP b,CLIENT ID,EXEC,WATCH a,INCR a,MULTI,DEL a,EXEC,MULTI,GET a,EXEC,"
        "MULTI,GET,EXEC,BLPOP x 0.01,BLPOP a 0,RPUSH {a}x 1,BLPOP {b}x {a}x 0,AUTH no body,"
        "CLIENT TRACKING ON,CLIENT TRACKING MAYBE,CLIENT TRACKING OFF,"
        "HELLO 2 AUTH default any,SELECT 1,WAIT 0 0,CLIENT LIST,PUBLISH c 1,SUBSCRIBE c,UNSUBSCRIBE"
    )

    def count(client: Client) -> dict[str, str]:
        assert client("CONFIG", "RESETSTAT") == OK
        client.pipeline([each.encode().split() for each in requests.split(",")])
        return {
            name: "" if name.startswith("latency") else re.sub(r"usec\w*=[\d.]+,", "", value)
            for name, value in info(client, "everything").items()
            if re.match("cmdstat|errorstat|latency_p|total_commands|total_error", name)
        }

    with Client(start_node()) as single:
        assert count(client) == count(single)


@pytest.mark.parametrize("keys", [("a", "b"), ("a", "{a}2")])
@pytest.mark.parametrize("ends", [("GET a", "GET a"), ("GET b", "GET b"), ("MULTI", "EXEC")])
def test_the_time_goes_to_the_slow_command(
    client: Client, keys: tuple[str, str], ends: tuple[str, str]
) -> None:
    assert client("CLIENT", "SETNAME", "shop") == OK
    client.send_raw(
        b"".join(map(encode, [ends[0].split(), ["EVAL", SPIN, "2", *keys], ends[1].split()]))
    )
    for _ in range(3):
        client.read()
    _, _, duration_us, argv, address, name = max(read_log(client), key=lambda entry: entry[2])
    assert (argv[0], name, duration_us > 10_000) == (b"EVAL", b"shop", True)
    assert f" addr={address.decode()} " in repr(client("CLIENT", "INFO"))
    assert info(client, "commandstats")["cmdstat_eval"].startswith(f"calls=1,usec={duration_us},")


def test_blocked_time_is_not_counted(client: Client) -> None:
    assert client("BLPOP", "a", "b", 1) == NULL_ARRAY
    entry = read_log(client)[0]
    assert (entry[3][0], entry[2] < 900_000) == (b"BLPOP", True)


def test_the_log_has_no_passwords(client: Client) -> None:
    for request in (
        *("AUTH user hidden", "HELLO 2 AUTH user hidden", "ACL SETUSER user >hidden"),
        *("CONFIG SET masterauth hidden unknown 1", "MIGRATE 127.0.0.1 1 a 0 1 AUTH hidden"),
    ):
        client(*request.split())
        assert b"(redacted)" in read_log(client)[0][3]
    assert "hidden" not in repr(read_log(client))


def test_large_requests_and_replies_are_logged(client: Client) -> None:
    client("MSET", "a", bytes(3_000_000), "b", 1)
    client("GET", "a")
    for kind, name in (("large-request", b"MSET"), ("large-reply", b"GET")):
        entries: Any = client("COMMANDLOG", "GET", -1, kind)
        assert [(entry[3][0], entry[2] // 1000) for entry in entries] == [(name, 3000)]


def test_another_router_follows_the_threshold(cluster: Cluster, client: Client) -> None:
    with RouterProcess(cluster.nodes) as other:
        wait_until(lambda: other.call("ECHO", 1) and other.call("SLOWLOG", "LEN") > 5, "entries")
        other.call("CLIENT", "LIST")
    assert list(info(client, "commandstats")) == ["cmdstat_config|resetstat"]


@pytest.mark.long
def test_counters_outlast_a_node(cluster: Cluster, client: Client) -> None:
    for count in (1, 2):
        client("GET", "a")
        fields = info(client, "everything")
        assert fields["keyspace_misses"] == str(count)
        assert fields["cmdstat_get"].startswith(f"calls={count},")
        assert [entry[3][0] for entry in read_log(client)].count(b"GET") == count
        if count == 1:
            cluster.master_of("a").restart()
