"""Search on real clusters: every node and the router answer for all shards, whatever happens."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest
import redis

from sentrio.node.client.errors import ErrorReply
from sentrio.node.protocol.peer_version import GREETING
from sentrio.testing import (
    Cluster,
    RouterProcess,
    Server,
    ServerProcess,
    scale_timeout,
    wait_until,
)
from tests.support.clients.background import Background
from tests.support.clients.wire import OK, Client
from tests.support.deployments.clusters import (
    OURS,
    count_blocked,
    make_cluster,
    make_managed_cluster,
)
from tests.support.deployments.servers import node_command
from tests.support.operator.backups import back_up, expect, restore
from tests.support.samples import spanning

KEYS: Final = [f"book:{number}" for number in range(40)]
SCHEMA: Final = ("SCHEMA", "$.n", "AS", "n", "NUMERIC")
CREATE: Final = ("FT.CREATE", "books", "ON", "JSON", "PREFIX", 1, "book:", *SCHEMA)
QUERY: Final = ("books", "*", "TIMEOUT", 0)
SEARCH: Final = ("FT.SEARCH", *QUERY, "NOCONTENT", "SORTBY", "n", "LIMIT", 0, 100)
ALL: Final = [len(KEYS), *KEYS]


def fill(router: ServerProcess) -> None:
    """Create the index and its documents."""
    # The first index imports numpy. After redis-py's default timeout, it would be created twice.
    with router.client(socket_timeout=scale_timeout(60)) as client:
        pipeline = client.pipeline(transaction=False)
        pipeline.flushall()
        pipeline.execute_command(*CREATE)
        for number, key in enumerate(KEYS):
            pipeline.execute_command("JSON.SET", key, "$", f'{{"n":{number}}}')
        pipeline.execute()


def wait_for_indexes(cluster: Cluster, *names: str) -> None:
    """Wait until replicas and masters without slots have caught up, too."""
    wait_until(lambda: all(n.call("FT._LIST") == [*names] for n in cluster.nodes), "the indexes")


class Searcher(Background):
    """Queries all the time, and must always get the complete result."""

    def __init__(self, server: ServerProcess) -> None:
        super().__init__()
        self._server = server

    def run(self) -> None:
        while not self.stopping.wait(0.01):
            assert self._server.call(*SEARCH) == ALL


@pytest.fixture(scope="module")
def secured() -> Iterator[Cluster]:
    with Cluster(shards=2, sentinels=1, password="secret", tls=True) as cluster:
        yield cluster


@pytest.fixture
def cluster(secured: Cluster) -> Cluster:
    fill(secured.router)
    return secured


@pytest.mark.long
def test_scores_are_normalized_by_the_best_of_all_shards(cluster: Cluster) -> None:
    call = cluster.router.call
    call("FT.CREATE", "notes", "PREFIX", 1, "note:", "SCORE_FIELD", "rank", "SCHEMA", "t", "TEXT")
    for number in range(1, 9):
        call("HSET", f"note:{number}", "t", "word", "rank", str(number / 16))
    options = ("SCORER", "BM25STD.NORM", "WITHSCORES", "NOCONTENT", "TIMEOUT", 0)
    scores = call("FT.SEARCH", "notes", "word", *options)[2::2]
    assert list(map(float, scores)) == pytest.approx([number / 8 for number in range(8, 0, -1)])


def test_every_node_and_the_router_cover_all_shards(cluster: Cluster) -> None:
    wait_for_indexes(cluster, "books")
    count = ("FT.AGGREGATE", *QUERY, "GROUPBY", 0, "REDUCE", "COUNT", 0, "AS", "count")
    for server in (*cluster.nodes, cluster.router):
        assert server.call(*SEARCH) == ALL
        assert server.call(*count) == [1, ["count", str(len(KEYS))]]
    with pytest.raises(ErrorReply, match="Index already exists"):
        cluster.masters[1].call(*CREATE)
    script = ("EVAL", "return redis.call(unpack(ARGV))", 0, *SEARCH)
    assert cluster.router.call(*script) == ALL
    with pytest.raises(ErrorReply, match="needs all shards"):
        cluster.masters[1].call(*script)
    ties = ("FT.SEARCH", *QUERY, "NOCONTENT", "LIMIT")
    pages = [cluster.router.call(*ties, offset, 7)[1:] for offset in range(0, len(KEYS), 7)]
    assert [key for page in pages for key in page] == cluster.router.call(*ties, 0, 99)[1:]
    cluster.router.call("FT.DROPINDEX", "books", "DD")
    assert cluster.router.call("DBSIZE") == 0
    wait_for_indexes(cluster)


def test_a_user_gains_no_rights_on_other_shards(cluster: Cluster) -> None:
    for name, rules in (("reader", "~book:* -cluster"), ("limited", "~own:*")):
        cluster.router.call("ACL", "SETUSER", name, "on", ">pass", "+@all", *rules.split())
    node = cluster.masters[0]
    with node.client(username="reader", password="pass") as client:
        assert client.ft("books").search("*").total == len(KEYS)
    with node.client(username="limited", password="pass") as client:
        for request in (SEARCH, ["CLUSTER", "MODULE_RO", "METADATA"]):
            with pytest.raises(redis.exceptions.NoPermissionError):
                client.execute_command(*request)
    node.connection.call(*GREETING)
    for operation in ("CALL", "ADOPT"):
        with pytest.raises(ErrorReply, match="malformed"):
            node.connection.call("CLUSTER", "MODULE", operation, "junk")


def test_the_routers_client_notices_no_killed_master_and_no_move(cluster: Cluster) -> None:
    with Searcher(cluster.router):
        with cluster.master_of(KEYS[0]).killed():
            assert cluster.router.call(*SEARCH) == ALL
        cluster.reshard(range(2000), to=cluster.masters[1])


@pytest.mark.long
def test_indexes_survive_a_restart_of_all_nodes(cluster: Cluster) -> None:
    with cluster.killed():
        pass
    assert cluster.router.call(*SEARCH) == ALL
    cluster.router.call("FLUSHALL")
    with cluster.killed():
        pass
    wait_for_indexes(cluster)


def test_a_backup_has_documents_and_indexes(cluster: Cluster, tmp_path: Path) -> None:
    expect(back_up(cluster.nodes[0], tmp_path / "backup"))
    expect(restore(cluster.nodes[0], tmp_path / "backup", "--flush", "--yes"))
    assert cluster.router.call(*SEARCH) == ALL
    with Server() as single:
        expect(restore(single.nodes[0], tmp_path / "backup", "--no-users"))
        assert single.nodes[0].call(*SEARCH) == ALL


@pytest.mark.long
def test_a_new_shard_gets_the_index_and_a_reset_node_forgets_it() -> None:
    with make_managed_cluster(1) as cluster, RouterProcess(cluster.form(1).nodes) as router:
        fill(router)
        router.call("FT.SYNUPDATE", "books", "group", "novel")
        router.call("FT.DICTADD", "slang", "hodl")
        new = cluster.add(node_command())
        with Searcher(router):
            cluster.meet(new)
            cluster.wait_for_members(2)
            cluster.wait_for_agreement()
            cluster.reshard(range(5000), to=new)
        assert new.call("DBSIZE") > 0
        assert new.call(*SEARCH) == ALL
        assert new.call("FT.SYNDUMP", "books") == ["novel", ["group"]]
        assert new.call("FT.DICTDUMP", "slang") == ["hodl"]
        cluster[0].kill()
        for key in new.call("KEYS", "*"):
            new.call("DEL", key)
        new.call("CLUSTER", "RESET")
        assert new.call("FT._LIST") == []


@pytest.mark.long
def test_a_waiting_command_holds_up_no_other_client_of_the_router() -> None:
    load = ("--loadmodule", spanning.__file__)
    with (
        make_managed_cluster(1, *load) as cluster,
        RouterProcess(cluster.form(1).nodes, *load) as router,
        Client(router) as client,
    ):
        client.send("SPAN.AWAIT", "go")
        client.send("DEL", "go")
        wait_until(lambda: count_blocked(cluster[0]) == 1, "a suspended command")
        router.call("SET", "go", 1)
        assert [client.read(), client.read()] == [OK, 1]


@pytest.mark.long
def test_a_plain_cluster_refuses_only_the_commands_that_need_all_shards() -> None:
    with make_cluster([OURS]) as cluster:
        (node,) = cluster.form(1).nodes
        assert node.call("TS.ADD", "a", 1, 2, "LABELS", "room", "hall") == 1
        assert node.call("TS.GET", "a", "LATEST") == [1, "2"]
        for request in (CREATE, ("TS.MGET", "FILTER", "room=hall")):
            with pytest.raises(ErrorReply, match="Start a managed cluster"):
                node.call(*request)
        assert node.call("FT._LIST") == []


@pytest.mark.long
def test_the_router_opens_no_cursor_on_a_demoted_master() -> None:
    with Cluster(shards=2, sentinels=1) as cluster:
        fill(cluster.router)
        old = cluster.masters[0]
        (new,) = (node for node in cluster.nodes if node.call("ROLE")[2] == old.port)
        wait_for_indexes(cluster, "books")
        wait_until(lambda: new.call("ROLE")[3] == "connected", "the replica's link")
        new.call("CLUSTER", "FAILOVER")
        wait_until(lambda: old.call("ROLE")[0] != "master", "the failover")
        _, cursor = cluster.router.call("FT.AGGREGATE", *QUERY, "WITHCURSOR", "COUNT", 1)
        assert new.call("FT.CURSOR", "DEL", "books", cursor) == "OK"
