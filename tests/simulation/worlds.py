"""The worlds that can be run, by name.

A world is a function of a seed and of the stream to which its trace is printed (None: it is not).
It returns its trace, and how often each kind of event has happened. It raises Broken. The
same seed always produces the same run, which the digest of the trace shows.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TextIO

from tests.simulation.cluster import ClusterWorld
from tests.simulation.commits import run_commits, run_slow_commits
from tests.simulation.cross_slot.world import CrossSlotWorld
from tests.simulation.disks import run_disks
from tests.simulation.everything import (
    run_backups,
    run_everything,
    run_failovers,
    run_kills,
    run_rejoins,
    run_search,
    run_series,
    run_shop,
    run_synchronous,
)
from tests.simulation.gray import run_gray
from tests.simulation.in_sync.world import SyncWorld
from tests.simulation.moves import MovesWorld
from tests.simulation.power_cuts import run_power_cuts, run_standalone
from tests.simulation.progress import run_progress
from tests.simulation.replication import run_replication
from tests.simulation.sentinel import SentinelWorld
from tests.simulation.ten_shards import run_ten_shards
from tests.simulation.trace import Trace

World = Callable[[int, TextIO | None], tuple[Trace, dict[str, int]]]

WORLDS: Final[dict[str, World]] = {
    "backups": run_backups,
    "cluster": ClusterWorld.run_seed,
    "commits": run_commits,
    "cross-slot": CrossSlotWorld.run_seed,
    "disks": run_disks,
    "everything": run_everything,
    "everything-sync": run_synchronous,
    "failovers": run_failovers,
    "gray": run_gray,
    "kills": run_kills,
    "moves": MovesWorld.run_seed,
    "power-cuts": run_power_cuts,
    "progress": run_progress,
    "rejoins": run_rejoins,
    "replication": run_replication,
    "search": run_search,
    "series": run_series,
    "sentinel": SentinelWorld.run_seed,
    "shop": run_shop,
    "slow-commits": run_slow_commits,
    "standalone": run_standalone,
    "sync": SyncWorld.run_seed,
    "ten-shards": run_ten_shards,
}
