"""Synonyms, phonetic matching, dictionaries and spelling."""

from __future__ import annotations

from typing import Any, Final

import pytest
from msgspec import msgpack

from sentrio.node.module_api.metadata import Revision
from tests.support.clients.wire import OK, Double, Map, Set, Simple
from tests.support.engine.inprocess import LocalClient, LocalServer, follow_log, read_log
from tests.support.samples.phonetics import PHONETIC, needs_phonetics

CREATE: Final = f"FT.CREATE i SCHEMA name TEXT NOSTEM {PHONETIC} body TEXT NOSTEM"
DOCUMENTS: Final = {
    "a": ("Jon Smith", "print your invoice"),
    "b": ("John Smyth", "pay the bill, print the bill"),
    "c": ("Jane Prince", "ask Smyth"),
    "d": ("Bill Jones", "paint"),
}


@pytest.fixture(autouse=True)
def _index(client: LocalClient) -> None:
    client("CONFIG", "SET", "slow-read-threshold", -1, "search-timeout", 0)
    assert run(client, CREATE) == OK
    for key, (name, body) in DOCUMENTS.items():
        client("HSET", key, "name", name, "body", body)


def run(client: LocalClient, line: str) -> Any:
    return client(*line.split())


def find(client: LocalClient, query: str, options: str = "") -> str:
    """Return the matching keys in alphabetical order, or the text of an error."""
    reply: Any = client("FT.SEARCH", "i", query, "NOCONTENT", "DIALECT", 2, *options.split())
    return b"".join(sorted(reply[1:])).decode() if isinstance(reply, list) else repr(reply)


def test_synonyms_apply_to_existing_documents_and_cached_queries(client: LocalClient) -> None:
    assert find(client, "invoice") == "a"
    run(client, "FT.ALIASADD alias i")
    assert run(client, "FT.SYNUPDATE alias money Invoice bill") == OK
    assert run(client, "FT.SYNUPDATE i birds bill beak bill") == OK
    dump = [b"beak", [b"birds"], b"bill", [b"money", b"birds"], b"invoice", [b"money"]]
    assert run(client, "FT.SYNDUMP i") == dump
    expected = {"invoice": "abd", "beak": "bd", "@body:invoice": "ab", '"invoice"': "a"}
    assert {query: find(client, query) for query in expected} == expected
    assert find(client, "invoice", "VERBATIM") == find(client, "invoice", "EXPANDER SBSTEM") == "a"
    assert find(client, "pay invoice", "SLOP 0 INORDER") == "b"
    run(client, "FT.ALTER i SCHEMA ADD more TEXT")
    assert find(client, "beak") == "bd"
    run(client, "FT.DROPINDEX i")
    run(client, CREATE)
    assert run(client, "FT.SYNDUMP i") == []


@pytest.mark.parametrize("rescan", ["FT.SYNUPDATE i money bill", "FT.ALTER i SCHEMA ADD n TAG"])
def test_a_skipped_scan_leaves_older_documents_without_new_synonyms(
    client: LocalClient, rescan: str
) -> None:
    assert run(client, "FT.SYNUPDATE i money SKIPINITIALSCAN cash invoice") == OK
    run(client, "HSET e body invoice")
    run(client, "HSET f body bill")  # which is not indexed before the next update
    run(client, "FT.SYNUPDATE i money SKIPINITIALSCAN bill invoice")
    run(client, "HSET d name Bill")
    assert (find(client, "cash"), find(client, "bill")) == ("de", "bdef")
    assert run(client, rescan) == OK
    assert find(client, "cash") == "abdef"


def test_malformed_synonyms_do_not_stop_indexing(client: LocalClient) -> None:
    entries = {b"index:j": msgpack.encode([b"SCHEMA body TEXT".split()]), b"synonyms:j:00": b"junk"}
    run(client, "FT.DROPINDEX i")
    assert client("MODULE", "RESTORE", Revision((1,), {"search": entries}).encode()) == OK
    assert run(client, "FT.SEARCH j paint NOCONTENT") == [1, b"d"]
    run(client, "HSET e body new")
    assert run(client, "FT.SEARCH j new NOCONTENT") == [1, b"e"]


