"""FT.SEARCH gives the same replies inline, from a forked child and from the shards of a cluster."""

from __future__ import annotations

import pytest

from sentrio.testing import NODE, Cluster, ServerProcess
from tests.support.clients.wire import Client, Reply, info
from tests.support.engine.inprocess import LocalServer
from tests.support.samples.products import list_setup, to_words

SEARCHES = [
    "* LIMIT 0 0",
    "'@color:{red} @price:[50 150]' SORTBY n DESC LIMIT 7 20 WITHSORTKEYS",
    "'lam* | @title:desks ~@color:{blue}' WITHSCORES SORTBY n RETURN 1 title",
    "'(lamp desk)=>{$slop: 1}' WITHSCORES SCORER TFIDF SORTBY n LIMIT 0 600",
    "'@n:[1 1] | @n:[2 2]=>{$weight: 3} | @n:[3 3]=>{$weight: 2}' SCORER DISMAX LIMIT 1 2",
    "'chair=>[KNN 12 @v $v]' WITHSCORES",
    "'*=>[KNN 12 @v $v]' SORTBY n DESC LIMIT 2 4",
    "'@v:[VECTOR_RANGE 999 $v]=>{$yield_distance_as: d}' SORTBY d RETURN 1 d",
]


def collect_replies(client: Client) -> list[Reply]:
    requests = list_setup()
    for request in requests:
        client.send(*request)
    for _ in requests:
        client.read()
    replies = [client(*to_words(f"FT.SEARCH shop {each} DIALECT 2 TIMEOUT 0")) for each in SEARCHES]
    assert all(isinstance(reply, list) for reply in replies), replies
    return [*replies, client("FT.TAGVALS", "shop", "color")]


@pytest.fixture(scope="module")
def expected() -> list[Reply]:
    with LocalServer("--slow-read-threshold", "-1") as server:
        return collect_replies(server.connect())


def test_a_slow_search_runs_in_a_child(expected: list[Reply]) -> None:
    with ServerProcess(NODE, "--slow-read-threshold", "0") as server, Client(server) as client:
        assert collect_replies(client) == expected
        assert int(info(client)["total_slow_reads"]) > 0


def test_sharding_changes_neither_scores_nor_pages(expected: list[Reply]) -> None:
    with Cluster(shards=2, replicas=0, sentinels=1) as cluster, Client(cluster.router) as client:
        assert collect_replies(client) == expected
