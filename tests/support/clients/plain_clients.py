"""Clients that know nothing of clusters, and notice every wrong or missing reply of a router."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

from redis import Redis

from sentrio.testing import scale_timeout, wait_until
from tests.support.clients.background import Background

CLIENTS: Final = 4
KEYS: Final = 60
UNCERTAIN: Final = "UNCONFIRMED"

# Sends requests together, and returns each reply or error as text.
Execute = Callable[[Sequence[Sequence[str]]], Sequence[str]]


def use_redis_py(port: int, password: str | None = None) -> Execute:
    """Return a connection of redis-py."""
    client: Any = Redis(
        port=port, password=password, socket_timeout=scale_timeout(60), decode_responses=True
    )

    def execute(requests: Sequence[Sequence[str]]) -> list[str]:
        pipe = client.pipeline(transaction=False)
        for request in requests:
            pipe.execute_command(*request)
        return [str(reply) for reply in pipe.execute(raise_on_error=False)]

    return execute


def use_redis_cli(port: int) -> Execute:
    """Return a function that starts redis-cli each time, without `-c`."""

    def execute(requests: Sequence[Sequence[str]]) -> list[str]:
        done = subprocess.run(
            ["redis-cli", "-p", str(port)],
            input="".join(f"{' '.join(request)}\n" for request in requests),
            capture_output=True,
            check=True,
            text=True,
            timeout=scale_timeout(60),
        )
        return [line for line in done.stdout.splitlines() if line]

    return execute


def use_ioredis(port: int, packages: Path, password: str = "") -> Execute:
    """Return a connection of ioredis, in a process of its own that ends with this one."""
    process = subprocess.Popen(
        ["node", str(Path(__file__).parents[2] / "applications/pipe.js"), str(port), "one node"],
        env={**os.environ, "NODE_PATH": str(packages), "REDIS_PASSWORD": password},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )

    def execute(requests: Sequence[Sequence[str]]) -> list[str]:
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(json.dumps(requests) + "\n")
        process.stdin.flush()
        return [str(reply) for reply in json.loads(process.stdout.readline())]

    return execute


class Worker(Background):
    """One client, with keys of its own. Its pipelines reach all nodes."""

    def __init__(self, execute: Execute, number: int) -> None:
        super().__init__()
        self._execute = execute
        self._counts = dict.fromkeys((f"{number}:{key}" for key in range(KEYS)), 0)
        self.rounds = 0
        self.uncertain = 0  # writes of which the router did not know whether they were executed

    def run(self) -> None:
        while not self.stopping.is_set():
            self._work()
            self.rounds += 1

    def _work(self) -> None:
        """Increment each key twice, and read it after each time."""
        names = list(self._counts)
        requests = [(word, name) for name in names for word in ("INCR", "GET") * 2]
        replies = self._execute(requests)
        if len(replies) != len(requests):
            raise AssertionError((len(replies), replies[:8]))
        for at, name in enumerate(names):
            self._check(name, replies[4 * at : 4 * at + 4])

    def _check(self, name: str, found: Sequence[str]) -> None:
        lost = sum(UNCERTAIN in reply for reply in found)
        if lost:
            self.uncertain += lost
            value = int(self._execute([("GET", name)])[0] or 0)
            if not self._counts[name] <= value <= self._counts[name] + 2:
                raise AssertionError((name, self._counts[name], found, value))
            self._counts[name] = value
            return
        first = self._counts[name] + 1
        if list(found) != [str(first), str(first), str(first + 1), str(first + 1)]:
            raise AssertionError((name, self._counts[name], found))
        self._counts[name] += 2


class Crowd:
    """Several clients that work at the same time, all of which must succeed."""

    def __init__(self, port: int, use: Callable[[int], Execute] = use_redis_py) -> None:
        Redis(port=port).flushall()
        self._workers = [Worker(use(port), number).start() for number in range(CLIENTS)]

    def __enter__(self) -> Crowd:
        self.go_on()
        return self

    def __exit__(self, *_: object) -> None:
        for worker in self._workers:
            worker.stopping.set()
        for worker in self._workers:
            worker.stop()

    @property
    def uncertain(self) -> int:
        """How many writes failed because the router did not know whether they were executed."""
        return sum(worker.uncertain for worker in self._workers)

    def go_on(self) -> None:
        """Wait until each client has completed several rounds."""
        goals = [(worker, worker.rounds + 5) for worker in self._workers]
        wait_until(
            lambda: all(worker.has_failed or worker.rounds > goal for worker, goal in goals),
            "further requests of all clients",
            60,
        )
