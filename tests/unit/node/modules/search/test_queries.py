"""The query language, the options of FT.SEARCH and its scores, on a few known documents."""

from __future__ import annotations

import shlex
import struct
from collections.abc import Iterator
from math import log
from random import Random
from typing import Any

import pytest

from sentrio.node.modules.search import budget
from tests.support.clients.wire import OK, Error, Map
from tests.support.engine.inprocess import LocalServer

SCHEMA = (
    "title TEXT WEIGHT 2 SORTABLE body TEXT INDEXEMPTY tags TAG INDEXEMPTY INDEXMISSING "
    "code TAG CASESENSITIVE SEPARATOR ; price AS cost NUMERIC place GEO "
    "v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
)
DOCUMENTS = [
    "a title 'Red shoes' body 'running in the rain' tags 'Sale, new york' price 10 place 13.4,52.5",
    "b title 'blue shoe' body 'rain makes dogs run' tags sale code 'X,1;y' price 20 place 2.3,48.9",
    r"c title 'Red hat' body 'Über e\-mail' tags '' price -5.5",
    "d title green body ''",
]
PARAMS = ("PARAMS", 8, "v", struct.pack("f", 2.25), "n", 10, "word", "Red", "tag", "new york")
QUERIES = {
    "*": "abcd",
    "": "",
    "the": "",
    "RED shoe": "a",
    "runs": "ab",
    '"run"': "b",
    '"running in the rain"': "a",
    '"rain running"': "",
    "(rain run)=>{$slop: 1}": "a",
    "(rain run)=>{$slop: 2; $inorder: true}": "b",
    r"über e\-mail": "c",
    "sho*": "ab",
    "*ning": "a",
    "*ree*": "d",
    "w'?a*n'": "ab",
    "%ret% | %%grain%%": "abcd",
    "@title:(red|rain)": "ac",
    "@title|body:(red rain)": "a",
    "red ~hat": "ac",
    "$word -hat": "a",
    '@body:""': "d",
    "@tags:{SALE}": "ab",
    r"@tags:{new\ york} @tags:{new york} @tags:{$tag} @tags:{'new york'}": "a",
    '@tags:{"" | *ork}': "ac",
    r"@code:{X\,1} -@code:{Y}": "b",
    "ismissing(@tags)": "d",
    "@cost:[-inf (20]": "ac",
    "@cost:[(-$n 1e1]": "ac",
    "@cost:[-5.5]": "c",
    "@cost>=$n": "ab",
    "@cost != 10": "bc",
    "@place:[13 52 100 km]": "a",
    "@place:[13 52 600 mi]": "ab",
    "*=>[KNN 2 @v $v]": "cd",
    "(@tags:{sale})=>[KNN 1 @v $v AS distance]": "b",
    "@v:[VECTOR_RANGE 2 $v]=>{$yield_distance_as: distance} -green": "bc",
}


@pytest.fixture(scope="module")
def server() -> Iterator[LocalServer]:
    with LocalServer("--slow-read-threshold", "-1") as local:
        client = local.connect()
        assert client("FT.CREATE", "i", "SCHEMA", *SCHEMA.split()) == OK
        for number, document in enumerate(DOCUMENTS):
            client("HSET", *shlex.split(document), "v", struct.pack("f", number))
        yield local


def search(server: LocalServer, query: str, options: str = "", protocol: int = 2) -> Any:
    client = server.connect(protocol)
    reply = client("FT.SEARCH", "i", query, "DIALECT", 2, *PARAMS, *options.split())
    client.close()
    return reply


def find(server: LocalServer, query: str, options: str = "") -> str:
    return b"".join(search(server, query, f"NOCONTENT {options}")[1:]).decode()


@pytest.mark.parametrize("query", QUERIES)
def test_matches(server: LocalServer, query: str) -> None:
    assert sorted(find(server, query)) == list(QUERIES[query])


