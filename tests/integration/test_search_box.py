"""Highlighting, suggestions, synonyms and spelling on a cluster, compared with a single server."""

from __future__ import annotations

from typing import Final

import pytest

from sentrio.testing import Cluster, Server, ServerProcess, scale_timeout
from tests.support.clients.wire import Client, Error, Reply
from tests.support.samples.phonetics import PHONETIC

FILLER: Final = "one two three four five six seven eight nine ten"
QUERIES: Final = [
    "FT.SEARCH help bill|rare SORTBY n LIMIT 0 20 HIGHLIGHT SUMMARIZE FRAGS 1 LEN 4 TIMEOUT 0",
    "FT.SEARCH help smith SORTBY n HIGHLIGHT FIELDS 1 body WITHSCORES TIMEOUT 0",
    "FT.SPELLCHECK help invoise|page|page3|term TERMS INCLUDE words",
    "FT.SYNDUMP help",
    "FT.DICTDUMP words",
    "FT.SUGGET titles pge FUZZY WITHSCORES WITHPAYLOADS",
]


def fill(server: ServerProcess) -> None:
    """Store documents, and so many terms that later changes are logged as deltas."""
    requests = [
        ["FT.CREATE", "help", "SCHEMA", "body", "TEXT", *PHONETIC.split(), "n", "NUMERIC"],
        ["FT.DICTADD", "words", *(f"term{number}" for number in range(500))],
        ["FT.SYNUPDATE", "help", "money", "invoice", "bill"],
        ["FT.DICTDEL", "words", "term1"],
    ]
    for number in range(12):
        body = f"page{number} invoice {FILLER} {'rare Smyth' * (number % 5 == 0)}"
        requests.append(["HSET", f"page:{number}", "body", body, "n", str(number)])
        requests.append(f"FT.SUGADD titles page{number} {number + 1} PAYLOAD {number}".split())
    with Client(server, timeout=scale_timeout(60)) as client:
        assert not any(isinstance(client(*request), Error) for request in requests)


def ask_all(server: ServerProcess) -> list[Reply]:
    """Return the replies to the queries in RESP2, and then in RESP3."""
    replies = []
    with Client(server, timeout=scale_timeout(60)) as client:
        for protocol in (2, 3):
            client("HELLO", protocol)
            replies += [client(*query.split()) for query in QUERIES]
    assert not any(isinstance(reply, Error) for reply in replies), replies
    return replies


@pytest.mark.long
def test_a_cluster_answers_as_one_server_through_failovers_moves_and_restarts() -> None:
    timeouts = {"search-timeout": 0, "search-build-timeout": 0}
    with Server(directives=timeouts) as single:
        fill(single.nodes[0])
        expected = ask_all(single.nodes[0])
    with Cluster(directives=timeouts, shards=3) as cluster:
        fill(cluster.router)
        assert ask_all(cluster.router) == expected
        with cluster.master_of("titles").killed():
            assert ask_all(cluster.router) == expected
        cluster.reshard(range(6000), to=cluster.masters[2])
        assert ask_all(cluster.router) == expected
        with cluster.killed():
            pass
        assert ask_all(cluster.router) == expected
