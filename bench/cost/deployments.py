"""The sides of the comparison: their processes, their data, and their processor time."""

from __future__ import annotations

import json
import shlex
import subprocess
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import click
import psutil

from bench.benchmark import SizeOption, list_option
from bench.cost.operation import Data
from bench.cpu.driver import read_processor_seconds
from bench.launched import DURABLE
from bench.programs import Servers
from sentrio.testing import ServerProcess, free_port
from sentrio.testing.ports import HOST, free_port_range
from tests.support.clients.wire import Client, info

ROLES: Final = ("router", "masters", "replicas", "rest")
"""The rest are the sentinels, the supervisor and the console."""
TIMEOUT_SECONDS: Final = 300.0
NODES_PER_SHARD: Final = 2
SHORT_WARM_UP_SECONDS: Final = 0.5
SHARDS_OPTION: Final = list_option(
    "--shards", [3, 1], "The number of shards.", type=click.IntRange(1, 50), metavar="N"
)
UP_OPTION: Final = list_option(
    "--up",
    [],
    "Further options for `sentrio up`, such as --up='--replicas 2'.",
    type=str,
    metavar="WORDS",
)
BASELINE_OPTION: Final = SizeOption(
    "--baseline",
    "",
    "",
    "Compare with this `sentrio` of another build instead of Redis.",
    metavar="PATH",
)


class Deployment:
    """Servers that clients reach at one port.

    ``roots`` are the processes from which all others descend. ``nodes`` has the port of each node,
    by its process ID.
    """

    def __init__(
        self, name: str, port: int, roots: Sequence[int], nodes: Mapping[int, int], router: int = 0
    ) -> None:
        self.name = name
        self.address = (HOST, port)
        self._roots = roots
        self._nodes = nodes
        self._router = router
        self._stored: set[Data] = set()

    def count_router_connections(self) -> int:
        """Return how many connections the router's processes have to nodes."""
        router = psutil.Process(self._router)
        links = [
            link for each in (router, *router.children(True)) for link in each.net_connections()
        ]
        return sum(
            link.raddr.port in self._nodes.values()
            for link in links
            if link.status == psutil.CONN_ESTABLISHED
        )

    def store(self, data: Iterable[Data], at_once: int = 50) -> None:
        """Store the data that have not been stored yet, in pipelines. Raises RuntimeError."""
        with Client(self.address, timeout=TIMEOUT_SECONDS) as client:
            for each in data:
                if each not in self._stored:
                    client.send_all(each.generate(), at_once)
                    self._stored.add(each)

    def limit_warm_up(self, seconds: float) -> float:
        """Return how long to warm up. Only several shards need long, to move hot slots together."""
        return (
            seconds if len(self._nodes) > NODES_PER_SHARD else min(seconds, SHORT_WARM_UP_SECONDS)
        )

    def find_roles(self) -> dict[int, str]:
        """Return the current roles of the router and the nodes, by process ID."""
        workers = psutil.Process(self._router).children(recursive=True) if self._router else []
        roles = dict.fromkeys([self._router, *(each.pid for each in workers)], "router")
        masters = {pid for pid, _ in self.identify_masters()}
        return roles | {pid: "masters" if pid in masters else "replicas" for pid in self._nodes}

    def identify_masters(self) -> set[tuple[int, str]]:
        """Return each master's process ID, and its replication ID, which a promotion changes."""
        masters = set()
        for pid, port in self._nodes.items():
            with Client(port) as client:
                fields = info(client, "replication")
            if fields["role"] == "master":
                masters.add((pid, fields["master_replid"]))
        return masters

    def read_times(self, roles: Mapping[int, str]) -> Counter[str]:
        """Return the microseconds of processor time that each role has used so far.

        A forked child, such as one that rewrites the append-only file, counts for its parent.
        """
        times: Counter[str] = Counter()
        for process in self._list_processes():
            with suppress(psutil.NoSuchProcess, OSError):  # a child that has just ended
                role = roles.get(process.pid) or roles.get(process.ppid(), "rest")
                ended = process.cpu_times()
                seconds = ended.children_user + ended.children_system
                times[role] += round((seconds + read_processor_seconds(process.pid)) * 1e6)
        return times

    def read_wake_ups(self) -> Counter[int]:
        """Return how often each thread has been put on a core so far, by its ID."""
        counts: Counter[int] = Counter()
        for process in self._list_processes():
            with suppress(OSError):  # a child that has just ended
                for task in Path(f"/proc/{process.pid}/task").iterdir():
                    with suppress(OSError):  # or a thread
                        counts[int(task.name)] = int((task / "schedstat").read_text().split()[2])
        return counts

    def _list_processes(self) -> list[psutil.Process]:
        roots = map(psutil.Process, self._roots)
        return [each for root in roots for each in (root, *root.children(recursive=True))]


@contextmanager
def start_redis(command: list[str], name: str = "Redis") -> Iterator[Deployment]:
    """Run a master and its replica, each with an append-only file."""
    directives = ("--save", "", *DURABLE, "--repl-diskless-sync-delay", "0")
    with (
        ServerProcess(command, *directives) as master,
        ServerProcess(command, *directives) as replica,
    ):
        replica.call("REPLICAOF", *master.address)
        replica.wait_until_synchronized()
        nodes = {master.pid: master.port, replica.pid: replica.port}
        yield Deployment(name, master.port, list(nodes), nodes)


@contextmanager
def start_sentrio(node: Sequence[str], shards: int, *options: str) -> Iterator[Deployment]:
    """Run `sentrio up` of the program whose command for a node is given. Raises RuntimeError."""
    with TemporaryDirectory() as folder:

        def run(*words: str) -> subprocess.CompletedProcess[str]:
            command = [*node[:-1], *words, "--dir", folder]
            return subprocess.run(command, capture_output=True, text=True, check=False)

        ports = ["--port", str(free_port_range(max(2 * shards, 3))), "--router", str(free_port())]
        try:
            done = run("up", "--wait", "--json", "--shards", str(shards), *ports, *options)
            if done.returncode:
                raise RuntimeError(f"`sentrio up` has failed: {done.stderr.splitlines()[-1]}")
            found = json.loads(done.stdout)
            yield Deployment(
                "1 shard" if shards == 1 else f"{shards} shards",
                found["router"]["port"],
                [found["process_id"]],
                {each["process_id"]: each["port"] for each in found["nodes"]},
                found["router"]["process_id"],
            )
        finally:
            run("down")


@contextmanager
def start_baseline(
    servers: Servers, program: str, shards: int, *options: str
) -> Iterator[Deployment]:
    """Run `up` of another build's `sentrio`, or Redis if ``program`` is empty."""
    if program:
        with start_sentrio([program, "node"], shards, *options) as side:
            side.name = "Baseline"
            yield side
    else:
        with start_redis(servers.redis) as side:
            yield side


@contextmanager
def start_pair(
    servers: Servers, baseline: str, up: Sequence[str], shards: int = 3
) -> Iterator[list[Deployment]]:
    """Run `sentrio up` and what it is compared with, given `--baseline` and `--up`."""
    options = shlex.split(" ".join(up))
    with (
        start_sentrio(servers.ours, shards, *options) as ours,
        start_baseline(servers, baseline, shards, *options) as theirs,
    ):
        yield [ours, theirs]
