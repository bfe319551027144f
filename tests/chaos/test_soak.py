"""The soak test: through sixty faults on real processes, nothing is lost and no server grows.

A shop's traffic runs beside the checked workload and connection churn. All clients pause briefly
after each round, so that replicas and files can be compared. `tests/long soak` stretches each round
to a minute.

The first quarter of the run is a warm-up. A process fails if its median memory, or number of
descriptors, grows from each of the other quarters to the next. A single step, such as a table that
has doubled or a module that has been imported, is therefore not taken for a leak.
"""

from __future__ import annotations

import os
import random
import statistics
import sys
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path
from typing import Final

import psutil
import pytest
import trio

from sentrio.node.client.info import parse_info
from sentrio.testing import scale_timeout
from tests.chaos.loopback import Host, Loopback, run_on_loopback
from tests.chaos.shop_traffic import ShopTraffic
from tests.workload.churn import ChurnWorkload
from tests.workload.clients import Client
from tests.workload.deployment import NotYet
from tests.workload.faults import Round, kill
from tests.workload.platform import Broken, Process
from tests.workload.sync_deployment import SyncCluster

pytestmark = [
    pytest.mark.exclusive,
    pytest.mark.skipif(sys.platform != "linux", reason="needs /proc and many addresses"),
]

MIN_ROUND_SECONDS: Final = float(os.environ.get("SENTRIO_SOAK_ROUND_SECONDS", "0"))
SHOP_RATE: Final = 300  # requests per second
CHURN_REPEATS: Final = 20
MAX_MEMORY_GROWTH_BYTES: Final = 1_000_000  # from one quarter to the next
MAX_DESCRIPTOR_GROWTH: Final = 2
MAX_SHOWN_VALUES: Final = 5
# The rounds of each quarter.
QUARTER: Final = 3 * (
    ["kill", "move whole"],
    ["fail over", "save"],
    ["freeze"],
    ["force failover", "disconnect"],
    ["partition"],
)


async def kill_first_master(round: Round) -> None:
    """Kill the first shard's master. A restart hides a leak, so all other servers keep running."""
    await kill(round.aim_at(round.deployment.masters[0]))


class SoakWorkload(ChurnWorkload):
    """Records after each round each process's descriptors, and its bytes besides those of data."""

    faults = ChurnWorkload.faults | {"kill": kill_first_master}
    think_seconds = 0.5  # the checks get slower as the history grows

    def __init__(self, platform: Loopback, stack: ExitStack) -> None:
        deployment = SyncCluster(platform, random.Random(1), "everysec")
        # As in `sentrio up`, a master that has lost its only replica still accepts writes.
        deployment.replica_count = 1
        deployment.min_replicas = deployment.min_sync_replicas = 0
        deployment.node_lines.append("min-replicas-to-write 0")
        deployment.node_lines.append("repl-backlog-size 16kb")  # so that it is full from the start
        # The shop accepts no BUSY. The workload's functions have thousands of commands, and can
        # take many seconds if they run in a router, where each command needs a round trip.
        deployment.node_lines.append("busy-reply-threshold 0")
        super().__init__(deployment, CHURN_REPEATS)
        self.memory: dict[str, list[int]] = defaultdict(list)
        self.descriptors: dict[str, list[int]] = defaultdict(list)
        self._hosts = platform.processes
        self._stack = stack
        self._shop: ShopTraffic | None = None
        self._round_deadline = trio.current_time()

    async def _run_round(self, round: Round, clients: Sequence[Client]) -> None:
        self._round_deadline += MIN_ROUND_SECONDS
        await super()._run_round(round, clients)
        for host in self._hosts:
            size = read_private_memory(host)
            if host in self._deployment.nodes:
                report = parse_info(await self._deployment.order(host, "INFO", "memory"))
                size -= int(report["used_memory_dataset"])
            descriptors = psutil.Process(host.pid).num_fds()
            self.memory[host.name].append(size)
            self.descriptors[host.name].append(descriptors)
            self._platform.note(host.name, f"{size:,} bytes, {descriptors} descriptors")

    async def _cause_faults(self, round: Round) -> None:
        shop = await self._open_shop()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(super()._cause_faults, round)
            nursery.start_soon(trio.sleep_until, self._round_deadline)
            while nursery.child_tasks:
                await trio.to_thread.run_sync(shop.run, SHOP_RATE, 1.0)
        await trio.to_thread.run_sync(shop.settle)
        totals = f"{shop.request_count:,} requests and {shop.job_count:,} jobs so far"
        self._platform.note("shop", f"{totals}, longest wait {shop.longest_wait_seconds:.1f} s")

    async def _compare_replicas(self, master: Process, replicas: Sequence[Process]) -> None:
        try:
            await super()._compare_replicas(master, replicas)
        except Broken as error:
            # The error has only a digest of each whole dataset. A run on real processes cannot be
            # replayed, so find the differing keys now, while the nodes are still running.
            for replica in replicas:
                error.add_note(await self._describe_differences(master, replica))
            raise

    async def _describe_differences(self, *nodes: Process) -> str:
        """Return the keys whose digests differ between two nodes, and the values of a few."""
        order = self._deployment.order
        keys = sorted({key for node in nodes for key in await order(node, "KEYS", "*")})
        digests = [await order(node, "DEBUG", "DIGEST-VALUE", *keys) for node in nodes]
        differing = [key for key, one, other in zip(keys, *digests, strict=True) if one != other]
        lines = [f"Keys that differ now: {differing}"]
        for key in differing[:MAX_SHOWN_VALUES]:
            requests = [(name, key) for name in ("TYPE", "PEXPIRETIME", "DUMP")]
            for node in nodes:
                try:
                    value = str((await self._deployment.ask(node, ("READONLY",), *requests))[1:])
                except NotYet as refusal:  # for example, the key's slot has another owner
                    value = str(refusal)
                lines.append(f"{node.name} {key!r}: {value:.2000}")
        return "\n".join(lines)

    async def _open_shop(self) -> ShopTraffic:
        if self._shop is None:
            address = (self._deployment.routers[0].host, self._platform.port)
            self._shop = await trio.to_thread.run_sync(ShopTraffic, address)
            self._stack.enter_context(self._shop)
        return self._shop


def read_private_memory(host: Host) -> int:
    """Return the bytes of a process's resident memory that no file backs."""
    status = Path(f"/proc/{host.pid}/status").read_text()
    return 1024 * int(status.partition("RssAnon:")[2].split()[0])


def find_leaks(samples: Mapping[str, Sequence[int]], max_growth: int) -> dict[str, list[float]]:
    """Return the medians of the last three quarters for each process that keeps growing."""
    size, leaks = len(QUARTER), {}
    for name, values in samples.items():
        medians = [statistics.median(values[at : at + size]) for at in range(size, 4 * size, size)]
        if all(after - before > max_growth for before, after in pairwise(medians)):
            leaks[name] = medians
    return leaks


@pytest.mark.timeout(scale_timeout(7200))
def test_nothing_is_lost_and_no_process_keeps_growing(hosts: list[Host]) -> None:
    async def work(platform: Loopback) -> None:
        with ExitStack() as stack:
            workload = SoakWorkload(platform, stack)
            await workload.run(4 * QUARTER)
        print(dict(workload.counts))
        assert not find_leaks(workload.memory, MAX_MEMORY_GROWTH_BYTES)
        assert not find_leaks(workload.descriptors, MAX_DESCRIPTOR_GROWTH)

    run_on_loopback(hosts, work)
