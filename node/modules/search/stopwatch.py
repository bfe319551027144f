"""The measurements that a query takes for FT.PROFILE."""

from __future__ import annotations

from collections.abc import Callable

from pyroaring import BitMap

from sentrio.node.modules.search.query.nodes import Node


class Stopwatch:
    """The times and counts of one query on one node. All times are in milliseconds.

    stages       the name, the time and the number of resulting rows of each finished stage
    conditions   for each condition of the query, its time including that of its children, its
                 number of matches, and the documents of each of its terms
    """

    def __init__(self, clock: Callable[[], float], elapsed_ms: float) -> None:
        self.stages: list[tuple[bytes, float, int]] = []
        self.conditions: dict[Node, tuple[float, int, dict[bytes, BitMap]]] = {}
        self.parsing_ms = 0.0
        self.planning_ms = 0.0
        self._clock = clock
        self._started = clock() - elapsed_ms / 1000
        self._lap_ms = 0.0

    def read(self) -> float:
        """Return the time since the start of the query."""
        return (self._clock() - self._started) * 1000

    def end_condition(
        self, node: Node, started_ms: float, count: int, terms: dict[bytes, BitMap] | None = None
    ) -> None:
        """Record the evaluation of a condition, which began at the time ``started_ms``."""
        self.conditions[node] = self.read() - started_ms, count, terms or {}

    def end_lap(self) -> float:
        """Return the time since the previous lap has ended."""
        previous, self._lap_ms = self._lap_ms, self.read()
        return self._lap_ms - previous
