"""The world of failing disks: :mod:`tests.workload.damage`, and syncs that fail or stall."""

from __future__ import annotations

import random
from typing import Final, TextIO

import trio

from tests.simulation.everything import Helper, Node, Simulation, simulate
from tests.simulation.trace import Trace
from tests.simulation.two_shards import get_record, is_recorded
from tests.workload.damage import DamageWorkload, OneShard

SYNC_FAULT_SEED: Final = 6
"""In its multiples, the syncs of one running server fail or stall."""


async def _disturb_syncs(simulation: Simulation, workload: DamageWorkload) -> None:
    shard, draw = workload.shard, workload.shard.draw
    victim = draw.choice(simulation.processes)
    seconds = draw.uniform(0.5, 6)
    has_good_copy = True
    async with trio.open_nursery() as nursery:
        nursery.start_soon(workload.use_shard)
        if draw.random() < 0.5:
            workload.counts["failed syncs"] += 1
            victim.fail_syncs(seconds)
        else:
            workload.counts["stalled syncs"] += 1
            victim.stall_disk(seconds, blocks_writes=draw.random() < 0.5)
        await trio.sleep(seconds)
        if draw.random() < 0.5:
            # Right after a handover, the new master is the only member. Without a log, no copy is
            # then provably complete, and the shard reports that it may have lost writes.
            if isinstance(victim, Node) and is_recorded(victim):
                is_alone = len(get_record(victim).members) == 1
                has_good_copy = not is_alone or shard.persistence != "snapshots"
            victim.crash(power=True)
        await trio.sleep(draw.random())
        if not victim.up:  # with `appendfsync always`, it has also exited by itself
            victim.start()
        await shard.insist(shard.find_whole_master)
        nursery.cancel_scope.cancel()
    await workload.verify(has_good_copy)


def run_disks(seed: int, echo: TextIO | None) -> tuple[Trace, dict[str, int]]:
    """Run one seed, and return the trace and the counts of events. Raises Broken."""

    async def work(simulation: Simulation) -> dict[str, int]:
        draw = random.Random(seed)
        persistence = draw.choice(["always", "always", "everysec", "everysec", "snapshots"])
        workload = DamageWorkload(OneShard(simulation, draw, persistence, draw.random() < 0.5))
        master = await workload.prepare()
        for process in simulation.processes:
            process.may_refuse_config = isinstance(process, Helper)
        if seed % SYNC_FAULT_SEED:
            await workload.run(master)
        else:
            await _disturb_syncs(simulation, workload)
        return dict(workload.counts)

    return simulate(seed, echo, work)
