"""The base of the worlds of state machines: time, a network, random faults, and convergence."""

from __future__ import annotations

import random
from abc import ABC, abstractmethod
from collections.abc import Sequence
from functools import partial
from typing import TextIO

from tests.simulation.network import Network
from tests.simulation.schedule import Deed, Schedule
from tests.simulation.timeline import Action, Timeline
from tests.simulation.trace import Trace
from tests.workload.platform import Broken


class MachineWorld(ABC):
    """One run, from one seed. All times are virtual seconds."""

    max_steps = 5_000_000

    def __init__(self, seed: int, trace: Trace, timeline: Timeline) -> None:
        self.seed = seed
        self.trace = trace
        self.timeline = timeline
        self.draw = random.Random(seed)
        self.network = Network(timeline, random.Random(seed + 1))
        self.disk_slowness = 0.0
        self.counts: dict[str, int] = {}
        self._steps = 0

    @classmethod
    def run_seed(cls, seed: int, echo: TextIO | None) -> tuple[Trace, dict[str, int]]:
        """Run one seed, and return the trace and the counts of events. Raises Broken."""
        timeline = Timeline()
        world = cls(seed, Trace(timeline, echo), timeline)
        world.run()
        return world.trace, world.counts

    @abstractmethod
    def run(self) -> None:
        """Start the processes, inject faults, and wait until all agree. Raises Broken."""

    @abstractmethod
    def find_disagreement(self) -> str:
        """Return why the processes do not agree yet, or an empty string if they do."""

    def run_until(self, when: float) -> None:
        """Advance virtual time to ``when``."""
        self.timeline.advance(when)

    def _later(self, mean: float, action: Action) -> None:
        """Plan an action after an exponentially distributed delay."""
        self.timeline.after(self.draw.expovariate(1 / mean), action)

    def _count(self, what: str, count: int = 1) -> None:
        self.counts[what] = self.counts.get(what, 0) + count

    def _step(self) -> None:
        """Count a step of a state machine, and end a run that has too many."""
        self._steps += 1
        if self._steps > self.max_steps:
            raise Broken("too many steps")

    def _reset(self) -> str | None:
        end = self.network.reset_one()
        return None if end is None else f"{end.host} - {end.peer.host}"

    def _inject_faults(self, deeds: Sequence[Deed], pause: float, duration: float) -> None:
        """Inject random faults for ``duration``, about ``pause`` apart."""
        note = partial(self.trace.note, "world")
        schedule = Schedule(self.timeline, self.draw, deeds, pause, note)
        self.run_until(self.timeline.now + duration)
        schedule.stop()
        for name, count in schedule.counts.items():
            self._count(name, count)

    def _await_agreement(self, timeout: float, interval: float) -> int:
        """Let time pass until all agree, and return the seconds that this took. Raises Broken."""
        began = self.timeline.now
        reason = "not checked yet"
        while self.timeline.now - began < timeout:
            self.run_until(self.timeline.now + interval)
            reason = self.find_disagreement()
            if not reason:
                return int(self.timeline.now - began)
            self._help()
        raise Broken(f"after {timeout:.0f} s: {reason}")

    def _help(self) -> None:  # noqa: B027 most worlds need no operator
        """Do what an operator has to do where the processes cannot recover by themselves."""
