"""Compressed strings stay as small on every way into a node, and files are sized as plain."""

from __future__ import annotations

from typing import Final

import pytest

from sentrio.node.protocol.slots import key_slot
from sentrio.testing import ServerProcess, wait_until
from tests.conftest import StartServer
from tests.support.clients.wire import OK, Client
from tests.support.deployments.clusters import nodes_running, run_tool
from tests.support.deployments.servers import node_command
from tests.support.samples.strings import COMPRESSED, PLAIN, make_page

VALUES: Final = COMPRESSED | PLAIN | {f"page:{n}": make_page(300 + 50 * n, n) for n in range(200)}


def fill(node: ServerProcess) -> None:
    with Client(node) as client:
        for name, value in VALUES.items():
            assert client("SET", "{tag}" + name, value) == OK


def describe(node: ServerProcess) -> list[object]:
    """Return the value and the memory of each key."""
    with Client(node) as client:
        keys = ["{tag}" + name for name in VALUES]
        return [(client("GET", key), client("MEMORY", "USAGE", key)) for key in keys]


@pytest.mark.parametrize("load", ["disabled", "swapdb"])
def test_a_full_resync(start_node: StartServer, load: str) -> None:
    master = start_node("--repl-diskless-sync-delay", "0")
    fill(master)
    replica = start_node("--replicaof", "127.0.0.1", str(master.port), "--repl-diskless-load", load)
    replica.wait_until_synchronized()
    assert describe(replica) == describe(master)


def test_a_replica_that_needs_compression_says_so(start_node):
    master = start_node("--repl-diskless-sync-delay", "0")
    for number in range(40):
        master.call("SET", number, make_page(100_000, number))
    options = ["--string-compression", "no", "--maxmemory", "2mb"]
    replica = start_node("--replicaof", "127.0.0.1", str(master.port), *options)
    replica.wait_until_synchronized()
    assert replica.call("DBSIZE") == 40
    wait_until(lambda: "the data do not fit into `maxmemory`" in replica.log)


@pytest.mark.parametrize("preamble", ["yes", "no"])
def test_a_log_and_its_base(start_node: StartServer, preamble: str) -> None:
    options = ["--appendonly", "yes", "--aof-use-rdb-preamble", preamble]
    node = start_node(*options, "--enable-debug-command", "yes")
    fill(node)
    before = describe(node)
    node.call("DEBUG", "LOADAOF")
    assert describe(node) == before
    node.call("BGREWRITEAOF")
    wait_until(lambda: not int(node.info()["aof_rewrite_in_progress"]))
    node.call("DEBUG", "LOADAOF")
    assert describe(node) == before


def test_a_slot_move() -> None:
    slot = key_slot(b"tag")
    with nodes_running(node_command(), 3) as nodes:
        assert run_tool("create", *(node.endpoint for node in nodes), "--yes").code == 0
        target, _, source = sorted(nodes, key=lambda node: slot in node.view().own.slot_set)
        fill(source)
        before = describe(source)
        words = ["--to", target.id, "--yes", "--slots", f"{slot}-{slot}"]
        assert run_tool("reshard", source.endpoint, *words).code == 0
        assert describe(target) == before


def test_the_disk_space_that_is_needed_holds_a_snapshot(start_node: StartServer) -> None:
    node = start_node("--save", "3600 1", "--appendonly", "no")
    empty = int(node.info("health")["disk_needed_bytes"])
    fill(node)
    assert int(node.info("health")["disk_needed_bytes"]) - empty >= sum(map(len, VALUES.values()))
