"""FT.PROFILE on one server."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.engine.inprocess import LocalServer
from tests.support.samples.products import PRODUCTS, QUERIES, list_setup, to_words

COUNT = "Number of reading operations"


@pytest.fixture(scope="module")
def shop() -> Iterator[LocalServer]:
    with LocalServer() as server:
        client = server.connect()
        for request in list_setup():
            client(*request)
        yield server


def to_plain(reply: Any) -> Any:
    if hasattr(reply, "pairs"):
        return {name.decode(): to_plain(value) for name, value in reply.pairs}
    return list(map(to_plain, reply)) if isinstance(reply, list) else reply


def profile(server: LocalServer, text: str) -> Any:
    reply = to_plain(server.connect(3)(*to_words(f"FT.PROFILE shop {text}")))
    (shard,) = reply["Profile"]["Shards"]
    return shard


def list_stages(shard: Any) -> list[tuple[bytes, int]]:
    stages = shard["Result processors profile"]
    return [(stage["Type"], stage["Results processed"]) for stage in stages]


@pytest.mark.parametrize("query", [*QUERIES, "FT.SEARCH shop 'lamp @n:[3 9]' WITHSCORES"])
def test_the_results_are_those_of_the_query(shop: LocalServer, query: str) -> None:
    command, index, *rest = to_words(query)
    client: Any = shop.connect()
    expected = client(command, index, *rest)
    *results, report = client("FT.PROFILE", index, command[3:], "QUERY", *rest)
    assert results[:-1] == expected[:-1] if b"HYBRID" in command else results == [expected]
    assert report[::2] == [b"Shards", b"Coordinator"]


def test_each_condition_counts_its_matches(shop: LocalServer) -> None:
    shard = profile(shop, "SEARCH QUERY '@color:{red} @n:[0 99] -lamp' DIALECT 2")
    root = shard["Iterators profile"]
    red = [each for each in PRODUCTS if each.color == b"red"]
    early = [each for each in red if each.n < 100]
    matches = sum(b"lamp" not in each.title for each in early)
    assert (root["Type"], root[COUNT]) == (b"INTERSECT", matches)
    assert [(child["Type"], child[COUNT]) for child in root["Child iterators"]] == [
        (b"TAG", len(red)),
        (b"NUMERIC", len(early)),
        (b"NOT", matches),
    ]
    assert root["Child iterators"][2]["Child iterator"]["Term"] == b"lamp"
    stages = dict(list_stages(shard))
    assert (stages[b"Index"], stages[b"Loader"]) == (matches, min(matches, 10))


def test_limited_omits_the_terms_of_a_pattern(shop: LocalServer) -> None:
    full, limited = (
        profile(shop, f"SEARCH {word} QUERY la*")["Iterators profile"] for word in ("", "LIMITED")
    )
    assert full["Query type"] == limited["Query type"] == b"PREFIX - la"
    assert [child["Term"] for child in full["Child iterators"]] == [b"lamp"]
    assert limited["Child iterators"] == b"The number of iterators in the union is 1"


def test_a_shape_has_the_type_of_redis(shop: LocalServer) -> None:
    client = shop.connect(3)
    client(*to_words("FT.CREATE zones PREFIX 1 zone: SCHEMA area GEOSHAPE"))
    query = "FT.PROFILE zones SEARCH QUERY '@area:[CONTAINS $p]' PARAMS 2 p 'POINT(1 2)' DIALECT 2"
    (shard,) = to_plain(client(*to_words(query)))["Profile"]["Shards"]
    assert shard["Iterators profile"]["Type"] == b"GEO-SHAPE"


def test_the_depth_of_a_profile_is_limited(shop: LocalServer) -> None:
    query = "desk | lamp (" * 32 + "chair" + ")" * 32
    node, depth = profile(shop, f"SEARCH QUERY '{query}' DIALECT 2")["Iterators profile"], 1
    while node.get("Child iterators"):
        node, depth = node["Child iterators"][-1], depth + 1
    assert (depth, node["Child iterators"]) == (64, [])


def test_each_step_counts_its_rows(shop: LocalServer) -> None:
    steps = "FILTER @n<50 APPLY @n%7 AS x GROUPBY 1 @x SORTBY 1 @x MAX 3"
    assert list_stages(profile(shop, f"AGGREGATE QUERY * {steps}")) == [
        (b"Index", len(PRODUCTS)),
        (b"Filter - Predicate <", 50),
        (b"Projector - Operator %", 50),
        (b"Grouper", 7),
        (b"Sorter", 3),
    ]


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("nothing SEARCH QUERY *", b"index"),
        ("shop EXPLAIN QUERY *", b"No `SEARCH`, `AGGREGATE`, or `HYBRID` provided"),
        ("shop SEARCH * NOCONTENT", b"The QUERY keyword is expected"),
        ("shop SEARCH LIMITED QUERY", b"followed by a query"),
        ("shop AGGREGATE QUERY * WITHCURSOR", b"does not support cursor"),
    ],
)
def test_errors(shop: LocalServer, text: str, error: bytes) -> None:
    reply: Any = shop.connect()(*to_words(f"FT.PROFILE {text}"))
    assert error.lower() in reply.text.lower()
