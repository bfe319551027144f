"""FT.AGGREGATE, FT.CURSOR and FT.HYBRID on one server."""

from __future__ import annotations

import random
import statistics
from collections.abc import Iterator
from typing import Any

import pytest

from sentrio.node.modules.search.expressions import evaluation
from tests.support.clients.wire import OK, Error, Null
from tests.support.engine.inprocess import LocalServer
from tests.support.samples.products import PRODUCTS, QUERIES, list_setup, to_words

DOUBLING = "APPLY \"format('%s%s',@n,@n)\" AS n "


@pytest.fixture(scope="module")
def shop() -> Iterator[LocalServer]:
    with LocalServer() as server:
        client = server.connect()
        for request in list_setup():
            assert not isinstance(client(*request), Error)
        yield server


def call(server: LocalServer, text: str, protocol: int = 2) -> Any:
    return server.connect(protocol)(*to_words(text))


def to_dicts(rows: list[Any]) -> list[dict[str, Any]]:
    return [dict(zip(map(bytes.decode, row[::2]), row[1::2], strict=True)) for row in rows]


def aggregate(server: LocalServer, steps: str) -> list[dict[str, Any]]:
    return to_dicts(call(server, f"FT.AGGREGATE shop * {steps}")[1:])


@pytest.mark.parametrize(
    ("reducer", "reference"),
    [
        ("COUNT 0", len),
        ("SUM 1 @price", sum),
        ("MIN 1 price", min),
        ("MAX 1 @price", max),
        ("AVG 1 @price", statistics.mean),
        ("STDDEV 1 @price", statistics.stdev),
        ("QUANTILE 2 @price 0.5", statistics.median_low),
        ("COUNT_DISTINCT 1 @price", lambda prices: len(set(prices))),
        ("COUNT_DISTINCTISH 1 @price", lambda prices: len(set(prices))),
        ("FIRST_VALUE 4 @price BY @n DESC", lambda prices: prices[-1]),
    ],
)
def test_reducers_agree_with_a_scan(shop: LocalServer, reducer: str, reference: Any) -> None:
    rows = aggregate(shop, f"GROUPBY 1 @color REDUCE {reducer} AS x")
    colors: set[object] = {each.color for each in PRODUCTS}
    expected = {c: reference([each.price for each in PRODUCTS if each.color == c]) for c in colors}
    expected[Null(b"$-1")] = expected.pop(None)
    assert {row["color"]: float(row["x"]) for row in rows} == pytest.approx(expected)


def test_arrays(shop: LocalServer) -> None:
    reducers = "REDUCE TOLIST 1 @n AS all REDUCE RANDOM_SAMPLE 2 @n 5 AS some"
    rows = aggregate(shop, f"APPLY \"split(@title, ' ')\" AS word GROUPBY 1 @word {reducers}")
    assert len(rows) == 4
    for row in rows:
        assert row["all"] == [b"%d" % each.n for each in PRODUCTS if row["word"] in each.title]
        assert len(set(row["some"]) & set(row["all"])) == 5


@pytest.mark.parametrize(("offset", "count"), [(0, 0), (3, 20), (290, 30), (0, 1000)])
def test_sorting_agrees_with_a_scan(shop: LocalServer, offset: int, count: int) -> None:
    steps = f"FILTER @n>9 SORTBY 3 @color DESC @price LIMIT {offset} {count}"
    total, *rows = call(shop, f"FT.AGGREGATE shop * {steps}")
    expected = sorted(PRODUCTS[10:], key=lambda each: each.price)
    expected.sort(key=lambda each: each.color or b"", reverse=True)
    assert total == len(expected)
    assert [int(row[1]) for row in rows] == [each.n for each in expected[offset:][:count]]


def test_replies(shop: LocalServer) -> None:
    request = "FT.AGGREGATE shop * LOAD 4 @__key AS id nothing APPLY @n/3 AS x LIMIT 1 1"
    row = [b"id", b"product:1", b"n", b"1", b"x", b"0.333333333333"]
    assert call(shop, request) == [len(PRODUCTS), row]
    reply = dict(call(shop, request, 3).pairs)
    assert reply[b"total_results"] == len(PRODUCTS)
    assert dict(reply[b"results"][0].pairs)[b"extra_attributes"].pairs[0] == (b"id", b"product:1")
    assert len(aggregate(shop, "SORTBY 1 @n")) == 10


