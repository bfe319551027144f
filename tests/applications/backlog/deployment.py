"""`sentrio up` with a second router, and the faults that it has to survive."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from sentrio.testing import ServerProcess, free_port, scale_timeout, wait_until
from sentrio.testing.ports import HOST, free_port_range
from tests.support.deployments.servers import node_command

SHARDS: Final = 3
TIMEOUT_SECONDS: Final = 600.0


class Deployment:
    """A running cluster. ``urls`` are those of its routers."""

    def __init__(self, folder: Path) -> None:
        self.urls: list[str] = []
        self._folder = folder

    def run(self, *words: object) -> str:
        """Run a command of `sentrio` on this cluster, assert its success, and return its output."""
        done = subprocess.run(
            [*node_command()[:-1], *map(str, words), "--dir", os.fspath(self._folder)],
            capture_output=True,
            text=True,
            timeout=scale_timeout(2 * TIMEOUT_SECONDS),
            check=False,
        )
        assert done.returncode == 0, f"{words}: {done.stdout[-2000:]}{done.stderr[-2000:]}"
        return done.stdout

    def list_masters(self) -> list[dict[str, Any]]:
        """Return the running masters as `sentrio up --json` describes them."""
        nodes = json.loads(self.run("up", "--json"))["nodes"]
        return [node for node in nodes if node.get("role") == "master" and not node["ended"]]

    def kill(self, master: dict[str, Any]) -> None:
        """Kill a master with SIGKILL, and bring it back as a replica of its successor."""
        others = {node["port"] for node in self.list_masters()}
        os.kill(master["process_id"], signal.SIGKILL)
        wait_until(
            lambda: {node["port"] for node in self.list_masters()} - others,
            f"the successor of {master['port']}",
        )
        self.run("up", "--start", master["port"])
        self.wait_until_healthy()

    def add_shard(self) -> dict[str, Any]:
        """Add a shard, move its share of the slots there, and return its master."""
        others = {node["port"] for node in self.list_masters()}
        self.run("up", "--wait", "--shards", len(others) + 1)
        self.wait_until_healthy()
        (master,) = (node for node in self.list_masters() if node["port"] not in others)
        assert master["slots_count"]
        return master

    def wait_until_healthy(self) -> None:
        """Wait until all servers are up, and all replicas in sync."""
        self.run("status", "--wait", scale_timeout(TIMEOUT_SECONDS))


@contextmanager
def start_deployment(folder: Path) -> Iterator[Deployment]:
    """Run the program that has the node under test, with its data in this folder."""
    deployment = Deployment(folder)
    first, router = free_port_range(2 * (SHARDS + 1)), free_port()
    seeds = ",".join(f"{HOST}:{first + index}" for index in range(SHARDS))
    # These are the defaults on a fast machine. On a slow one, a long script would outlast them.
    node_limits = ["--down-after", round(scale_timeout(2_000))]
    node_limits += ["--busy-reply-threshold", round(scale_timeout(5_000))]
    timeout = ["--router-timeout", str(round(scale_timeout(30_000)))]
    ports = ["--port", first, "--router", router]
    command = [*node_command()[:-1], "router"]
    try:
        deployment.run("up", "--wait", "--shards", SHARDS, *ports, *node_limits, *timeout)
        with ServerProcess(command, "--cluster", seeds, *timeout, name="router") as second:
            deployment.urls += [f"redis://{HOST}:{port}" for port in (router, second.port)]
            deployment.wait_until_healthy()
            yield deployment
    finally:
        deployment.run("down")
