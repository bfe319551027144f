"""Clusters of `sentrio up`, their counterparts of Redis, and what their processes cost."""

from __future__ import annotations

import json
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

import psutil

from sentrio.cluster.operator.model.local.plan import NODE_TIMEOUT_MS
from sentrio.testing import SENTRIO, Cluster

UNIT: Final = "% of a core"
DURABLE: Final = ("--appendonly", "yes", "--appendfsync", "always")
"""Gives Redis and Valkey the persistence that Sentrio has by default."""


@contextmanager
def run_up(node: list[str], *options: str) -> Iterator[dict[str, Any]]:
    """Run `up` of the installation whose `sentrio node` is ``node``, and yield its document."""
    with tempfile.TemporaryDirectory(prefix="sentrio-bench-") as folder:
        where = ["--dir", f"{folder}/cluster"]
        command = [*node[:-1], "up", "--wait", "--json", "--port", "auto", *where, *options]
        try:
            done = subprocess.run(command, check=True, stdout=subprocess.PIPE, cwd=folder)
            yield json.loads(done.stdout)
        finally:
            down = [*SENTRIO, "down", *where]
            subprocess.run(down, check=False, stdout=subprocess.DEVNULL, cwd=folder)


@contextmanager
def run_plain(node: list[str], shards: int, *more: str) -> Iterator[Cluster]:
    """Run a plain cluster with the shape, the persistence and the timeout of `sentrio up`."""
    directives = (*DURABLE, "--repl-diskless-sync-delay", "0")
    timeout = ("--cluster-node-timeout", str(NODE_TIMEOUT_MS))
    with Cluster.of([node] * 2 * shards, *directives, *timeout, *more) as cluster:
        endpoints = [each.endpoint for each in cluster.nodes]
        command = [*SENTRIO, "cluster", "create", *endpoints, "--replicas", "1", "--yes"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
        yield cluster


def read_cluster(folder: str) -> dict[str, Any]:
    """Return what `sentrio up` now says of the cluster that runs in a folder."""
    command = [*SENTRIO, "up", "--json", "--dir", folder]
    document: dict[str, Any] = json.loads(subprocess.check_output(command))
    return document


def find_processes(document: dict[str, Any], kind: str) -> list[psutil.Process]:
    """Return the processes of a cluster's `nodes` or `sentinels`."""
    return [psutil.Process(each["process_id"]) for each in document[kind]]


def measure_share(groups: Sequence[Sequence[psutil.Process]], seconds: float) -> Sequence[float]:
    """Return how much of a core each group of processes uses, in percent, when it is at rest."""
    time.sleep(seconds / 3)  # a new cluster gossips more, and its sentinels are still meeting
    started, before = time.perf_counter(), [add_up(group) for group in groups]
    time.sleep(seconds)
    used = [add_up(group) - earlier for group, earlier in zip(groups, before, strict=True)]
    return [each / (time.perf_counter() - started) * 100 for each in used]


def add_up(processes: Sequence[psutil.Process]) -> float:
    """Return the seconds of processor time that the processes have used."""
    times = [process.cpu_times() for process in processes]
    return float(sum(each.user + each.system for each in times))