@pytest.mark.parametrize(
    ("query", "first", "second"),
    [
        ("-red hat", "abd", ""),
        ("@title:red rain", "", "a"),
        ('"red" "hat" | "blue"', "c", "bc"),
        ("red hat | blue shoe", "bc", "bc"),
    ],
)
def test_dialects(server: LocalServer, query: str, first: str, second: str) -> None:
    assert sorted(find(server, query, "DIALECT 1")) == list(first)
    assert sorted(find(server, query)) == list(second)


@pytest.mark.parametrize(
    ("query", "options", "keys"),
    [
        ("*", "SORTBY cost", "cabd"),
        ("*", "SORTBY cost DESC LIMIT 1 2", "ac"),
        ("*", "SORTBY title", "bdca"),
        ("*", "SORTBY code DESC", "bdca"),
        ("*", "INKEYS 2 b x", "b"),
        ("*", "FILTER cost (10 inf GEOFILTER place 2 49 99 km", "b"),
        ("shoe", "VERBATIM", "b"),
        ("red | dogs", "INFIELDS 1 body", "b"),
        ("rain run", "SLOP 0", "a"),
        ("rain run", "INORDER", "b"),
        ("red ~shoes", "", "ac"),
        ("hat | blue=>{$weight: 9}", "", "bc"),
        ("*=>[KNN 3 @v $v]", "SORTBY __v_score DESC", "bdc"),
    ],
)
def test_options(server: LocalServer, query: str, options: str, keys: str) -> None:
    assert find(server, query, options) == keys


def test_replies(server: LocalServer) -> None:
    options = "RETURN 5 cost title AS t none WITHSCORES SCORER DOCSCORE WITHSORTKEYS SORTBY cost"
    assert search(server, "hat", options) == [
        1,
        b"c",
        b"1",
        b"#-5.5",
        [b"cost", b"-5.5", b"t", b"Red hat"],
    ]
    assert search(server, "red", "LIMIT 0 0") == [2]
    hit = Map([(b"id", b"c"), (b"extra_attributes", Map([(b"d", b"0.0625")])), (b"values", [])])
    assert dict(search(server, "*=>[KNN 1 @v $v AS d]", "RETURN 1 d", protocol=3).pairs) == {
        b"attributes": [],
        b"format": b"STRING",
        b"results": [hit],
        b"total_results": 1,
        b"warning": [],
    }


@pytest.mark.parametrize(
    ("scorer", "score"),
    [
        # One of 4 documents has the word, with weight 2. Its length is 6, of 23 in all.
        ("BM25STD", log(1 + 3.5 / 1.5) * 2 * 2.2 / (2 + 1.2 * (0.25 + 0.75 * 6 / 5.75))),
        ("BM25", 2 * 2 / (2 + 1.2 * (0.5 + 0.5 * 5.75))),
        ("BM25STD.NORM", 1),
        ("TFIDF", 2),
        ("TFIDF.DOCNORM", 4 / 6),
        ("DISMAX", 2),
    ],
)
def test_scores(server: LocalServer, scorer: str, score: float) -> None:
    assert float(search(server, "hat", f"WITHSCORES SCORER {scorer}")[2]) == pytest.approx(score)


