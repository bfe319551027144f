"""The rounds of a search on two shards: what they load, and what a write between them does."""

from __future__ import annotations

import struct
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final

import pytest

from sentrio.node.client.codec import Reply, Word
from sentrio.node.module_api import Context
from sentrio.node.module_api.execution import suspend
from sentrio.node.modules.search.searching import command, paging
from sentrio.node.modules.search.searching.hits import Page
from sentrio.node.modules.search.searching.request import SearchRequest
from tests.simulation.two_shards import TwoShards, run_scenario

pytestmark = pytest.mark.needs_search

DOCUMENTS: Final = 40
SCHEMA: Final = (
    "n NUMERIC t TEXT g TAG flat VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2 "
    "flat AS graph VECTOR HNSW 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
)
NEAR: Final = ("PARAMS", 2, "v", struct.pack("f", 7.3), "DIALECT", 2)
BY_NUMBER: Final = ("@n:[0 99]", "SORTBY", "n", "RETURN", 2, "n", "g")
SEARCHES: Final[list[Sequence[Word]]] = [
    ["*"],
    BY_NUMBER,
    ["*", "SORTBY", "g", "DESC", "WITHSORTKEYS"],
    ["lamp", "WITHSCORES", "SCORER", "BM25STD.NORM"],
    ["lamp ~bright", "SCORER", "TFIDF", "HIGHLIGHT", "SUMMARIZE"],
    ["la*", "NOCONTENT", "WITHPAYLOADS"],
    ["*", "INKEYS", 30, *[f"doc:{number}" for number in range(30)]],
    ["*=>[KNN 33 @flat $v AS d]", "SORTBY", "d", *NEAR],
    ["lamp=>[KNN 33 @graph $v]", *NEAR],
]


class Rounds:
    """Counts the documents that each round loads, and runs ``between`` after the next round."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.loaded: list[int] = []
        self.between: Callable[[], Awaitable[object]] | None = None
        self._gather = command._gather_pages
        monkeypatch.setattr(command, "_gather_pages", self._count)
        monkeypatch.setattr(paging, "MIN_SKIPPED_HITS", 5)

    async def _count(self, ctx: Context, request: SearchRequest) -> list[Page]:
        pages = await self._gather(ctx, request)
        hits = [hit for page in pages for hit in page.hits]
        self.loaded.append(sum(bool(hit.content or hit.payload) for hit in hits))
        between, self.between = self.between, None
        if between is not None:
            await suspend(between)
        return pages

    async def search(self, cluster: TwoShards, words: Sequence[Word], *limit: int) -> Reply:
        self.loaded.clear()
        return await cluster.call(cluster.first[0], "FT.SEARCH", "docs", *words, "LIMIT", *limit)


async def fill(cluster: TwoShards) -> None:
    node = cluster.first[0]
    definition = f"docs PREFIX 1 doc: PAYLOAD_FIELD p SCHEMA {SCHEMA}".split()
    await cluster.call(node, "FT.CREATE", *definition)
    for number in range(DOCUMENTS):
        text = "lamp " + "bright " * (number % 4)
        fields = ("n", number, "t", text, "p", number, "flat", struct.pack("f", number))
        tag = ("g", "xyz"[number % 3]) if number % 5 else ()
        await cluster.route(node, "HSET", f"doc:{number}", *fields, *tag)


def test_a_late_page_loads_only_its_own_documents(monkeypatch: pytest.MonkeyPatch) -> None:
    rounds = Rounds(monkeypatch)

    async def scenario(cluster: TwoShards) -> None:
        await fill(cluster)
        for words in SEARCHES:
            total, *rows = await rounds.search(cluster, words, 0, DOCUMENTS)
            assert rounds.loaded[-1] >= total > 0
            measuring = [0] * (len(rounds.loaded) - 1)
            width = len(rows) // total
            for offset in (5, 22, 28, DOCUMENTS):
                expected = rows[width * offset : width * (offset + 4)]
                assert await rounds.search(cluster, words, offset, 4) == [total, *expected]
                assert rounds.loaded == [*measuring, 0, len(expected) // width], words
        await rounds.search(cluster, BY_NUMBER, 4, 4)
        assert rounds.loaded == [16]
        await rounds.search(cluster, [*BY_NUMBER, "NOCONTENT"], 20, 4)
        assert rounds.loaded == [0]

    run_scenario(scenario)


def test_a_search_without_hits_reports_its_errors(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(paging, "MIN_SKIPPED_HITS", 5)
    unknown_field = ("HIGHLIGHT", "FIELDS", 1, "unknown")
    searches: list[tuple[Sequence[Word], str]] = [
        (["absent", *unknown_field], "not in schema"),
        (["lamp", *unknown_field, "LIMIT", 900, 1], "not in schema"),
        (["absent @flat:[VECTOR_RANGE 1 $missing]", *NEAR], "No such parameter"),
    ]

    async def scenario(cluster: TwoShards) -> None:
        await fill(cluster)
        for words, text in searches:
            assert text in str(await cluster.route(cluster.first[0], "FT.SEARCH", "docs", *words))

    run_scenario(scenario)


def test_a_single_match_needs_no_round_for_statistics(monkeypatch: pytest.MonkeyPatch) -> None:
    rounds = Rounds(monkeypatch)

    async def scenario(cluster: TwoShards) -> None:
        await fill(cluster)
        texts = {"doc:{a}": "rare and old vase", "doc:{b}": "rare jar"}
        for key, text in texts.items():
            await cluster.route(cluster.first[0], "HSET", key, "t", text, "g", "x")
        for text, keys, round_count in [
            ("rare vase @g:{x}", [b"doc:{a}"], 1),
            ('"vase rare"', [], 1),
            ("rare -vase", [b"doc:{b}"], 1),
            ("rare", [b"doc:{b}", b"doc:{a}"], 2),
            ("jar|vase|old", [b"doc:{a}", b"doc:{b}"], 2),
        ]:
            words: list[Word] = [text, "NOCONTENT", "DIALECT", 2]
            assert await rounds.search(cluster, words, 0, 9) == [len(keys), *keys]
            assert len(rounds.loaded) == round_count, text
            assert await rounds.search(cluster, words, 1, 9) == [len(keys), *keys[1:]]
            assert (await rounds.search(cluster, [*words, "WITHSCORES"], 0, 9))[1::2] == keys

    run_scenario(scenario)


@pytest.mark.long_except("deleted", "no-match")
@pytest.mark.parametrize(
    ("write", "numbers", "round_count"),
    [
        pytest.param(("DEL", "doc:21"), [20, 22, 23], 3, id="deleted"),
        pytest.param(("HSET", "doc:21", "n", 100), [20, 22, 23], 3, id="no-match"),
        pytest.param(("HSET", "doc:20", "n", 0.5), [19, 21, 22], 3, id="moved"),
        pytest.param(("HSET", "doc:21", "g", "new"), [20, 21, 22], 2, id="in-place"),
    ],
)
def test_a_write_between_the_rounds_leaves_the_page_full_and_in_order(
    write: Sequence[Word], numbers: list[int], round_count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    rounds = Rounds(monkeypatch)

    async def scenario(cluster: TwoShards) -> None:
        await fill(cluster)
        rounds.between = partial(cluster.route, cluster.first[0], *write)
        page = await rounds.search(cluster, BY_NUMBER, 20, 3)
        assert len(rounds.loaded) == round_count
        assert page[1::2] == [b"doc:%d" % number for number in numbers]
        assert page == await rounds.search(cluster, BY_NUMBER, 20, 3)

    run_scenario(scenario)
