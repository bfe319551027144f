"""Saved search indexes in the files and the replication of real servers."""

from __future__ import annotations

import shutil

import pytest

from sentrio.testing import ServerProcess, scale_timeout, wait_until
from tests.conftest import StartServer, require_newest
from tests.support.clients.wire import OK, Client

RESTORED = "Restored the index b'i'"
DIRECTIVES = ("--search-build-timeout", "0", "--search-timeout", "0")


def fill(node: ServerProcess) -> None:
    """Create an index with the documents 0 to 2."""
    with Client(node, timeout=scale_timeout(60)) as client:
        assert client("FT.CREATE", "i", "SCHEMA", "t", "TEXT") == OK
        for key in range(3):
            client("HSET", key, "t", "red shoes")
    assert search(node) == ["0", "1", "2"]


def search(node: ServerProcess) -> list[str]:
    """Return the keys with the phrase."""
    return sorted(node.call("FT.SEARCH", "i", '"red shoes"', "NOCONTENT")[1:])


def test_the_rest_of_the_log_corrects_the_index_of_its_base(start_node: StartServer) -> None:
    node = start_node(*DIRECTIVES, "--appendonly", "yes")
    fill(node)
    node.call("BGREWRITEAOF")
    wait_until(lambda: node.info()["aof_rewrite_in_progress"] == "0", "the rewrite")
    node.call("DEL", 0)
    node.call("HSET", 1, "t", "shoes red")
    node.call("HSET", 3, "t", "red shoes", "n", 5)
    node.call("FT.ALTER", "i", "SCHEMA", "ADD", "n", "NUMERIC")
    node.restart(scale_timeout(60))
    assert search(node) == ["2", "3"]
    assert node.call("FT.SEARCH", "i", "@n:[5 5]", "NOCONTENT") == [1, "3"]
    assert RESTORED in node.log


@pytest.mark.parametrize("how", ["disabled", "swapdb"])
def test_a_replica_gets_the_index(start_node: StartServer, how: str) -> None:
    master = start_node(*DIRECTIVES, "--repl-diskless-sync-delay", "0")
    replica = start_node(*DIRECTIVES, "--repl-diskless-load", how)
    fill(master)
    replica.call("REPLICAOF", master.host, master.port)
    replica.wait_until_synchronized(scale_timeout(60))
    assert search(replica) == ["0", "1", "2"]
    assert RESTORED in replica.log


def test_redis_loads_a_snapshot_with_an_index(node: ServerProcess) -> None:
    redis = ServerProcess(require_newest(), name="redis")
    fill(node)
    node.call("SAVE")
    assert b"sentrio-cache:search:" in (node.folder / "dump.rdb").read_bytes()
    shutil.copy(node.folder / "dump.rdb", redis.folder)
    with redis:
        assert redis.call("HGET", 2, "t") == "red shoes"
