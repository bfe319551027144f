"""Messages and connections between named hosts. A message is the action of its receiver."""

from __future__ import annotations

from random import Random
from typing import Final

from tests.simulation.timeline import Action, Timeline

LATENCY_SECONDS: Final = 0.001
MAX_DELAY_SECONDS: Final = 1.5


class Transport:
    """The network. ``disorder`` is the probability that a message is lost, late, or repeated."""

    def __init__(self, timeline: Timeline, draw: Random) -> None:
        self.timeline = timeline
        self.disorder = 0.0
        self.jitter_seconds = 0.0
        self.cuts: set[tuple[str, str]] = set()  # from which host to which nothing passes
        self.stalled: list[Action] = []  # deliveries on connections, which wait for `heal`
        self._random = draw.random

    def draw_latency(self) -> float:
        """Return the seconds that a message takes."""
        if self.disorder and self._random() < self.disorder:
            return self._random() ** 3 * MAX_DELAY_SECONDS
        return LATENCY_SECONDS + self._random() * self.jitter_seconds

    def send(self, source: str, target: str, message: Action) -> None:
        """Send a message that may be lost, repeated, or overtaken by others."""
        if (source, target) in self.cuts:
            return
        if self.disorder:
            chance = self._random()
            if chance < self.disorder:
                return
            if chance < 2 * self.disorder:
                self.timeline.after(self.draw_latency(), message)
        self.timeline.after(self.draw_latency(), message)

    def heal(self) -> None:
        """End all partitions."""
        self.cuts.clear()
        stalled, self.stalled = self.stalled, []
        for deliver in stalled:
            self.timeline.after(self.draw_latency(), deliver)


class Pipe:
    """One direction of a connection. Messages arrive in order, and a partition only delays them."""

    def __init__(self, transport: Transport, source: str, target: str) -> None:
        self._transport = transport
        self._route = (source, target)
        self._queue: list[Action] = []

    def send(self, message: Action) -> None:
        """Queue a message."""
        self._queue.append(message)
        if len(self._queue) == 1:
            self._transport.timeline.after(self._transport.draw_latency(), self._deliver)

    def _deliver(self) -> None:
        if self._route in self._transport.cuts:
            self._transport.stalled.append(self._deliver)
            return
        queue, self._queue = self._queue, []
        for message in queue:
            message()
