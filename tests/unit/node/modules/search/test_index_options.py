"""The options of FT.CREATE that change how texts match and score."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.clients.wire import OK
from tests.support.engine.inprocess import LocalClient, LocalServer


def create(client: LocalClient, options: str, **texts: str) -> None:
    """Create an index of the fields `t` and `u`, and store each text as the `t` of a document."""
    client("CONFIG", "SET", "slow-read-threshold", -1, "search-timeout", 0)
    assert client("FT.CREATE", "i", *options.split(), "SCHEMA", "t", "TEXT", "u", "TEXT") == OK
    for key, text in texts.items():
        client("HSET", key, "t", text)


def find(client: LocalClient, query: str, options: str = "") -> str:
    """Return the matching keys, the best one first."""
    reply: Any = client("FT.SEARCH", "i", query, "NOCONTENT", "DIALECT", 2, *options.split())
    return b"".join(reply[1:]).decode()


@pytest.mark.parametrize(
    ("option", "query", "query_options", "without", "with_option"),
    [
        ("NOOFFSETS", '"tea green"', "SCORER DOCSCORE", "b", "abc"),
        ("NOOFFSETS", '"tea missing"', "", "", ""),
        ("NOOFFSETS", "green tea", "SLOP 0 INORDER SCORER DOCSCORE", "c", "abc"),
        ("NOOFFSETS", "green tea", "SCORER BM25", "cba", "cab"),
        ("NOFIELDS", "@u:hot", "", "", "a"),
        ("NOFIELDS", "hot", "INFIELDS 1 u", "", "a"),
        ("NOFIELDS", '@u:"tea green"', "", "", "b"),
        ("NOFREQS", "tea", "SCORER DISMAX", "cab", "abc"),
    ],
)
def test_an_option_hides_what_redis_would_not_store(
    client: LocalClient, option: str, query: str, query_options: str, without: str, with_option: str
) -> None:
    for options, expected in (("", without), (option, with_option)):
        create(client, options, a="green hot sweet tea", b="tea green", c="green tea tea")
        assert find(client, query, query_options) == expected
        client("FLUSHALL")


def test_nooffsets_implies_nohl(server: LocalServer, client: LocalClient) -> None:
    create(client, "NOOFFSETS NOFREQS", a="tea")
    assert "Cannot use HIGHLIGHT" in repr(client("FT.SEARCH", "i", "tea", "SUMMARIZE"))
    info: Any = server.connect(3)("FT.INFO", "i")
    assert dict(info.pairs)[b"index_options"] == [b"NOFREQS", b"NOOFFSETS", b"NOHL"]


def test_chinese_documents_and_queries_are_split_into_words(client: LocalClient) -> None:
    create(client, "LANGUAGE chinese", a="我喜欢编程。Redis支持同步", b="编程很难")
    expected = {"编程": "ab", "喜欢编程": "a", "编程喜欢": "a", "redis": "a", "程": "", "。": ""}
    assert {query: find(client, query, "SCORER DOCSCORE") for query in expected} == expected
    assert (
        find(client, "喜欢编程", "VERBATIM") == find(client, "喜欢编程", "LANGUAGE english") == ""
    )
    marked = "我喜欢<b>编程</b>。<b>Redis</b>支持同步".encode()
    assert client("FT.SEARCH", "i", "redis编程", "HIGHLIGHT") == [1, b"a", [b"t", marked]]
    assert "too long" in repr(client("FT.SEARCH", "i", "编程" * 40_000))


def test_only_documents_in_chinese_are_split(client: LocalClient) -> None:
    create(client, "LANGUAGE_FIELD language", a="我喜欢编程", b="我喜欢编程")
    client("HSET", "b", "language", "chinese")
    assert find(client, "编程") == "b"
    assert find(client, "我喜欢编程") == "a"
