"""Function libraries are data: they are saved, logged, replicated and copied to new nodes."""

from __future__ import annotations

import subprocess
from functools import partial
from pathlib import Path

import pytest

from sentrio.testing import ClusterNode, ServerProcess, wait_until
from tests.conftest import StartServer, require_program
from tests.support.clients.wire import OK, Client, Error, call, info
from tests.support.deployments.clusters import nodes_running, run_tool, wait_until_up
from tests.support.deployments.replicas import wait_for_link
from tests.support.deployments.servers import node_command

LIBRARY = """#!lua name=counting
redis.register_function('count', function(keys, arguments)
    return redis.call('INCRBY', keys[1], arguments[1])
end)
"""


def load(client: Client) -> None:
    assert client("FUNCTION", "LOAD", LIBRARY) == b"counting"
    assert client("FCALL", "count", 1, "n", 5) == 5


@pytest.mark.quick
@pytest.mark.parametrize(
    "directives",
    [
        ["--save", "900 1", "--appendonly", "no"],
        ["--appendonly", "yes"],
        ["--appendonly", "yes", "--aof-use-rdb-preamble", "no"],
    ],
    ids=["snapshot", "log", "log of commands"],
)
@pytest.mark.parametrize("rewritten", [False, True], ids=["", "rewritten"])
def test_functions_survive_a_restart(
    start_node: StartServer, directives: list[str], rewritten: bool
) -> None:
    server = start_node(*directives)
    with Client(server) as client:
        load(client)
        if rewritten and "--appendonly" in directives:
            client("BGREWRITEAOF")
            wait_until(lambda: "Background AOF rewrite finished successfully" in server.log)
        client.send("SHUTDOWN")
        assert client.read_rest() == b""
    assert server.wait_for_exit() == 0
    server.start()
    with Client(server) as client:
        assert client("FCALL", "count", 1, "n", 1) == 6
        assert client("FUNCTION", "DELETE", "counting") == OK
        assert isinstance(client("FCALL", "count", 1, "n", 1), Error)


def count_functions(client: Client) -> int:
    return int(info(client, "memory")["number_of_functions"])


def has_functions(client: Client, count: int) -> bool:
    return count_functions(client) == count


@pytest.mark.long
def test_replicas_have_the_functions(start_node: StartServer, start_oracle: StartServer) -> None:
    """A replica of our node gets them by a full synchronization and later, as does a real one."""
    master = start_node()
    host, port = master.address
    with Client(master) as client:
        load(client)
        for start in (start_node, start_oracle):
            replica = start("--replicaof", f"{host} {port}")
            with Client(replica) as reader:
                wait_for_link(reader)
                assert count_functions(reader) == 1
                assert client("FUNCTION", "LOAD", LIBRARY.replace("count", "more")) == b"moreing"
                wait_until(partial(has_functions, reader, 2))
                assert client("FUNCTION", "DELETE", "moreing") == OK
                wait_until(partial(has_functions, reader, 1))


def test_redis_cli_saves_the_functions(node: ServerProcess, tmp_path: Path) -> None:
    """A real server loads what `redis-cli --functions-rdb` writes."""
    with Client(node) as client:
        load(client)
        path = tmp_path / "functions.rdb"
        command = [require_program("redis-cli"), "-p", str(node.port), "--functions-rdb", str(path)]
        subprocess.run(command, check=True, capture_output=True)
        assert LIBRARY.encode()[:20] in path.read_bytes()
        assert client("FUNCTION", "FLUSH") == OK


@pytest.mark.long
def test_new_nodes_of_a_cluster_get_the_functions() -> None:
    with nodes_running(node_command(), 4) as nodes:
        first, second, third, fourth = nodes
        run_tool("create", "--yes", *[node.endpoint for node in (first, second, third)])
        wait_until_up(nodes[:3])
        for node in (first, second, third):
            assert call(node, "FUNCTION", "LOAD", LIBRARY) == b"counting"
        assert run_tool("add-node", fourth.endpoint, first.endpoint, "--yes").code == 0
        assert describe(fourth) == describe(first)


def describe(node: ClusterNode) -> object:
    return call(node, "FUNCTION", "LIST", "WITHCODE")


def test_refused_libraries_leave_nothing_behind(node: ServerProcess) -> None:
    with Client(node) as client:
        for number in range(200):
            text = f"{number} ".ljust(100_000, "x")
            function = f"redis.register_function('f', function() return '{text}' end)\n"
            reply = client("FUNCTION", "LOAD", f"#!lua name=lib\n{function}{function}")
            assert isinstance(reply, Error)
            assert reply.text.endswith(b"Function already exists in the library")
        assert int(info(client, "memory")["used_memory_vm_functions"]) < 5_000_000
