"""The shortcuts for late samples, which must never change a result."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from tests.support.clients.wire import OK, Simple
from tests.support.engine.inprocess import LocalClient, LocalServer, follow_log, read_log


def link(client: LocalClient, name: str, aggregator: str) -> None:
    """Create a series with three samples in a chunk, and a rule with buckets of 50 ms."""
    settings = ("ENCODING", "UNCOMPRESSED", "CHUNK_SIZE", 48, "DUPLICATE_POLICY", "SUM")
    assert client("TS.CREATE", name, *settings) == client("TS.CREATE", f"{name}:out") == OK
    assert client("TS.CREATERULE", name, f"{name}:out", "AGGREGATION", aggregator, 50) == OK


def test_recent_late_samples_reuse_the_prefix(server: LocalServer, client: LocalClient) -> None:
    link(client, "s", "sum")
    for timestamp in (*range(30), 29):
        client("TS.ADD", "s", timestamp, 1)
    value: Any = server.engine.keyspace.databases[0].stored(b"s")
    prefix = value.content.rules[0].prefix
    assert (prefix.last, prefix.state.count) == (23, 24)
    client("TS.ADD", "s", 24, 1)
    assert value.content.rules[0].prefix is prefix


def test_the_prefix_does_not_outlive_its_chunks(client: LocalClient) -> None:
    link(client, "s", "count")
    for retention, timestamps in ((0, (*range(30), 29)), (5, range(30, 40)), (0, (39,))):
        client("TS.ALTER", "s", "RETENTION", retention)
        for timestamp in timestamps:
            client("TS.ADD", "s", timestamp, 1)
    expected = client("TS.RANGE", "s", "-", "+", "AGGREGATION", "count", 50)
    assert client("TS.RANGE", "s:out", "-", "+", "LATEST") == expected


@pytest.mark.parametrize("aggregator", ["avg", "twa"])
def test_a_series_that_was_just_loaded_computes_the_same(
    client: LocalClient, aggregator: str
) -> None:
    random, now = Random(1), 100
    link(client, "warm", aggregator)
    link(client, "cold", aggregator)
    for _ in range(300):
        now += random.randrange(3)
        past = now - random.randrange(60)
        requests: list[tuple[str | int, ...]] = [
            ("TS.ADD", now, repr(random.random())),
            ("TS.ADD", past, 7),
            ("TS.DEL", past, past + 5),
            ("TS.ALTER", "RETENTION", random.choice([0, 0, 12])),
        ]
        command, *words = random.choices(requests, [20, 2, 1, 2])[0]
        assert client("RESTORE", "cold", 0, dump(client, "cold"), "REPLACE") == OK
        warm, cold = (
            [client(command, name, *words), client("TS.RANGE", f"{name}:out", past, "+", "LATEST")]
            for name in ("warm", "cold")
        )
        assert warm == cold


def test_late_samples_in_a_large_bucket_are_logged_together(
    server: LocalServer,
) -> None:
    client = server.connect()
    link(client, "s", "count")
    for timestamp in range(0, 60, 2):
        client("TS.ADD", "s", timestamp, 1)
    log = follow_log(server)
    request = ["TS.MADD", *(str(word) for at in range(1, 49, 2) for word in ("s", at, 1))]
    client(*request)
    assert client("TS.GET", "s:out") == [0, Simple(b"49")]
    assert read_log(log) == [[word.encode() for word in request]]  # so replicas do the same


@pytest.mark.parametrize("aggregator", ["avg", "twa"])
@pytest.mark.parametrize("retention", [0, 70])
def test_many_samples_at_once_compute_the_same_as_one_by_one(
    client: LocalClient, aggregator: str, retention: int
) -> None:
    random, now = Random(2), 100
    for name in ("many", "single"):
        link(client, name, aggregator)
        client("TS.ALTER", name, "RETENTION", retention)
    for _ in range(40):
        request: list[str | int] = []
        for _ in range(20):
            now += random.randrange(2)
            sample = now - random.choice([0, random.randrange(90)]), repr(random.random())
            client("TS.ADD", "single", *sample)
            request += ["many", *sample]
        client("TS.MADD", *request)
        many, single = (
            client("TS.RANGE", f"{name}:out", "-", "+", "LATEST") for name in ("many", "single")
        )
        assert many == single


def dump(client: LocalClient, key: str) -> bytes:
    payload = client("DUMP", key)
    assert isinstance(payload, bytes)
    return payload
