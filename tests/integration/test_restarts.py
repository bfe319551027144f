"""Servers in every role start again with the files that they, or a real server, have written."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from pathlib import Path

import pytest

from sentrio.testing import ClusterNode, SentinelProcess, ServerProcess, wait_until
from tests.conftest import StartServer, require_newest, require_valkey
from tests.support.clients.wire import OK, Client, Reply, ask, call, render
from tests.support.deployments.clusters import TOOL_DIRECTIVES, run_tool
from tests.support.deployments.replicas import digest, wait_for_equality, wait_for_link
from tests.support.deployments.servers import node_command, sentinel_command


def settings(client: Client) -> dict[Reply, Reply]:
    reply = client("CONFIG", "GET", "*")
    assert isinstance(reply, list)
    return dict(zip(reply[::2], reply[1::2], strict=True))


def with_file(command: list[str], path: Path) -> list[str]:
    path.write_text("enable-debug-command yes\nappendonly yes\nrepl-diskless-sync-delay 0\n")
    return [*command, str(path)]


def rewrite_and_restart(server: ServerProcess) -> None:
    """Restart a server with nothing but its rewritten file, and compare its settings and data."""
    with Client(server) as client:
        assert client("DEBUG", "CONFIG-REWRITE-FORCE-ALL") == OK
        assert client("CONFIG", "REWRITE") == OK
        before = settings(client), digest(client)
    server.directives = ["--appendonly", "yes"]
    server.restart()
    with Client(server) as client:
        assert (settings(client), digest(client)) == before


def test_master_and_replica_restart_from_rewritten_files(tmp_path: Path) -> None:
    master, replica = (
        ServerProcess(with_file(node_command(), tmp_path / name), "--appendonly", "yes")
        for name in ("master.conf", "replica.conf")
    )
    with master, replica:
        with Client(master) as first, Client(replica) as second:
            second("REPLICAOF", *master.address)
            first("SET", "key", "value")
            wait_for_link(second)
            wait_for_equality(first, second)
        rewrite_and_restart(replica)
        rewrite_and_restart(master)


@pytest.mark.long
def test_cluster_nodes_restart_from_rewritten_files(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        master, replica = nodes = [
            ClusterNode(
                with_file(node_command(), tmp_path / name), *TOOL_DIRECTIVES, "--appendonly", "yes"
            )
            for name in ("master.conf", "replica.conf")
        ]
        for node in nodes:
            stack.enter_context(node)
        call(master, "CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        assert (
            run_tool("add-node", replica.endpoint, master.endpoint, "--replica", "--yes").code == 0
        )
        wait_until(lambda: ask(master, "SET", "key", "value") == OK, "a write")
        with Client(master) as first, Client(replica) as second:
            wait_for_equality(first, second)
        rewrite_and_restart(replica)
        rewrite_and_restart(master)


def test_a_log_with_commands_that_clients_cannot_use(start_node: StartServer) -> None:
    """The log has effects, such as SREM for SPOP, under their own names."""
    node = start_node(
        *("--appendonly", "yes"),
        *("--rename-command", "SREM", ""),
        *("--rename-command", "SADD", "ADD"),
    )
    with Client(node) as client:
        client("ADD", "set", "a", "b")
        client("SPOP", "set")
    node.restart()
    with Client(node) as client:
        assert client("SCARD", "set") == 1


@pytest.mark.parametrize("find", [require_newest, require_valkey])
def test_the_config_file_of_a_real_server(find: Callable[[], list[str]], tmp_path: Path) -> None:
    """The file has a line for each directive, also for those that CONFIG GET hides."""
    path = tmp_path / "real.conf"
    with ServerProcess(with_file(find(), path)) as real, Client(real) as client:
        assert client("DEBUG", "CONFIG-REWRITE-FORCE-ALL") == OK
        names = settings(client).keys()
    path.write_text(path.read_text().replace(str(real.folder), str(tmp_path)))
    with ServerProcess([*node_command(), str(path)]) as ours, Client(ours) as client:
        assert names - settings(client).keys() == set()


@pytest.mark.parametrize("find", [require_newest, require_valkey])
def test_the_config_file_of_a_real_sentinel(find: Callable[[], list[str]]) -> None:
    statements = ["monitor shop 127.0.0.1 1 2", "master-reboot-down-after-period shop 5000"]
    if find is require_valkey:
        statements[1] = statements[1].replace("master", "primary")
    with SentinelProcess(find(), statements, "--sentinel") as real, Client(real) as client:
        assert client("SENTINEL", "FLUSHCONFIG") == OK
        content = real.file.read_text()
    ours = SentinelProcess(sentinel_command(), [])
    ours.file.write_text(content.replace(str(real.folder), str(ours.folder)))
    with ours, Client(ours) as client:
        assert client("SENTINEL", "GET-PRIMARY-ADDR-BY-NAME", "shop") == [b"127.0.0.1", b"1"]
        assert client("SENTINEL", "IS-PRIMARY-DOWN-BY-ADDR", "10.0.0.1", 1, 0, "*") == [0, b"*", 0]
        for words in (["PRIMARY", "shop"], ["PRIMARIES"]):
            assert "shop" in render(client("SENTINEL", *words))
        assert client("SENTINEL", "SET", "shop", "primary-reboot-down-after-period", 7) == OK
        assert ours.file.read_text().count("reboot-down-after-period") == 1
        assert "reboot-down-after-period shop 7\n" in ours.file.read_text()
