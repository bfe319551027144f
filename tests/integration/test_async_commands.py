"""Async commands of modules on one server: what happens between their steps."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from sentrio.testing import ServerProcess, free_port, wait_until
from tests.support.clients.wire import OK, Client, Error, encode
from tests.support.deployments.clusters import count_blocked
from tests.support.deployments.servers import node_command
from tests.support.samples import spanning

SLOW = 10**9


@pytest.fixture(scope="module")
def process() -> Iterator[ServerProcess]:
    options = ("--appendonly", "yes", "--enable-debug-command", "yes")
    with ServerProcess(node_command(), "--loadmodule", spanning.__file__, *options) as process:
        yield process


@pytest.fixture
def node(process: ServerProcess) -> ServerProcess:
    process.call("FLUSHALL")
    process.call("CONFIG", "RESETSTAT")
    return process


def wait_for_blocked(node: ServerProcess, count: int) -> None:
    wait_until(lambda: count_blocked(node) == count, f"{count} blocked clients")


def test_async_command_blocks_only_its_client_and_counts_once(node: ServerProcess) -> None:
    with Client(node) as client:
        client.send_raw(encode(["SPAN.AWAIT", "go"]) + encode(["GET", "go"]))
        wait_for_blocked(node, 1)
        node.call("SET", "go", 1)
        assert [client.read(), client.read()] == [OK, b"1"]
    assert "cmdstat_span.await:calls=1," in node.call("INFO", "commandstats")


def test_killing_the_client_cancels_a_read_but_not_a_write(node: ServerProcess) -> None:
    with Client(node) as reader, Client(node) as writer:
        ids = reader("CLIENT", "ID"), writer("CLIENT", "ID")
        reader.send("SPAN.AWAIT", "never")
        writer.send("SPAN.COUNT", "count", "stop")
        wait_for_blocked(node, 2)
        for each in ids:
            node.call("CLIENT", "KILL", "ID", str(each))
    reads = node.info("commandstats")["cmdstat_exists"]
    node.call("SET", "stop", 1)
    wait_until(lambda: node.call("GET", "stop") is None, "the end of the write")
    assert node.info("commandstats")["cmdstat_exists"] == reads
    digest = node.call("DEBUG", "DIGEST")
    node.call("DEBUG", "LOADAOF")
    assert node.call("DEBUG", "DIGEST") == digest


def test_async_write_halts_during_scripts_pauses_and_demotion(node: ServerProcess) -> None:
    script = """
        local function now() local t = redis.call('TIME') return t[1] + t[2] / 1e6 end
        local count, start = redis.call('GET', 'count'), now()
        while now() - start < 0.15 do end
        return redis.call('GET', 'count') - count
    """
    with Client(node) as writer:
        writer.send("SPAN.COUNT", "count", "stop")
        wait_for_blocked(node, 1)
        assert node.call("EVAL", script, 0) == 0
        node.call("CLIENT", "PAUSE", 60_000, "WRITE")
        (count,) = {node.call("GET", "count") for _ in range(10)}
        node.call("CLIENT", "UNPAUSE")
        wait_until(lambda: node.call("GET", "count") != count, "further steps")
        node.call("REPLICAOF", "127.0.0.1", free_port())
        assert len({node.call("GET", "count") for _ in range(10)}) == 1
        node.call("REPLICAOF", "NO", "ONE")
    wait_for_blocked(node, 0)
    # If the write had no turn while the node was a replica, it would go on into the next test.
    node.kill()
    node.start()


def test_slow_shard_functions_queue_for_a_child_process(node: ServerProcess) -> None:
    node.call("CONFIG", "SET", "slow-read-max-children", 1)
    node.call("MSET", "a", 1, "b", 1)
    with ExitStack() as stack:
        clients = [stack.enter_context(Client(node)) for _ in range(3)]
        for client in clients:
            client.send("SPAN.KEYS", SLOW)
        assert [client.read() for client in clients] == [[b"a", b"b"]] * 3
        assert node.call("EVAL", "return redis.call('SPAN.KEYS', ARGV[1])", 0, SLOW) == ["a", "b"]
        node.call("RPUSH", "list", 1)
        error = clients[0]("SPAN.KEYS", SLOW)
    assert isinstance(error, Error)
    assert error.text.startswith(b"WRONGTYPE")
    assert int(node.info("stats")["total_slow_reads"]) == 4


def test_a_slow_function_of_the_coordinator_runs_in_a_child(node: ServerProcess) -> None:
    for cost, children in ((0, 0), (SLOW, 1)):
        assert node.call("SPAN.UPPER", "a", cost) == "A"
        assert int(node.info("stats")["total_slow_reads"]) == children


def test_module_metadata_persists_until_a_flush(node: ServerProcess) -> None:
    node.call("SAVE")
    node.call("SPAN.DEFINE", "a", 1)
    assert int(node.info("persistence")["rdb_changes_since_last_save"]) == 1
    for names in (["a"], []):
        for way in ("RELOAD", "LOADAOF"):
            node.call("DEBUG", way)
            assert node.call("SPAN.NAMES") == names
        node.call("FLUSHDB")
    with Client(node) as client:
        assert "malformed" in repr(client("MODULE", "RESTORE", "junk"))