def test_json_numbers_sort_as_numbers(shop: LocalServer) -> None:
    assert call(shop, "FT.CREATE json ON JSON SCHEMA $.t AS t TAG") == OK
    for number in (10, 9):
        call(shop, f"JSON.SET j{number} $ '{{\"x\": {number}}}'")
    assert call(shop, "FT.AGGREGATE json * LOAD 3 $.x AS x SORTBY 1 @x") == [
        2,
        [b"x", b"9"],
        [b"x", b"10"],
    ]


@pytest.mark.parametrize(
    ("steps", "error"),
    [
        ("APPLY @x AS y", b"Property `x` not loaded nor in schema"),
        ("GROUPBY 0 FILTER @n", b"Property `n` not loaded nor in pipeline"),
        ("GROUPBY 1 n", b"Did you mean `@n`?"),
        ("GROUPBY 0 LOAD *", b"LOAD cannot be applied"),
        ("GROUPBY 1 @n REDUCE COUNT 0 AS n", b"more than once"),
        ("GROUPBY 0 REDUCE COLLECT 0", b"COLLECT is not supported"),
        ("SORTBY 1 @n SORTBY 1 @n", b"Multiple SORTBY"),
        pytest.param("GROUPBY 0 REDUCE RANDOM_SAMPLE 2 n 9 AS n " * 3, b"NESTED", id="nesting"),
        pytest.param("FILTER 1 " * 200, b"exceeds maximum", id="steps"),
        pytest.param("LIMIT 9 1 " + DOUBLING * 40, b"too long", id="doubling"),
    ],
)
def test_errors(shop: LocalServer, steps: str, error: bytes) -> None:
    assert error in call(shop, f"FT.AGGREGATE shop * {steps}").text


