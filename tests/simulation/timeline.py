"""Virtual time, and the actions that are planned in it."""

from __future__ import annotations

import heapq
from collections.abc import Callable
from math import inf
from typing import Final

Action = Callable[[], None]

NEVER: Final = inf


class Planned:
    """A planned action, which can be cancelled."""

    __slots__ = ("when", "action")

    def __init__(self, when: float, action: Action) -> None:
        self.when = when
        self.action: Action | None = action

    def cancel(self) -> None:
        """Cancel the action. This may be called at any time."""
        self.action = None


class Timeline:
    """Planned actions in the order of their times, or of their planning at equal times.

    ``now`` is in seconds and advances only by :meth:`advance`. ``changed`` is called when the next
    action has become earlier, to wake whatever waits for it.
    """

    def __init__(self) -> None:
        self.now = 0.0
        self.changed: Action = _do_nothing
        self._heap: list[tuple[float, int, Planned]] = []
        self._serial = 0

    def at(self, when: float, action: Action) -> Planned:
        """Plan ``action`` for the time ``when``, or for now if that has passed."""
        planned = Planned(max(self.now, when), action)
        self._serial += 1
        nearer = self.changed is not _do_nothing and planned.when < self.next_time
        heapq.heappush(self._heap, (planned.when, self._serial, planned))
        if nearer:
            self.changed()
        return planned

    def after(self, delay: float, action: Action) -> Planned:
        """Plan ``action`` for ``delay`` seconds from now."""
        return self.at(self.now + delay, action)

    @property
    def next_time(self) -> float:
        """The time of the next action; NEVER if none is planned."""
        heap = self._heap
        while heap and heap[0][2].action is None:
            heapq.heappop(heap)
        return heap[0][0] if heap else NEVER

    def advance(self, now: float) -> None:
        """Advance to ``now``, and run all actions planned until then, each at its time."""
        heap = self._heap
        while heap and heap[0][0] <= now:
            when, _, planned = heapq.heappop(heap)
            action, planned.action = planned.action, None
            if action is not None:
                if when > self.now:
                    self.now = when
                action()
        self.now = max(self.now, now)


def _do_nothing() -> None:
    return None
