"""Defining indexes, and what they contain and cost."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count
from typing import Any

import pytest

from sentrio.modules import Server
from sentrio.node.engine.component import find_component
from sentrio.node.module_api.component import Modules
from sentrio.node.modules.search.catalog import IndexCatalog
from sentrio.node.modules.search.indexer import MAX_FREED_OBJECTS
from tests.support.clients.wire import OK
from tests.support.engine.inprocess import LocalClient, LocalServer
from tests.support.samples.modules import finish_tasks


@pytest.fixture
def server() -> Iterator[LocalServer]:
    with LocalServer("--slow-read-threshold", "-1") as local:
        yield local
        assert local.engine.statistics.unexpected == 0


@pytest.fixture
def client(server: LocalServer) -> LocalClient:
    return server.connect()


def run(client: LocalClient, line: str) -> Any:
    return client(*line.split())


def fill(client: LocalClient, size: int) -> None:
    for number in range(size):
        client("HSET", f"k:{number}", "t", f"word{number} common")
    assert run(client, "FT.CREATE i PREFIX 1 k: SCHEMA t TEXT") == OK


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("FT.CREATE i SCHEMA t TEXT", "Index already exists"),
        ("FT.CREATE j SCHEMA t TEXT t TAG", "Duplicate field"),
        ("FT.CREATE j SCHEMA t WORDS", "Invalid field type"),
        ("FT.CREATE j INDEXALL yes SCHEMA t TEXT", "use ENABLE/DISABLE"),
        ("FT.CREATE j ASYNC SCHEMA t TEXT", "ASYNC is not supported"),
        ("FT.ALTER i SCHEMA ADD t TAG", "Duplicate field"),
        ("FT.INFO j", "Unknown index name"),
        ("FT.TAGVALS i t", "Not a tag field"),
        ("FT.CONFIG SET DEFAULT_DIALECT 0", "between 1 and 4"),
        ("FT.CONFIG SET MINPREFIX 1", "MINPREFIX is not supported"),
    ],
)
def test_errors(client: LocalClient, line: str, error: str) -> None:
    fill(client, 0)
    assert error in repr(run(client, line))
    assert client("FT._LIST") == [b"i"]


def test_aliases(client: LocalClient) -> None:
    fill(client, 1)
    run(client, "FT.CREATE j SKIPINITIALSCAN SCHEMA t TEXT")
    assert run(client, "FT.ALIASADD a i") == run(client, "FT.ALIASADD b i") == OK
    assert "already exists" in repr(run(client, "FT.ALIASADD a j"))
    assert run(client, "FT.SEARCH a * NOCONTENT") == [1, b"k:0"]
    assert run(client, "FT.ALIASUPDATE a j") == OK
    assert run(client, "FT.SEARCH a *") == [0]
    assert run(client, "FT.DROPINDEX j") == run(client, "FT.ALIASDEL b") == OK
    assert "does not exist" in repr(run(client, "FT.ALIASDEL a"))


def test_alter_and_info(server: LocalServer, client: LocalClient) -> None:
    fill(client, 3)
    run(client, "HSET k:0 n many")
    run(client, "HSET k:1 g B,a")
    finish_tasks(server)
    assert run(client, "FT.ALTER i SCHEMA ADD n NUMERIC SORTABLE g TAG") == OK
    assert run(client, "FT.TAGVALS i g") == [b"a", b"b"]
    info = dict(run(server.connect(3), "FT.INFO i").pairs)
    assert (info[b"num_docs"], info[b"hash_indexing_failures"], info[b"indexing"]) == (2, 1, 0)
    assert dict(info[b"Index Errors"].pairs)[b"last indexing error key"] == b"k:0"
    attribute = b"identifier n attribute n type NUMERIC SORTABLE UNF"
    assert run(client, "FT.INFO i")[7][1] == attribute.split()


def test_only_queries_that_need_an_added_field_wait_for_it(
    server: LocalServer, client: LocalClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(client, 100)
    run(client, "HSET k:7 n 5 g x body common")
    finish_tasks(server)
    seconds = count()
    monkeypatch.setattr(Server, "monotonic", lambda _: next(seconds))  # every wait times out
    run(client, "CONFIG SET search-build-timeout 1")
    run(client, "FT.ALTER i SCHEMA ADD n NUMERIC")
    run(client, "FT.ALTER i SCHEMA ADD g TAG SORTABLE")
    run(client, "HSET k:8 t rare")
    assert run(client, "FT.SEARCH i common LIMIT 0 0 TIMEOUT 0") == [99]
    assert run(client, "FT.SEARCH i word7 RETURN 1 n TIMEOUT 0") == [1, b"k:7", [b"n", b"5"]]
    assert run(client, "FT.AGGREGATE i rare LOAD 1 t TIMEOUT 0") == [1, [b"t", b"rare"]]
    for line in (
        "FT.SEARCH i @g:{x}",
        "FT.SEARCH i * FILTER n 1 9",
        "FT.SEARCH i * SORTBY g",
        "FT.AGGREGATE i * GROUPBY 1 @n",
        "FT.TAGVALS i g",
    ):
        assert "still being built" in repr(run(client, line))
    finish_tasks(server)
    assert run(client, "FT.SEARCH i @g:{x} FILTER n 1 9 NOCONTENT TIMEOUT 0") == [1, b"k:7"]
    run(client, "FT.ALTER i SCHEMA ADD body TEXT")
    assert "still being built" in repr(run(client, "FT.SEARCH i common"))


@pytest.mark.parametrize("option", ["SKIPINITIALSCAN", "FILTER exists(@n)"])
def test_all_queries_wait_if_an_added_field_changes_the_documents(
    server: LocalServer, client: LocalClient, option: str
) -> None:
    for number in range(300):
        client("HSET", number, "g", "x", "price", 1)
    run(client, f"FT.CREATE i {option} SCHEMA g TAG")
    finish_tasks(server)
    assert run(client, "FT.SEARCH i @g:{x} LIMIT 0 0") == [0]
    run(client, "FT.ALTER i SCHEMA ADD price AS n NUMERIC")
    assert run(client, "FT.SEARCH i @g:{x} LIMIT 0 0") == [300]


def test_a_transaction_waits_for_a_build_no_longer_than_for_a_query(
    client: LocalClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(client, 100)
    run(client, "CONFIG SET search-build-timeout 0")
    seconds = count()
    monkeypatch.setattr(Server, "monotonic", lambda _: next(seconds))
    client("MULTI")
    run(client, "FT.SEARCH i *")
    assert "still being built" in repr(client("EXEC"))


@pytest.mark.parametrize("line", ["FT.DROPINDEX i", "FLUSHALL ASYNC", "SWAPDB 0 1"])
def test_a_large_index_is_freed_in_steps(
    server: LocalServer, client: LocalClient, line: str
) -> None:
    fill(client, 0)
    client("HSET", "k:long", "t", " ".join(f"w{number}" for number in range(20_000)))
    finish_tasks(server)
    search = find_component(server.engine.components, Modules).loaded["search"].server
    terms = search.state(IndexCatalog).indexers[b"i"].index.texts[b"t"].postings.terms
    assert run(client, line) == OK
    assert len(terms) == 20_000
    finish_tasks(server)
    assert len(terms) <= MAX_FREED_OBJECTS


def test_cursors_cannot_evict_all_keys(server: LocalServer, client: LocalClient) -> None:
    fill(client, 0)
    for number in range(100):
        client("HSET", f"k:{number}", "blob", bytes(10_000))
    limit = int(server.info()["used_memory"]) + 4_000_000
    run(client, f"CONFIG SET maxmemory-policy allkeys-lru maxmemory {limit}")
    request = "FT.AGGREGATE i * LOAD * SORTBY 1 @blob MAX 90 WITHCURSOR COUNT 1"
    replies = [run(client, request) for _ in range(12)]
    assert isinstance(replies[0], list)
    assert "open cursors would hold more than" in repr(replies[-1])
    assert client("DBSIZE") == 100


def test_filter_and_special_fields(client: LocalClient) -> None:
    options = "FILTER @n>9 LANGUAGE_FIELD l SCORE_FIELD s PAYLOAD_FIELD p"
    assert run(client, f"FT.CREATE i {options} SCHEMA t TEXT n NUMERIC") == OK
    run(client, "HSET a t Kinder n 10 l german s 0.5 p data")
    run(client, "HSET b t Kind")
    query = "FT.SEARCH i Kind WITHSCORES SCORER DOCSCORE WITHPAYLOADS"
    assert run(client, query) == [1, b"a", b"0.5", b"data", [b"t", b"Kinder", b"n", b"10"]]
    run(client, "HSET a n 9")
    assert run(client, query) == [0]


def test_json_arrays(client: LocalClient) -> None:
    fields = "$.t AS t TEXT $.g[*] AS g TAG $.n AS n NUMERIC $.p AS p GEO"
    run(client, f"FT.CREATE i ON JSON SCHEMA {fields}")
    text = b'{"t":["one","two"],"g":["x,y",true,null],"n":[1,5],"p":["0,0","9,9"]}'
    client("JSON.SET", "a", "$", text)
    client("JSON.SET", "invalid", "$", '{"n":"1"}')
    for query in ("*", "one two", r"@g:{x\,y} @g:{true}", "@n:[4 6]", "@p:[9 9 1 m]"):
        assert client("FT.SEARCH", "i", query) == [1, b"a", [b"$", text]]
    for query in ('"one two"', "@g:{x}", "@n:[2 4]"):
        assert client("FT.SEARCH", "i", query) == [0]
    assert run(client, "FT.SEARCH i * RETURN 2 g $.n")[2] == [b"g", b"x,y", b"$.n", b"[1,5]"]


def test_a_transaction_sees_its_writes(client: LocalClient) -> None:
    client("MULTI")
    for line in ("FT.CREATE i SCHEMA t TAG", "HSET k t x", "FT.SEARCH i @t:{x} NOCONTENT"):
        run(client, line)
    assert client("EXEC") == [OK, 1, [1, b"k"]]


def test_a_user_must_be_able_to_read_all_documents(client: LocalClient) -> None:
    fill(client, 1)
    run(client, "FT.CREATE all SCHEMA t TAG")
    run(client, "ACL SETUSER u on nopass %R~k:* +@search")
    run(client, "AUTH u x")
    assert run(client, "FT.SEARCH i * NOCONTENT") == [1, b"k:0"]
    for line in ("FT.SEARCH all *", "FT.TAGVALS all t", "FT.INFO all", "FT.DROPINDEX i DD"):
        assert "NOPERM" in repr(run(client, line))


def test_dropping_frees_documents_and_memory(server: LocalServer, client: LocalClient) -> None:
    fill(client, 300)
    run(client, "HSET other t x")
    finish_tasks(server)
    assert int(server.info("search")["search_used_memory_indexes"]) > 300 * 100
    client("MULTI")
    run(client, "FT.DROPINDEX i DD")
    assert client("EXEC") == [OK]
    assert (client("KEYS", "*"), server.keyspace.module_memory) == ([b"other"], 0)


def test_eviction_counts_what_the_index_frees(server: LocalServer, client: LocalClient) -> None:
    fill(client, 500)
    finish_tasks(server)
    limit = int(server.info()["used_memory"]) - server.keyspace.module_memory // 4
    run(client, f"CONFIG SET maxmemory-policy allkeys-random maxmemory {limit}")
    server.advance(0.1)
    (total,) = run(client, "FT.SEARCH i common LIMIT 0 0")
    assert 375 < total == run(client, "DBSIZE") < 500


def test_timeouts_are_errors(
    server: LocalServer, client: LocalClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(client, 100)
    seconds = count()
    monkeypatch.setattr(Server, "monotonic", lambda _: next(seconds))
    assert "still being built" in repr(run(client, "FT.SEARCH i *"))
    assert dict(run(server.connect(3), "FT.INFO i").pairs)[b"indexing"] == 1
    finish_tasks(server)
    assert run(client, "FT.CONFIG GET timeout") == [[b"TIMEOUT", b"500"]]
    assert "Timeout limit was reached" in repr(run(client, "FT.SEARCH i word*"))
    assert run(client, "FT.SEARCH i word* TIMEOUT 0")[0] == 100


def test_a_hybrid_query_warns_of_the_search_that_has_timed_out(
    server: LocalServer, client: LocalClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    run(client, "FT.CREATE h SCHEMA t TEXT v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2")
    run(client, "HSET text t green,tea")
    run(client, "HSET vector v ab")
    finish_tasks(server)
    milliseconds = count(step=2)
    monkeypatch.setattr(Server, "monotonic", lambda _: next(milliseconds) / 1000)
    query = 'FT.HYBRID h SEARCH "green,tea" VSIM @v $v PARAMS 2 v ab TIMEOUT'
    for timeout, total, warnings in ((0, 2, []), (1, 1, [b"Timeout limit was reached (SEARCH)"])):
        reply = dict(run(server.connect(3), f"{query} {timeout}").pairs)
        assert (reply[b"total_results"], reply[b"warnings"]) == (total, warnings)
    assert "Timeout limit" in repr(run(client, f"{query} 1 WITHCURSOR").text)


def test_setting_an_option_needs_the_right_to_set_directives(client: LocalClient) -> None:
    assert run(client, "FT.CONFIG SET timeout 7") == OK
    script = "return redis.call('FT.CONFIG', 'SET', 'TIMEOUT', 8)"
    assert "not allowed from script" in repr(client("EVAL", script, 0))
    run(client, "ACL SETUSER u on nopass ~* +@all -config|set")
    run(client, "AUTH u x")
    assert "NOPERM" in repr(run(client, "FT.CONFIG SET TIMEOUT 9"))
    assert run(client, "CONFIG GET search-timeout") == [b"search-timeout", b"7"]


def test_one_selector_must_allow_both_the_query_and_the_keys(client: LocalClient) -> None:
    fill(client, 1)
    client("ACL", "SETUSER", "u", "on", "nopass", "~x:*", "+@all", "(~* +ft.tagvals)")
    run(client, "AUTH u x")
    assert "NOPERM" in repr(run(client, "FT.SEARCH i *"))
    assert "NOPERM" not in repr(run(client, "FT.TAGVALS i t"))


def test_a_timeout_ends_the_work_on_one_document(
    client: LocalClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    run(client, "FT.CREATE texts SCHEMA body TEXT")
    client("HSET", "long", "body", "aa bb " * 1000)
    run(client, "FT.SEARCH texts *")
    milliseconds = count()
    monkeypatch.setattr(Server, "monotonic", lambda _: next(milliseconds) / 1000)
    assert "Timeout limit" in repr(
        client("FT.SEARCH", "texts", f'"{"aa bb " * 20}bb"', "TIMEOUT", 30)
    )


@pytest.mark.parametrize("rules", ["db=1 ~* +@all", "db=1 ~* +@all (db=0 ~other:* +@all)"])
def test_indexes_follow_the_rules_for_database_0(client: LocalClient, rules: str) -> None:
    fill(client, 1)
    assert run(client, "FT.ALIASADD alias i") == OK
    assert run(client, f"ACL SETUSER u on nopass {rules}") == OK
    assert client("AUTH", "u", "") == client("SELECT", 1) == OK
    lines = [
        *("FT.SEARCH i *", "FT.AGGREGATE alias *", "FT.INFO i", "FT.TAGVALS i t", "FT.DROPINDEX i"),
        *("FT.EXPLAIN i *", "FT.EXPLAINCLI i *", "FT.CURSOR READ i 1", "FT.CURSOR DEL i 1"),
        *("FT.ALTER i SCHEMA ADD n TAG", "FT.ALIASADD b i", "FT.ALIASUPDATE b i"),
        *("FT.ALIASDEL alias", "FT.HYBRID i SEARCH * VSIM @v $v PARAMS 2 v x"),
    ]
    assert [line for line in lines if "NOPERM" not in repr(run(client, line))] == []
    assert client("FT._LIST") == ([b"i"] if "db=0" in rules else [])
