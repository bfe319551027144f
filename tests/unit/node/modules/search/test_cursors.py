"""A cursor without sorting or grouping computes its rows as they are read."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from sentrio.node.modules.search import removals
from sentrio.node.modules.search.aggregation import streaming
from tests.support.clients.wire import OK, Error
from tests.support.engine.inprocess import LocalServer
from tests.support.samples.products import to_words

COUNT = 40


@pytest.fixture
def server() -> Iterator[LocalServer]:
    with LocalServer() as server:
        assert call(server, "FT.CREATE i SCHEMA n NUMERIC t TEXT") == OK
        for n in range(COUNT):
            call(server, f"HSET k{n} n {n} t '{'red ' * (n % 3)}lamp' other x")
        yield server


def call(server: LocalServer, text: str) -> Any:
    return server.connect()(*to_words(text))


def read_rest(server: LocalServer, cursor: int) -> list[Any]:
    rows = []
    while cursor:
        page, cursor = call(server, f"FT.CURSOR READ i {cursor}")
        rows += page[1:]
    return rows


@pytest.mark.parametrize(
    "query",
    [
        "* LOAD *",
        "nothing LOAD *",
        "red ADDSCORES LOAD 1 @__key",
        "* INKEYS 3 k1 k7 k9 LOAD 1 @n",
        "* FILTER @n%13==0",
        "* LIMIT 0 0",
        "* LOAD 1 @n LIMIT 11 7",
        "* FILTER @n%2 LIMIT 5 8 APPLY @n*2 AS x",
        "* LIMIT 5 20 FILTER @n%4==0",
    ],
)
def test_the_pages_add_up_to_the_whole_result(
    server: LocalServer, query: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(streaming, "MAX_BATCH_KEYS", 8)
    _, *expected = call(server, f"FT.AGGREGATE i {query}")
    (_, *rows), cursor = call(server, f"FT.AGGREGATE i {query} WITHCURSOR COUNT 3")
    assert rows == expected[:3]
    assert rows + read_rest(server, cursor) == expected


def test_a_page_computes_no_later_rows(server: LocalServer) -> None:
    call(server, "HSET k6 other y")
    request = "FT.AGGREGATE i * LOAD 1 @other FILTER \"@other == 'x' || to_number(@other)\""
    (total, *rows), cursor = call(server, f"{request} WITHCURSOR COUNT 5")
    assert (total, len(rows)) == (5, 5)
    assert b"cannot convert" in call(server, f"FT.CURSOR READ i {cursor}").text
    call(server, "HSET k6 other x")
    assert len(read_rest(server, cursor)) == COUNT - 5


def test_each_key_is_read_once_with_its_current_content(server: LocalServer) -> None:
    request = "FT.AGGREGATE i '@n:[0 99]' LOAD 2 @__key @n WITHCURSOR COUNT 2"
    (_, *rows), cursor = call(server, request)
    changes = ["DEL k5", "HSET new n 1", "HSET k6 n 66", "HSET k7 n 100", "PEXPIRE k8 1"]
    changes += ["DEL k0 k9", "HSET k9 n 90", "HSET k0 n 0"]  # these two keys swap their IDs
    for change in changes:
        call(server, change)
        call(server, "FT.SEARCH i *")
    server.advance(0.01)
    expected = {n: n for n in range(COUNT) if n not in (5, 7, 8)} | {6: 66, 9: 90}
    found = [(int(key[1:]), int(n)) for _, key, _, n in rows + read_rest(server, cursor)]
    assert sorted(found) == sorted(expected.items())


@pytest.mark.parametrize("steps", ["", "SORTBY 1 @n"])
def test_a_new_index_lacks_the_cursors_of_its_namesake(server: LocalServer, steps: str) -> None:
    _, cursor = call(server, f"FT.AGGREGATE i * {steps} WITHCURSOR COUNT 2")
    assert call(server, "FT.DROPINDEX i") == call(server, "FT.CREATE i SCHEMA t TAG") == OK
    assert call(server, f"FT.CURSOR READ i {cursor}") == Error(b"Cursor not found, id: %d" % cursor)


def test_a_rebuilt_index_ends_the_cursor(server: LocalServer) -> None:
    _, cursor = call(server, "FT.AGGREGATE i * WITHCURSOR COUNT 2")
    assert call(server, "SWAPDB 0 1") == call(server, "SWAPDB 0 1") == OK
    assert b"Repeat the query" in call(server, f"FT.CURSOR READ i {cursor}").text
    assert call(server, f"FT.CURSOR DEL i {cursor}") == Error(b"Cursor does not exist")


def test_slow_reads_of_finished_rows_keep_the_rest_available(server: LocalServer) -> None:
    # The filter drops the first documents, so the batches grow, and many rows wait in the cursor.
    request = "FT.AGGREGATE i * FILTER @n>=15 WITHCURSOR COUNT 1 MAXIDLE 10000"
    _, cursor = call(server, request)
    for n in range(16, COUNT):
        server.clock.sleep(9)
        call(server, f"DEL k{n - 16}")  # drops the logs whose leases have ended
        assert call(server, f"FT.CURSOR READ i {cursor}")[0][1:] == [[b"n", b"%d" % n]]


def test_the_log_of_removed_documents_is_accounted_and_freed(server: LocalServer) -> None:
    def measure() -> int:
        call(server, "FT.SEARCH i *")
        return int(server.info("search")["search_used_memory_indexes"])

    _, cursor = call(server, "FT.AGGREGATE i * WITHCURSOR COUNT 1")
    call(server, "DEL " + " ".join(f"k{n}" for n in range(COUNT)))
    before = measure()
    assert call(server, f"FT.CURSOR DEL i {cursor}") == OK
    assert before - measure() > 100 * COUNT


def test_a_failed_first_page_leaves_no_cursor(server: LocalServer) -> None:
    client = server.connect()
    for _ in range(130):
        reply: Any = client(*to_words("FT.AGGREGATE i * APPLY @t+1 AS x WITHCURSOR COUNT 1"))
        assert b"Could not convert" in reply.text


def test_a_failed_match_leaves_no_log(server: LocalServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(removals, "MAX_LOGS", 1)
    call(server, "FT.ALTER i SCHEMA ADD v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2")
    assert isinstance(
        call(server, "FT.AGGREGATE i '@v:[VECTOR_RANGE 1 $v]' DIALECT 2 WITHCURSOR"), Error
    )
    assert call(server, "FT.AGGREGATE i * WITHCURSOR COUNT 1")[1]
    assert b"1 open cursors" in call(server, "FT.AGGREGATE i * WITHCURSOR COUNT 1").text


def test_a_read_that_runs_out_of_time_returns_a_short_page(
    server: LocalServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    def restrict_slowly(*arguments: Any) -> Any:
        server.clock.sleep(1)
        return restrict(*arguments)

    restrict = streaming._restrict
    monkeypatch.setattr(streaming, "_restrict", restrict_slowly)
    (_, *rows), cursor = call(server, "FT.AGGREGATE i * FILTER @n%10==0 WITHCURSOR COUNT 3")
    assert len(rows) == 1
    assert len(read_rest(server, cursor)) == 3


def test_a_page_counts_no_row_that_a_filter_has_dropped(server: LocalServer) -> None:
    (first, *_), cursor = call(server, "FT.AGGREGATE i * FILTER @n%10==0 WITHCURSOR COUNT 3")
    (second, *_), _ = call(server, f"FT.CURSOR READ i {cursor}")
    assert (first, second) == (3, 1)
    assert call(server, "FT.AGGREGATE i * WITHCURSOR COUNT 3")[0][0] == COUNT
