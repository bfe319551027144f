"""Details on which clients depend: error texts, ACL categories, parameters and dialects."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.clients.wire import OK, render
from tests.support.engine.inprocess import LocalClient, LocalServer

DOCUMENT = '{"name":"Oak","price":7,"sizes":[3,1],"parts":[{"id":"a"},{"id":"b"}],"none":[]}'
SCHEMA = (
    "$.name AS name TEXT $.price AS price NUMERIC SORTABLE $.sizes AS sizes NUMERIC SORTABLE "
    "$.parts[*].id AS parts TAG"
)


@pytest.fixture
def client() -> Iterator[LocalClient]:
    with LocalServer("--slow-read-threshold", "-1") as server:
        client = server.connect()
        assert run(client, "FT.CREATE i INDEXALL enable SCHEMA t TEXT g TAG") == OK
        assert run(client, f"FT.CREATE j ON JSON SCHEMA {SCHEMA}") == OK
        client("HSET", "h", "t", r"oak\ table", "g", r"a-b,c\d")
        client("JSON.SET", "d", "$", DOCUMENT)
        yield client
        assert server.engine.statistics.unexpected == 0


def run(client: LocalClient, line: str) -> Any:
    return client(*shlex.split(line))


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("FT.DROPINDEX x", "Unknown Index name"),
        ("FT.INFO x", "Unknown index name"),
        ("FT.ALTER x SCHEMA ADD a TAG", "Unknown index name"),
        ("FT.SEARCH x *", "x: no such index"),
        ("FT.AGGREGATE x *", "x: no such index"),
    ],
)
def test_a_missing_index_is_reported_as_by_redis_stack(
    client: LocalClient, line: str, text: str
) -> None:
    assert render(run(client, line)) == f"-{text}"


@pytest.mark.parametrize(
    ("command", "categories"),
    [
        ("ft._list", "@admin @slow @search"),
        ("ft.info", "@search"),
        ("ft.create", "@search"),
        ("ft.search", "@read @search"),
        ("ft.dropindex", "@write @slow @dangerous @search"),
        ("json.get", "@read @json"),
        ("json.set", "@write @json"),
    ],
)
def test_acl_categories(client: LocalClient, command: str, categories: str) -> None:
    listed = run(client, f"COMMAND INFO '{command}'")[0][6]
    assert [each.text.decode() for each in listed] == categories.split()


def test_listing_indexes_needs_no_cluster_secret() -> None:
    with LocalServer("--protected-control", "yes", "--cluster-secret", "s" * 32) as server:
        assert server.connect()("FT._LIST") == []


@pytest.mark.parametrize(
    ("query", "value", "total"),
    [
        ("@t:($p)", r"oak\ table", 1),
        ("@t:($p*)", r"oak\ t", 1),
        ("%$p%", r"oak\ tablet", 1),
        ("@g:{$p}", r"a\-b", 1),
        ("@g:{$p}", r"c\d", 1),
        ("@g:{w'$p'}", "a*", 1),
        ("@g:{w'$p'}", r"a\*", 0),
        (r"@g:{c\d} $p", "the", 0),
    ],
)
def test_parameters(client: LocalClient, query: str, value: str, total: int) -> None:
    reply: Any = client("FT.SEARCH", "i", query, "PARAMS", 2, "p", value, "DIALECT", 2)
    assert reply[0] == total


def test_numbers_have_no_stems(client: LocalClient) -> None:
    assert run(client, "FT.EXPLAIN i 705 DIALECT 2") == b"705\n"


def test_the_key_can_be_returned(client: LocalClient) -> None:
    assert run(client, "FT.SEARCH i * RETURN 1 __key") == [1, b"h", [b"__key", b"h"]]
    assert run(client, "FT.SEARCH j * RETURN 3 __key AS id DIALECT 3") == [1, b"d", [b"id", b"d"]]


def test_indexall_is_reported(client: LocalClient) -> None:
    assert [run(client, f"FT.INFO {name}")[5][-1] for name in "ij"] == [b"true", b"false"]


def test_getting_and_deleting_a_document(client: LocalClient) -> None:
    assert run(client, "FT.MGET i d h")[1] == client("HGETALL", "h")
    assert render(run(client, "FT.MGET i d")) == "[$-1]"
    assert [run(client, "FT.DEL i h"), run(client, "FT.DEL i h DD")] == [1, 0]
    assert run(client, "FT.SEARCH i *") == [0]


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("name", '["Oak"]'),
        ("parts", '["a","b"]'),
        ("price", "7"),
        ("$.price", "[7]"),
        ("sizes", "[[3,1]]"),
        ("$", f"[{DOCUMENT}]"),
        ("$.none", None),
        ("$.missing", None),
    ],
)
def test_dialect_3_returns_all_matches(client: LocalClient, name: str, value: str | None) -> None:
    fields = [] if value is None else [name.encode(), value.encode()]
    assert run(client, f"FT.SEARCH j oak RETURN 1 {name} DIALECT 3") == [1, b"d", fields]


def test_dialect_3_wraps_documents_but_not_hashes(client: LocalClient) -> None:
    assert run(client, "FT.SEARCH j * DIALECT 3")[2] == [b"$", f"[{DOCUMENT}]".encode()]
    assert run(client, "FT.SEARCH i * DIALECT 3") == run(client, "FT.SEARCH i *")


@pytest.mark.parametrize(
    ("options", "total"), [("DIALECT 4", 1), ("WITHOUTCOUNT", 1), ("DIALECT 4 WITHCOUNT", 2)]
)
def test_dialect_4_counts_only_the_page(client: LocalClient, options: str, total: int) -> None:
    run(client, "HSET other t x")
    assert run(client, f"FT.SEARCH i * LIMIT 0 1 {options}")[0] == total


@pytest.mark.parametrize(
    ("steps", "row"),
    [
        ("LOAD *", f"$ '[{DOCUMENT}]'"),
        ("LOAD 4 $.sizes AS s __key APPLY @s+1 AS t", "s [[3,1]] __key d t 4"),
        ("FILTER \"@parts=='a'\" SORTBY 1 @price", """parts '["a","b"]' price 7"""),
        ("LOAD 1 name APPLY upper(@name) AS name", "name OAK"),
        ("APPLY @parts AS p APPLY upper(@p) AS parts", """parts A p '["a","b"]'"""),
        ("APPLY case(@sizes>5,0,@sizes) AS s", "sizes [[3,1]] s [[3,1]]"),
        ("APPLY case(@sizes>1,@sizes+1,@sizes) AS sizes", "sizes 4"),
        ("APPLY @sizes AS s GROUPBY 1 @s", "s [[3,1]]"),
        ("GROUPBY 1 @sizes APPLY @sizes AS s APPLY @s*2 AS sizes", "sizes 6 s [[3,1]]"),
        (
            "GROUPBY 1 @name REDUCE SUM 1 @sizes AS sum REDUCE FIRST_VALUE 1 @sizes AS first",
            """name '["Oak"]' sum 3 first [[3,1]]""",
        ),
    ],
)
def test_dialect_3_aggregates_the_first_match(client: LocalClient, steps: str, row: str) -> None:
    expected = [word.encode() for word in shlex.split(row)]
    assert run(client, f"FT.AGGREGATE j * {steps} DIALECT 3") == [1, expected]


def test_dialect_3_groups_and_lists_by_the_first_match(client: LocalClient) -> None:
    for key, sizes in (("e", "[3,2]"), ("f", "[4]")):
        client("JSON.SET", key, "$", f'{{"sizes":{sizes}}}')

    def aggregate(steps: str) -> Any:
        return run(client, f"FT.AGGREGATE j * {steps} DIALECT 3")

    assert aggregate("GROUPBY 1 @sizes REDUCE COUNT 0 AS n")[1:] == [
        [b"sizes", b"[[3,1]]", b"n", b"2"],
        [b"sizes", b"[[4]]", b"n", b"1"],
    ]
    _, (_, listed) = aggregate("GROUPBY 0 REDUCE TOLIST 1 @sizes AS s")
    assert listed == [b"[[3,1]]", b"[[4]]"]
    _, (_, sample) = aggregate("GROUPBY 0 REDUCE RANDOM_SAMPLE 2 @sizes 5 AS s")
    assert sorted(sample) == [b"[[3,1]]", b"[[3,2]]", b"[[4]]"]
    assert aggregate("APPLY @name AS n").text.endswith(b"applicable for name")


def test_hamming_scores(client: LocalClient) -> None:
    run(client, "FT.CREATE p PREFIX 1 p PAYLOAD_FIELD bits SCHEMA g TAG")
    for key, bits in (("p1", "ab"), ("p2", "aa"), ("p3", "a")):
        client("HSET", key, "bits", bits)
    reply = run(client, "FT.SEARCH p * PAYLOAD aa SCORER HAMMING WITHSCORES NOCONTENT")
    assert (reply[1::2], list(map(float, reply[2::2]))) == ([b"p2", b"p1", b"p3"], [1, 1 / 3, 0])