def test_a_group_scores_like_one_word(client: LocalClient) -> None:
    run(client, "FT.SYNUPDATE i g unused invoice bill")
    grouped = run(client, "FT.SEARCH i @body:unused WITHSCORES NOCONTENT")
    client("HSET", "a", "body", "print your bill")
    assert grouped == run(client, "FT.SEARCH i @body:bill WITHSCORES NOCONTENT VERBATIM")


@needs_phonetics
def test_phonetic_fields_match_by_sound(client: LocalClient) -> None:
    expected = {"smith": "ab", "smyth": "abc", "@body:smith": "", '"smith"': "a", "2024": ""}
    expected |= {"smith=>{$phonetic:false}": "a", "@name:(smith=>{$phonetic:true})": "ab"}
    assert {query: find(client, query) for query in expected} == expected
    assert find(client, "jon smith", "SLOP 0") == "ab"
    assert "does not support phonetics" in find(client, "@body:(a1=>{$phonetic:false})")
    assert "Invalid value" in find(client, "smith=>{$phonetic:maybe}")
    run(client, "HSET b name Smithe")
    run(client, "HSET c name Smithe")
    run(client, "DEL a b")
    assert find(client, "smith") == "c"
    run(client, "FT.SYNUPDATE i g morphine")
    lines = [b"UNION {", b"  morphine", b"  ~g(expanded)", b"  <MRFN(expanded)", b"}", b""]
    assert run(client, "FT.EXPLAINCLI i morphine") == lines


def test_dictionaries(server: LocalServer, client: LocalClient) -> None:
    assert client("FT.DICTADD", "d", "one", "Two", "one", "", "x" * 256) == 2
    assert run(client, "FT.DICTADD d one three") == 1
    assert run(client, "FT.DICTDEL d two one") == 1
    assert run(server.connect(3), "FT.DICTDUMP d") == Set([b"Two", b"three"])
    assert run(client, "FT.DICTDEL d Two three") == 2
    assert run(client, "FT.DICTDUMP d") == []
    assert "Dict does not exist: d" in repr(run(client, "FT.SPELLCHECK i a TERMS INCLUDE d"))


def test_spelling(server: LocalServer, client: LocalClient) -> None:
    def check(query: str, options: str = "") -> Any:
        reply: Any = client("FT.SPELLCHECK", "i", query, *options.split())
        assert all(term[0] == Simple(b"TERM") for term in reply)
        return [(word, b" ".join(b":".join(each) for each in found)) for _, word, found in reply]

    assert check("Prin the bill -xyz pri*") == [(b"prin", b"0.5:print"), (b"xyz", b"")]
    assert check("prin", "DISTANCE 2") == [(b"prin", b"0.5:print 0.25:paint 0.25:prince")]
    assert check("@name:prin", "DISTANCE 2") == [(b"prin", b"0.25:prince")]
    run(client, "FT.DICTADD d Print Grin XYZ")
    both = "TERMS INCLUDE d TERMS EXCLUDE d"
    assert check("prin xyz", both) == [(b"prin", b"0.5:print 0:Grin")]
    suggestions = Map([(b"prin", [Map([(b"print", Double(b"0.5"))])])])
    assert run(server.connect(3), "FT.SPELLCHECK i prin") == Map([(b"results", suggestions)])


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("FT.SYNUPDATE missing g a", "missing"),
        ("FT.SPELLCHECK i a DISTANCE 5", "between 1 to 4"),
        ("FT.SPELLCHECK i a TERMS INCLUDE", "no TERM params"),
        ("FT.SPELLCHECK i a TERMS ALL d", "bad format"),
        ("FT.SEARCH i a EXPANDER mine", "EXPANDER MINE is not supported"),
        ("FT.CREATE j SCHEMA t TEXT PHONETIC dm:de", "Matcher Format"),
    ],
)
def test_errors(client: LocalClient, line: str, error: str) -> None:
    assert error in repr(run(client, line))


def test_a_small_change_of_a_large_table_is_logged_small(
    server: LocalServer, client: LocalClient
) -> None:
    client("FT.DICTADD", "d", *(f"word{number}" for number in range(5000)))
    log = follow_log(server)
    for line in ("FT.DICTADD d new", "FT.DICTDEL d word7", "FT.SYNUPDATE i g tea chai"):
        run(client, line)
        assert 0 < sum(len(word) for request in read_log(log) for word in request) < 600
