"""Changes a directive and a library through a router, and checks that all nodes agree."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Sequence
from typing import Final

import trio

from sentrio.node.client.codec import Word
from tests.workload.deployment import NotYet
from tests.workload.platform import Broken
from tests.workload.sync_deployment import SyncDeployment

INTERVAL_SECONDS: Final = 1.5  # the mean
FIRST_NUMBER: Final = 10_000
LIBRARY: Final = "#!lua name=edition\nredis.register_function('edition', function() return %d end)"
# Each has the request that stores a number, and the one whose reply shows it.
DEFINITIONS: Final[dict[str, tuple[Callable[[int], Sequence[Word]], Sequence[Word]]]] = {
    "directive": (
        lambda number: ("CONFIG", "SET", "slowlog-max-len", number),
        ("CONFIG", "GET", "slowlog-max-len"),
    ),
    "library": (
        lambda number: ("FUNCTION", "LOAD", "REPLACE", LIBRARY % number),
        ("FUNCTION", "LIST", "LIBRARYNAME", "edition", "WITHCODE"),
    ),
}


class Administrator:
    """Gives the definitions growing numbers. ``changes`` counts the acknowledged ones."""

    def __init__(self, cluster: SyncDeployment) -> None:
        self.changes = 0
        self._cluster = cluster
        self._number = FIRST_NUMBER
        self._acknowledged: dict[str, int] = {}
        self._unverified: dict[str, set[int]] = {name: set() for name in DEFINITIONS}

    async def run(self) -> None:
        """Make changes until cancelled."""
        draw = self._cluster.draw
        while True:
            await trio.sleep(draw.expovariate(1 / INTERVAL_SECONDS))
            name = draw.choice(list(DEFINITIONS))
            self._number += 1
            self._unverified[name].add(self._number)
            with contextlib.suppress(NotYet):
                router = draw.choice(self._cluster.routers)
                await self._cluster.call(router, *DEFINITIONS[name][0](self._number))
                self._unverified[name].remove(self._number)
                self._acknowledged[name] = self._number
                self.changes += 1

    def excuse_all(self) -> None:
        """Expect nothing of the changes so far, because the catalog or a log has been lost."""
        self._acknowledged.clear()

    async def check(self) -> None:
        """Raise NotYet while the nodes differ, and Broken if an acknowledged change is lost."""
        nodes = [node for shard in self._cluster.shards for node in shard]
        for name, acknowledged in self._acknowledged.items():
            replies = [await self._cluster.call(node, *DEFINITIONS[name][1]) for node in nodes]
            found = {"".join(re.findall(r"\d{5}", repr(reply))) for reply in replies}
            if len(found) > 1:
                raise NotYet(f"the nodes have the {name} in the editions {sorted(found)}")
            if int(found.pop() or 0) not in {acknowledged, *self._unverified[name]}:
                raise Broken(f"edition {acknowledged} of the {name} is lost: {replies[0]!r}")
