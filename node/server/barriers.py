"""Barriers: the work that must be done before the replies of a batch are sent.

A barrier does once for a whole batch what would be too slow for each request, such as writing the
append-only file. Barriers run in the order of their stages, regardless of when they were added.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

Barrier = Callable[[], None]

BARRIER_DEBUG_SLEEP: Final = 0  # DEBUG AOF-FLUSH-SLEEP blocks the server
BARRIER_SLOT_LOCKS: Final = 5  # released locks go to waiting requests and transactions
BARRIER_CLIENT_MEMORY: Final = 10  # clients are evicted if they exceed maxmemory-clients
BARRIER_REPLICAS: Final = 20  # the batch's changes are queued for the replicas
BARRIER_STATE_FILE: Final = 30  # nodes.conf, or a sentinel's config file, is saved
BARRIER_SUBSCRIPTIONS: Final = 36  # a router queues its changed subscriptions for the nodes
BARRIER_MARKERS: Final = 38  # the files that lack the batch's changes are marked as outdated
BARRIER_ROUTER: Final = 40  # a router sends the batch's requests to the nodes
BARRIER_AOF: Final = 50  # the append-only file is written, as its policy demands
BARRIER_DURABILITY: Final = 55  # the changes get their position, and members are asked for leases
BARRIER_PUBLICATIONS: Final = 57  # messages for the cluster bus begin to wait for their commit
BARRIER_SLOT_MIGRATION: Final = 60  # changes of migrating slots are queued for their targets
BARRIER_INVALIDATIONS: Final = 70  # BCAST tracking clients are sent invalidations


class Barriers:
    """The barriers of an event loop, at most one for each stage.

    A barrier may add and remove barriers. That takes effect with the next batch.

    Example::

        loop.barriers.add(BARRIER_AOF, writer.flush)  # from now on, before all replies
        loop.barriers.remove(BARRIER_AOF)
    """

    __slots__ = ("_by_stage", "_ordered")

    def __init__(self) -> None:
        self._by_stage: dict[int, Barrier] = {}
        self._ordered: list[Barrier] = []  # replaced, never changed: `run` may be iterating over it

    def __contains__(self, stage: int) -> bool:
        return stage in self._by_stage

    def add(self, stage: int, barrier: Barrier) -> None:
        """Run ``barrier`` at ``stage`` of every batch. Adding it again has no effect.

        Raises ValueError if the stage has another barrier.
        """
        if self._by_stage.setdefault(stage, barrier) != barrier:
            raise ValueError(f"Stage {stage} has a barrier already. Declare a stage for this one.")
        self._sort()

    def remove(self, stage: int) -> None:
        """Remove the barrier of ``stage``, if it has one."""
        if stage in self._by_stage:
            del self._by_stage[stage]
            self._sort()

    def run(self) -> None:
        """Call all barriers, in the order of their stages."""
        for barrier in self._ordered:
            barrier()

    def _sort(self) -> None:
        self._ordered = [self._by_stage[stage] for stage in sorted(self._by_stage)]
