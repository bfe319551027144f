"""What a server that is told nothing about persistence keeps on disk."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

import pytest

from sentrio.testing import ServerProcess
from tests.support.deployments.servers import node_command

# Without any such directive, the test's server would be given `save ""`.
SAVING = ("--save", "3600 1")


def test_a_killed_node_has_its_writes() -> None:
    with ServerProcess(node_command(), *SAVING) as node:
        assert node.call("CONFIG", "GET", "appendfsync") == ["appendfsync", "always"]
        node.call("SET", "cart", "full")
        node.kill()
        assert node.start().call("GET", "cart") == "full"


def test_a_node_without_save_points_writes_no_files() -> None:
    server = ServerProcess(node_command())
    server.configure('save ""')
    with server as node:
        for _ in range(2):
            node.call("SET", "cart", "full")
            node.call("CONFIG", "REWRITE")
            node.restart()
        assert {path.name for path in node.folder.iterdir()} == {"log", "server.conf"}


@pytest.mark.parametrize("name", ["redis-server", "valkey-server"])
def test_under_the_name_of_redis_its_defaults_apply(tmp_path: Path, name: str) -> None:
    link = tmp_path / name
    link.symlink_to(shutil.which("sentrio", path=str(Path(sys.executable).parent)) or "")
    with ServerProcess([str(link)], *SAVING) as node:
        assert node.call("CONFIG", "GET", "appendonly") == ["appendonly", "no"]
        assert node.call("CONFIG", "GET", "appendfsync") == ["appendfsync", "everysec"]
        assert not (node.folder / "appendonlydir").exists()
