"""What clients notice of a change of the password and of the cluster secret."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from bench.benchmark import benchmark, count_option, report_progress
from bench.programs import Servers
from bench.results import Measurement, Table, max_value
from tests.applications.packages import install_packages
from tests.support.checkout.installation import ROOT
from tests.support.clients.plain_clients import use_ioredis, use_redis_py
from tests.support.clients.wire import Client
from tests.support.operator.rotations import NEW, OLD, await_progress, run_cluster, start_worker


@benchmark(
    count_option("--shards", 3, 1, "Shards of the cluster."),
    count_option("--clients", 4, 1, "Clients of each library."),
    needs=["node", "npm"],
)
def run(servers: Servers, shards: int, clients: int) -> Iterator[Table]:
    """Clients that fail while `sentrio cluster password` changes the password and the secret.

    Clients of redis-py and ioredis log in at the router of `sentrio up` with the old password, and
    increment and read counters. After each of the four commands, all of the router's connections
    to the nodes are closed. A client fails at its first error, or lost or doubled increment.
    """
    packages = install_packages(ROOT / ".pytest_cache" / "d" / "applications")
    with (
        tempfile.TemporaryDirectory() as name,
        run_cluster(Path(name, "up"), shards) as cluster,
    ):
        numbers = range(clients)
        groups = {
            "redis-py": [start_worker(use_redis_py(cluster.router, OLD), n) for n in numbers],
            "ioredis": [
                start_worker(use_ioredis(cluster.router, packages, OLD), clients + n)
                for n in numbers
            ],
        }
        workers = [worker for group in groups.values() for worker in group]
        times = []
        for step in ("add", "retire", "add --secret", "retire --secret"):
            report_progress(step)
            began = time.perf_counter()
            new = NEW if step == "add" else ""
            cluster.run("cluster", "password", *step.split(), "--yes", new=new)
            times.append(Measurement(f"password {step}", "s", time.perf_counter() - began))
            for node in cluster.describe()["nodes"]:
                with Client(node["port"]) as client:
                    client("AUTH", cluster.secret)
                    client("CLIENT", "KILL", "TYPE", "normal")
            await_progress(*workers)
        for worker in workers:
            with suppress(Exception):
                worker.stop()
    rows = [
        Measurement(
            f"{library}: clients with an error, or a lost or doubled write",
            "",
            sum(worker.has_failed or worker.uncertain > 0 for worker in group),
            target=max_value(0),
        )
        for library, group in groups.items()
    ]
    yield Table("Changing the password", [*rows, *times])
