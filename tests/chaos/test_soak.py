"""The soak test: no server may keep growing while the workload is repeated on real processes.

The workload runs with connection churn and failovers. After a warm-up, the run is divided into two
halves, and a process fails if its memory grows in both. A single step, such as a table that has
doubled or a module that has been imported, is therefore not taken for a leak.
"""

from __future__ import annotations

import random
import sys
from collections import defaultdict
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import Final

import pytest

from sentrio.node.client.info import parse_info
from sentrio.testing import scale_timeout
from tests.chaos.loopback import Host, Loopback, run_on_loopback
from tests.workload.churn import ChurnWorkload
from tests.workload.clients import Client
from tests.workload.faults import Round
from tests.workload.sync_deployment import SyncCluster

pytestmark = [
    pytest.mark.exclusive,
    pytest.mark.skipif(sys.platform != "linux", reason="needs /proc and many addresses"),
]

ROUNDS: Final = 12  # in the warm-up, and in each half
REPEATS: Final = 50
MAX_GROWTH_BYTES: Final = 2_000_000  # in each half
# None of these faults ends a process, which would reset its memory.
FAULTS: Final = (["fail over", "save"], ["force failover"], ["fail over", "disconnect"])


class SoakWorkload(ChurnWorkload):
    """Records after each round how much memory each process has besides its data, in bytes."""

    def __init__(self, platform: Loopback, repeats: int) -> None:
        deployment = SyncCluster(platform, random.Random(1), "everysec")
        deployment.node_lines.append("repl-backlog-size 16kb")  # so that it is full from the start
        super().__init__(deployment, repeats)
        self.memory: dict[str, list[int]] = defaultdict(list)
        self._hosts = platform.processes

    async def _run_round(self, round: Round, clients: Sequence[Client]) -> None:
        await super()._run_round(round, clients)
        for host in self._hosts:
            size = read_private_memory(host)
            if host in self._deployment.nodes:
                report = parse_info(await self._deployment.order(host, "INFO", "memory"))
                size -= int(report["used_memory_dataset"])
            self.memory[host.name].append(size)


def read_private_memory(host: Host) -> int:
    """Return the bytes of a process's resident memory that no file backs."""
    status = Path(f"/proc/{host.pid}/status").read_text()
    return 1024 * int(status.partition("RssAnon:")[2].split()[0])


@pytest.mark.timeout(scale_timeout(3600))
def test_no_process_keeps_growing(hosts: list[Host]) -> None:
    async def work(platform: Loopback) -> None:
        workload = SoakWorkload(platform, REPEATS)
        await workload.run([FAULTS[number % len(FAULTS)] for number in range(3 * ROUNDS)])
        growth = {
            name: [after - before for before, after in pairwise(sizes[ROUNDS - 1 :: ROUNDS])]
            for name, sizes in workload.memory.items()
        }
        print(f"The growth of each process in both halves, in bytes: {growth}")
        assert not {name: each for name, each in growth.items() if min(each) > MAX_GROWTH_BYTES}

    run_on_loopback(hosts, work)
