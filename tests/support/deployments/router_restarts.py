"""Routers that restart in place, and clients with default settings that count their writes."""

from __future__ import annotations

import os
import re
import signal
from collections.abc import Sequence
from contextlib import suppress

from redis import Redis

from sentrio.node.system.parent import is_running
from sentrio.testing import RouterProcess, ServerProcess, wait_until
from tests.support.clients.background import Background

# A drain that ends only when its clients are done, however slow the machine is.
NO_DEADLINE = ("--router-drain-timeout", "600000")


class RestartableRouter(RouterProcess):
    """A router that runs its real command line. Its successors end with it."""

    forks = False

    def __init__(self, nodes: Sequence[ServerProcess], *directives: str) -> None:
        super().__init__(nodes, *NO_DEADLINE, *directives, parent_folder=nodes[0].folder.parent)

    @property
    def pids(self) -> list[int]:
        """The IDs of all processes that have served, the current one last."""
        return [self.pid, *map(int, re.findall(r"Process (\d+) serves", self.log))]

    def replace(self) -> int:
        """Restart the router in place. Return the ID of the old process, which still runs."""
        pids = self.pids
        os.kill(pids[-1], signal.SIGUSR2)
        wait_until(lambda: self.pids != pids, "the successor", 60)
        return pids[-1]

    def terminate(self) -> None:
        for pid in self.pids[1:]:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        super().terminate()


def drain(pid: int) -> None:
    """Make a router close its connections now, and wait until it has exited."""
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGTERM)
    wait_until(lambda: not is_running(pid), "the end of the old router", 60)


class Counter(Background):
    """Increments two keys in every way, and fails on an error or a lost or doubled increment."""

    def __init__(self, client: Redis, name: str) -> None:
        super().__init__()
        self._client = client
        self._keys = (f"{{a}}{name}", f"{{b}}{name}")
        self.count = 0

    def run(self) -> None:
        with self._client as client:
            while not self.stopping.is_set():
                target = client if self.count % 3 == 0 else client.pipeline(self.count % 3 == 1)
                replies = [target.incr(key) for key in self._keys]
                if target is not client:
                    replies = target.execute()
                assert replies == [self.count + 1] * 2, (self.count, replies)
                self.count += 1

    def go_on(self) -> None:
        """Wait for several more increments."""
        goal = self.count + 10
        wait_until(lambda: self.has_failed or self.count > goal, "further increments", 60)