def test_slow_queries_have_the_same_replies(
    server: LocalServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    inline = [search(server, query, "WITHSCORES") for query in QUERIES]
    monkeypatch.setattr(budget, "CHECK_INTERVAL_NS", 0)
    monkeypatch.setattr(budget, "MAX_INLINE_NS", 0)
    assert [search(server, query, "WITHSCORES") for query in QUERIES] == inline


def test_explain(server: LocalServer) -> None:
    client = server.connect()
    query = "@title:shoes @cost:[(1 2] -@tags:{a|bc*}"
    plan = b"""INTERSECT {
  @title:UNION {
    @title:shoes
    @title:+shoe(expanded)
    @title:shoe(expanded)
  }
  NUMERIC {1.000000 < @cost <= 2.000000}
  NOT{
    TAG:@tags {
      a
      PREFIX{bc*}
    }
  }
}
"""
    assert client("FT.EXPLAIN", "i", query) == plan
    assert client("FT.EXPLAINCLI", "i", query) == plan.split(b"\n")


@pytest.mark.parametrize(
    ("query", "options", "error"),
    [
        ("red )", "", "Syntax error at offset 4"),
        ("@none:a", "", "Unknown field at offset 0 near none"),
        ("@cost:{a}", "", "Expected a TAG field"),
        ("$none", "", "No such parameter `none`"),
        ("@cost:[$word 1]", "", "Invalid numeric value (Red)"),
        ("@title:''", "", "INDEXEMPTY"),
        ("ismissing(@title)", "", "INDEXMISSING"),
        ("*=>[KNN 1 @v $v]", "DIALECT 1", "Syntax error"),
        ("*=>[KNN 1 @v $v AS cost]", "", "already exists"),
        ("*", "SORTBY none", "not loaded nor in schema"),
        ("*", "EXPLAINSCORE", "EXPLAINSCORE is not supported"),
        ("*", "DIALECT 5", ">=1 and <= 4"),
        pytest.param("(x | " * 5000, "", "stack overflow", id="deep"),
        pytest.param("(" * 5000 + "x" + " y | z)" * 5000, "", "levels", id="high"),
        pytest.param("a|" * 20_000, "", "too long", id="long"),
    ],
)
def test_errors(server: LocalServer, query: str, options: str, error: str) -> None:
    reply = search(server, query, options)
    assert isinstance(reply, Error)
    assert error in repr(reply)


@pytest.mark.parametrize("dialect", [1, 2])
@pytest.mark.parametrize(
    ("before", "after", "count"),
    [
        ("(", " | none)", 2000),
        ("((", ") (red))", 2000),
        ("(", " red | none)", 100),
        ("(none | ", ")", 99),
    ],
)
def test_long_chains(
    server: LocalServer, before: str, after: str, count: int, dialect: int
) -> None:
    query = before * count + "red" + after * count
    assert sorted(find(server, query, f"DIALECT {dialect}")) == sorted(find(server, "red"))


def mutate(random: Random, text: str) -> bytes:
    data = bytearray(text.encode())
    for _ in range(random.randrange(3)):
        at = random.randint(0, len(data))
        symbol = bytes([random.choice(b"()[]{}|-~*%$@:;\"'\\=> 09e.\0\1\xff\r\n")])
        insertion = random.choice([b"", symbol, random.choice(list(QUERIES)).encode()])
        data[at : at + random.randrange(3)] = insertion
    return bytes(data)


@pytest.mark.slow
@pytest.mark.parametrize("count", [2000, pytest.param(60_000, marks=pytest.mark.long)])
def test_malformed_requests_do_no_harm(server: LocalServer, count: int) -> None:
    random, client = Random(count), server.connect()
    options = ["SLOP 1", "SCORER TFIDF", "SORTBY v", "LIMIT 1 2", "RETURN 1 v", "FILTER cost 1 2"]
    for _ in range(count):
        query = mutate(random, " ".join(random.sample(list(QUERIES), random.randint(1, 2))))
        rest = mutate(random, random.choice(options)).split() if random.random() < 0.4 else []
        command = random.choice(["FT.SEARCH", "FT.SEARCH", "FT.EXPLAIN"])
        client(command, "i", query, *PARAMS, "DIALECT", random.randint(1, 2), *rest)
        assert server.engine.statistics.unexpected == 0, (query, rest)
    for _ in range(count // 20):
        definition = mutate(random, f"ON HASH FILTER @cost>0 SCORE_FIELD price SCHEMA {SCHEMA}")
        client("FT.CREATE", "other", *definition.split())
        client("FT.INFO", "other")
        client("FT.DROPINDEX", "other")
        assert server.engine.statistics.unexpected == 0, definition
    assert find(server, "*", "SORTBY cost") == "cabd"