def test_computed_values_are_limited(shop: LocalServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(evaluation, "MAX_COMPUTED_BYTES", 1 << 20)
    assert b"computed values exceed" in call(shop, f"FT.AGGREGATE shop * {DOUBLING * 12}").text


def test_only_a_sortable_field_without_load_is_normalized() -> None:
    with LocalServer() as server:
        call(server, "FT.CREATE i SCHEMA a TAG SORTABLE b TAG")
        for value in ("Red", "red"):
            call(server, f"HSET {value} a {value} b {value}")
        steps = ("GROUPBY 1 @a", "LOAD 1 @a GROUPBY 1 @a", "GROUPBY 1 @b")
        assert [call(server, f"FT.AGGREGATE i * {each}")[0] for each in steps] == [1, 2, 2]


def test_the_filter_of_an_index_skips_a_missing_field() -> None:
    with LocalServer() as server:
        call(server, "HSET guest nights 30")
        call(server, "FT.CREATE i FILTER '@points>99 || @nights>9' SCHEMA nights NUMERIC")
        assert call(server, "FT.SEARCH i * NOCONTENT") == [1, b"guest"]


def test_the_deepest_plan_fits_the_stack(shop: LocalServer) -> None:
    steps = f"LIMIT 0 1 APPLY {'1+' * 511}1 AS x" + " GROUPBY 1 @x SORTBY 1 @x" * 63
    assert aggregate(shop, steps) == [{"x": b"512"}]


def test_a_cursor_returns_each_row_once(shop: LocalServer) -> None:
    (_, *rows), cursor = call(shop, "FT.AGGREGATE shop * LOAD 1 n WITHCURSOR COUNT 7")
    assert len(rows) == 7
    while cursor:
        page, cursor = call(shop, f"FT.CURSOR READ shop {cursor} COUNT 250")
        rows += page[1:]
    assert to_dicts(rows) == aggregate(shop, "LOAD 1 n")


def test_cursors_are_bounded_accounted_and_expire(shop: LocalServer) -> None:
    def measure_memory() -> int:
        return int(shop.info("memory")["used_memory"])

    client = shop.connect()
    request = to_words(
        "FT.AGGREGATE shop * LOAD * SORTBY 1 @n MAX 40 WITHCURSOR COUNT 1 MAXIDLE 5000"
    )
    replies: list[Any] = [client(*request) for _ in range(129)]
    assert b"INDEX_CURSOR_LIMIT" in replies[-1].text
    deleted, busy, idle = (cursor for _, cursor in replies[:3])
    assert call(shop, f"FT.CURSOR DEL shop {deleted}") == OK
    assert call(shop, f"FT.CURSOR DEL shop {deleted}") == Error(b"Cursor does not exist")
    before = measure_memory()
    for _ in range(2):
        shop.advance(3)
        assert call(shop, f"FT.CURSOR READ shop {busy}")[1] == busy
    assert b"Cursor not found" in call(shop, f"FT.CURSOR READ shop {idle}").text
    assert before - measure_memory() > 126 * 39 * 50


@pytest.mark.parametrize("method", ["RRF 4 CONSTANT 2", "LINEAR 6 ALPHA 3 BETA 5"])
def test_hybrid_fuses_the_two_searches(shop: LocalServer, method: str) -> None:
    texts = call(shop, "FT.SEARCH shop 'lamp @n:[0 20]' WITHSCORES NOCONTENT LIMIT 0 30")[1:]
    by_text = zip(texts[::2], map(float, texts[1::2]), strict=True)
    by_vector = [(b"product:%d" % n, 1 / (1 + n * n)) for n in range(2, 10)]
    expected: dict[bytes, float] = {}
    for weight, ranking in ((3, list(by_text)), (5, by_vector)):
        for rank, (key, score) in enumerate(ranking, 1):
            expected[key] = expected.get(key, 0) + (
                1 / (2 + rank) if "RRF" in method else weight * score
            )
    searches = "SEARCH 'lamp @n:[0 20]' VSIM @v $v KNN 2 K 8 FILTER '@n:[2 inf]'"
    reply = call(shop, f"FT.HYBRID shop {searches} COMBINE {method} WINDOW 30 LIMIT 0 50")
    found = {row["__key"]: float(row["__score"]) for row in to_dicts(reply[3])}
    assert reply[1] == len(expected)
    assert found == pytest.approx(expected)
    assert list(found.values()) == sorted(found.values(), reverse=True)


def test_hybrid_with_a_range_and_with_cursors(shop: LocalServer) -> None:
    request = "FT.HYBRID shop SEARCH nothing VSIM @v $v RANGE 2 RADIUS 1 YIELD_SCORE_AS s"
    assert call(shop, f"{request} LOAD 1 @n")[3] == [
        [b"n", b"0", b"s", b"1"],
        [b"n", b"1", b"s", b"0.5"],
    ]
    (first, _) = to_dicts(call(shop, f"{request} LOAD *")[3])
    assert (first["title"], first["s"]) == (PRODUCTS[0].title, b"1")
    cursors = call(shop, f"{request} WITHCURSOR")[1::2]
    assert [call(shop, f"FT.CURSOR READ shop {each}")[0][0] for each in cursors] == [0, 2]


@pytest.mark.parametrize("count", [800, pytest.param(20_000, marks=pytest.mark.long)])
def test_damaged_requests_cause_no_internal_error(shop: LocalServer, count: int) -> None:
    rng, client = random.Random(count), shop.connect()
    requests = list(map(to_words, QUERIES))
    vocabulary = [word for words in requests for word in words]
    vocabulary += [b"", b"-1", b"nan", b"inf", b"\xff" * 4, b"9223372036854775807", b"@v"] * 10
    for _ in range(count):
        words = list(rng.choice(requests))
        at = rng.randrange(2, len(words))
        words[at : at + rng.choice([0, 1, 1, 1, 99])] = rng.sample(
            vocabulary, rng.choice([0, 1, 1])
        )
        reply = client(*words)
        assert not (isinstance(reply, Error) and b"internal" in reply.text.lower()), words
