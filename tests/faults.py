"""Faults for tests: processes are killed or suspended, and run again later."""

from __future__ import annotations

import os
import random
import signal
import time
from collections.abc import Callable, Sequence
from typing import Final

from sentrio.testing import scale_timeout
from tests.servers import Server

# In seconds on a fast machine: how long a fault lasts, and how long the pause after it is.
FAULTS: Final = (0.1, 1.0, 3.0)
PAUSES: Final = (0.0, 0.5, 2.0)


class Faults:
    """Kills and suspends processes. Call :meth:`thaw` at the end to resume all suspended ones."""

    def __init__(self) -> None:
        self._frozen: set[Server] = set()

    def hit(self, victim: Server, stop: bool) -> None:
        """Kill a process, or suspend it if ``stop``. Do nothing if it has been hit already."""
        process = victim.process
        if victim in self._frozen or process is None or process.poll() is not None:
            return
        if stop:
            os.kill(victim.pid, signal.SIGSTOP)
            self._frozen.add(victim)
        else:
            victim.kill()

    def mend(self, victim: Server) -> None:
        """Resume the process, or start it again."""
        if victim in self._frozen:
            os.kill(victim.pid, signal.SIGCONT)
            self._frozen.discard(victim)
        elif victim.process is not None and victim.process.poll() is not None:
            victim.launch()
            victim.await_ready()
            self.revived(victim)

    def revived(self, victim: Server) -> None:
        """Called when a killed process runs again, to restore what was set at run time."""

    def thaw(self) -> None:
        """Resume all suspended processes, which would not react to SIGTERM."""
        for victim in list(self._frozen):
            self.mend(victim)

    def rage(
        self,
        everybody: Sequence[Server],
        favourites: Callable[[], Sequence[Server]],
        draw: random.Random,
        seconds: float,
    ) -> None:
        """Cause one fault after another for ``seconds``, then let all processes run.

        Each fault hits one or two processes, most often one of ``favourites``, the masters. The
        first fault kills a master for the longest time.
        """
        victims = draw.sample(list(favourites()), 1)
        until = time.monotonic() + scale_timeout(seconds)
        self.hit(victims[0], stop=False)
        time.sleep(scale_timeout(FAULTS[-1]))
        while True:
            for victim in draw.sample(victims, len(victims)):
                self.mend(victim)
            time.sleep(scale_timeout(draw.choice(PAUSES)))
            if time.monotonic() > until:
                return
            victims = _choose(everybody, favourites(), draw)
            for victim in victims:
                self.hit(victim, stop=draw.random() < 0.4)
            time.sleep(scale_timeout(draw.choice(FAULTS)))


def _choose(
    everybody: Sequence[Server], favourites: Sequence[Server], draw: random.Random
) -> list[Server]:
    wanted = draw.choice([1, 2])
    victims: list[Server] = []
    if favourites and draw.random() < 0.6:
        victims = draw.sample(list(favourites), min(wanted, len(favourites)))
    others = [each for each in everybody if each not in victims]
    return victims + draw.sample(others, wanted - len(victims))
