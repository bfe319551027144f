"""A cluster of `sentrio up` whose password changes, and clients that must not notice."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from sentrio.testing import SENTRIO, free_port, free_port_range, scale_timeout, wait_until
from tests.support.clients.plain_clients import Execute, Worker
from tests.support.clients.wire import OK, Client

OLD: Final = "the-first-password"
NEW: Final = "the-second-password"
LIMIT_SECONDS: Final = 180.0


class RotatedCluster:
    """Runs the commands of `sentrio` for the cluster in a folder. ``output`` has all they print."""

    def __init__(self, folder: Path, shards: int, *options: str) -> None:
        self.folder = folder
        self.port = free_port_range(2 * shards + 2)
        self.router = free_port()
        self.output = ""
        self._options = [
            *("--shards", str(shards), "--console", "no", "--password", OLD),
            *("--port", str(self.port), "--router", str(self.router)),
            *options,
        ]

    def attempt(self, *words: str, new: str = "") -> subprocess.CompletedProcess[str]:
        """Run a command, with ``new`` as the value to add."""
        done = subprocess.run(
            [*SENTRIO, *words, "--dir", str(self.folder)],
            env={**os.environ, "SENTRIO_NEW_PASSWORD": new},
            cwd=self.folder.parent,
            capture_output=True,
            text=True,
            check=False,
            timeout=scale_timeout(LIMIT_SECONDS),
        )
        self.output += done.stdout + done.stderr
        return done

    def run(self, *words: str, new: str = "") -> str:
        """Run a command that must succeed, and return its output."""
        done = self.attempt(*words, new=new)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def start(self) -> None:
        """Start the cluster, always with the first password on the command line."""
        self.run("up", "--wait", *self._options)

    def describe(self) -> dict[str, Any]:
        """Wait until the cluster is ready, and return the document of `sentrio up`."""
        document: dict[str, Any] = json.loads(self.run("up", "--wait", "--json"))
        return document

    def list_ports(self) -> list[int]:
        """Return the ports of all nodes, all sentinels and the router."""
        document = self.describe()
        return [*(each["port"] for each in document["nodes"] + document["sentinels"]), self.router]

    @property
    def secret(self) -> str:
        """The cluster secret, as the folder has it."""
        return (self.folder / "secret.conf").read_text().split()[1]


@contextmanager
def run_cluster(folder: Path, shards: int, *options: str) -> Iterator[RotatedCluster]:
    """Run a cluster with the password OLD."""
    cluster = RotatedCluster(folder, shards, *options)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.attempt("down")


def accepts(port: int, password: str) -> bool:
    """Return whether a new client can log in."""
    with Client(port) as client:
        return client("AUTH", password) == OK


def start_worker(execute: Execute, number: int) -> Worker:
    """Return a client that has logged in, and checks every reply."""
    worker = Worker(execute, number).start()
    await_progress(worker)
    return worker


def await_progress(*workers: Worker) -> None:
    """Wait until each client has completed further rounds, or has failed."""
    goals = [(worker, worker.rounds + 2) for worker in workers]
    wait_until(
        lambda: all(worker.has_failed or worker.rounds > goal for worker, goal in goals),
        "further requests of all clients",
        LIMIT_SECONDS,
    )
