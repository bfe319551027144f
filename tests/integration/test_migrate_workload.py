"""`sentrio migrate` under the generated workload, while connections break and masters die.

A seed decides the requests and the faults, but not the timing of the processes.
"""

from __future__ import annotations

import os
import random
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

import pytest

from sentrio.testing import Cluster, ServerProcess, wait_until
from tests.conftest import require_newest, require_oracle, require_valkey
from tests.plugins.suites import long
from tests.support.clients.wire import Client, log_in
from tests.support.operator.migrations import (
    IN_SYNC,
    LIMIT,
    QUICK_SYNC,
    Migration,
    drop_expired,
    read_data,
)
from tests.workload.requests import Requests

SEED: Final = int(os.environ.get("FIRST_SEED", "1"))
ROUNDS: Final = 40
BURSTS_PER_ROUND: Final = 10
DATABASES: Final = (0, 0, 1, 9)
SCRIPT: Final = b"return redis.pcall(unpack(ARGV))"


class Workload:
    """Sends requests of all families, whose keys are in different slots of the target."""

    def __init__(self, client: Client, draw: random.Random) -> None:
        self._client = client
        self._draw = draw
        self._requests = Requests(draw)

    def run_round(self, number: int) -> None:
        """Send some bursts of requests, and then set the key `round`."""
        draw = self._draw
        for _ in range(BURSTS_PER_ROUND):
            # Old keys are left alone after a while, so that no later write hides a mistake.
            prefix = b"%d:" % (number // 3)
            batch = [[b"SELECT", b"%d" % draw.choice(DATABASES)]]
            for argv, _, may_block in self._requests.draw(prefix, draw.randrange(1, 20)):
                if may_block or draw.random() < 0.1:
                    batch += [[b"MULTI"], argv, [b"EXEC"]]
                else:
                    batch.append([b"EVAL", SCRIPT, b"0", *argv] if draw.random() < 0.1 else argv)
            if draw.random() < 0.2:
                batch = [[b"MULTI"], *(r for r in batch if r not in ([b"MULTI"], [b"EXEC"]))]
                batch.append([b"EXEC"])
            self._client.pipeline(batch)
        self._client.pipeline([[b"SELECT", b"0"], [b"SET", b"round", b"%d" % number]])


@pytest.mark.parametrize(
    "find_command", [long(require_oracle), require_newest, long(require_valkey)]
)
def test_the_target_equals_the_source_after_faults(
    find_command: Callable[[], list[str]], tmp_path: Path
) -> None:
    print(f"FIRST_SEED={SEED}")
    draw = random.Random(SEED)
    with (
        ServerProcess(find_command(), *QUICK_SYNC, "--repl-backlog-size", "64mb") as source,
        Cluster(shards=2, replicas=1) as target,
        Client(source) as client,
    ):
        workload = Workload(client, draw)
        workload.run_round(0)
        with Migration(tmp_path, source.endpoint, target.router.endpoint) as migration:
            migration.expect("Checking: ")
            workload.run_round(1)
            migration.expect(IN_SYNC)
            failover = draw.randrange(2, ROUNDS)
            for number in range(2, ROUNDS):
                fault = draw.random()
                if number == failover:
                    victim = draw.choice(target.masters)
                    workload.run_round(number)
                    with victim.killed():
                        workload.run_round(number)
                elif fault < 0.1:
                    migration.process.send_signal(signal.SIGSTOP)
                    workload.run_round(number)
                    migration.process.send_signal(signal.SIGCONT)
                else:
                    workload.run_round(number)
                    if fault < 0.2:
                        client("CLIENT", "KILL", "TYPE", draw.choice(["replica", "normal"]))
                    elif fault < 0.3:
                        with log_in(draw.choice(target.masters)) as killer:
                            killer("CLIENT", "KILL", "TYPE", "normal")
                # A migration that lags would fetch most keys, and replay few commands.
                if draw.random() < 0.7:
                    await_round(target, migration, number)
            migration.cut_over()
            copy, original = read_data(target.masters), read_data([source])
            now = time.time() * 1000
            copy, original = drop_expired(copy, now), drop_expired(original, now)
            names = {name for name in copy | original if copy.get(name) != original.get(name)}
            assert {name: (original.get(name), copy.get(name)) for name in names} == {}
            document = migration.finish("done")
            assert (document["copies"], document["repaired"]) == (1, 0)


def await_round(target: Cluster, migration: Migration, number: int) -> None:
    def has_arrived() -> bool:
        assert migration.process.poll() is None
        return bool(target.router.call("GET", "round") == str(number))

    wait_until(has_arrived, f"round {number}", LIMIT)
