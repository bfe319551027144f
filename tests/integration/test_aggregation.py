"""Aggregations on a real cluster give the replies of a single server, and stall no client."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from redis.commands.search.aggregation import AggregateRequest
from redis.commands.search.query import Query
from redis.utils import str_if_bytes

from sentrio.testing import Cluster
from tests.support.clients.wire import OK, Client, Error
from tests.support.engine.inprocess import LocalServer
from tests.support.samples.products import PRODUCTS, QUERIES, list_setup, to_words

SLOW_STEPS = f"APPLY {'+'.join(['strlen(timefmt(@n))'] * 100)} AS x " * 2


@pytest.fixture(scope="module")
def shop() -> Iterator[Cluster]:
    with Cluster(shards=2, replicas=0, sentinels=1, directives={"search-timeout": 0}) as cluster:
        with Client(cluster.router) as client:
            client.send_all(list_setup())
        yield cluster


def test_replies_equal_those_of_a_single_server(shop: Cluster) -> None:
    with LocalServer() as server, Client(shop.router) as router:
        single = server.connect()
        for request in list_setup():
            single(*request)
        for query in QUERIES:
            words = to_words(f"{query} TIMEOUT 0")
            replies: list[Any] = [router(*words), single(*words)]
            end = -1 if "HYBRID" in query else None  # without the execution time
            assert replies[0][:end] == replies[1][:end], query


def test_any_node_can_read_and_delete_a_cursor(shop: Cluster) -> None:
    request = to_words("FT.AGGREGATE shop * SORTBY 1 @n WITHCURSOR COUNT 1 TIMEOUT 0")
    with Client(shop.masters[0]) as first, Client(shop.masters[1]) as second:
        reply: Any = first(*request)
        cursor = reply[1]
        for n, client in enumerate((second, first, second), 1):
            page = [len(PRODUCTS), [b"n", b"%d" % n]]
            assert client("FT.CURSOR", "READ", "shop", cursor) == [page, cursor]
        assert second("FT.CURSOR", "DEL", "shop", cursor) == OK
        assert isinstance(first("FT.CURSOR", "READ", "shop", cursor), Error)


def test_any_node_can_continue_a_cursor_without_sorting(shop: Cluster) -> None:
    request = to_words("FT.AGGREGATE shop * FILTER @n%3 WITHCURSOR COUNT 150 TIMEOUT 0")
    with Client(shop.masters[0]) as first, Client(shop.masters[1]) as second:
        replies: list[Any] = [first(*request)]
        for client in (second, first):
            replies.append(client("FT.CURSOR", "READ", "shop", replies[0][1]))
    assert [(len(page) - 1, bool(cursor)) for page, cursor in replies] == [
        (150, True),
        (150, True),
        (100, False),
    ]
    numbers = sorted(int(n) for page, _ in replies for _, n in page[1:])
    assert numbers == [each.n for each in PRODUCTS if each.n % 3]


@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_py_reads_the_profiles_of_all_shards(shop: Cluster, protocol: int) -> None:
    with shop.router.client(protocol=protocol, legacy_responses=False) as client:
        index: Any = client.ft("shop")
        found, search = index.profile(Query("@n:[0 99]").no_content())
        grouped, aggregation = index.profile(AggregateRequest("@n:[0 99]").group_by("@color"))
    assert (found.total, len(grouped.rows)) == (100, 4)

    def to_dict(reply: Any) -> Any:
        if protocol == 3:
            return reply
        return dict(zip(map(str_if_bytes, reply[::2]), reply[1::2], strict=True))

    for report in (search.info, aggregation.info):
        shards = list(map(to_dict, report["Shards"]))
        roots = [to_dict(shard["Iterators profile"]) for shard in shards]
        assert len(roots) == 2
        assert sum(root["Number of reading operations"] for root in roots) == 100
        total_ms = float(to_dict(report["Coordinator"])["Total profile time"])
        for shard, root in zip(shards, roots, strict=True):
            assert 0 < float(root["Time"]) < float(shard["Total profile time"]) < total_ms


@pytest.mark.long
@pytest.mark.parametrize("before", ["", "GROUPBY 1 @n"], ids=["on the shards", "in the merge"])
def test_slow_steps_time_out_and_stall_no_client(shop: Cluster, before: str) -> None:
    request = to_words(f"FT.AGGREGATE shop * {before} {SLOW_STEPS} GROUPBY 0 TIMEOUT")
    with Client(shop.masters[0]) as slow, Client(shop.masters[0]) as other:
        assert slow(*request, 20) == Error(b"Timeout limit was reached")
        slow.send(*request, 0)
        served = 0
        while not slow.has_input():
            other("PING")
            served += 1
        assert slow.read() == [1, []]
        assert served > 20
