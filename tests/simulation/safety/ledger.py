"""Clients that append to a list, and notice if a master lacks what one of them was told."""

from __future__ import annotations

from typing import Final

import trio

from tests.simulation.safety.faults import attempt
from tests.workload.platform import Process

KEY: Final = "{b}ledger"
SCRIPT: Final = "return redis.call('LRANGE', KEYS[1], 0, -1)"


class AppendLedger:
    """``seen`` has the elements that were acknowledged or read. Any request may fail."""

    def __init__(self) -> None:
        self.seen: set[int] = set()
        self._count = 0

    async def write(self, node: Process, seconds: float = 0.3) -> bool:
        """Append a new element, and return whether that is acknowledged in time."""
        self._count = element = self._count + 1
        if await attempt(node, ("RPUSH", KEY, element), seconds=seconds):
            self.seen.add(element)
            return True
        return False

    async def read(self, node: Process, seconds: float = 0.3, *, by_script: bool = False) -> bool:
        """Check the list if the node answers as a master, and return whether it does.

        A script's reply waits for all earlier changes, and not only for those of its key.
        """
        expected = self.seen.copy()
        request = ("EVAL_RO", SCRIPT, 1, KEY) if by_script else ("LRANGE", KEY, 0, -1)
        replies = await attempt(node, ("ROLE",), request, seconds=seconds)
        if not replies or replies[0][0] != b"master":
            return False
        found = set(map(int, replies[1]))
        assert expected <= found, f"a read at {node.name} lacks the writes {expected - found}"
        self.seen |= found
        return True

    async def verify(self, *nodes: Process) -> None:
        """Read until one of the nodes answers as a master."""
        with trio.fail_after(30):
            while not [node for node in nodes if await self.read(node)]:  # noqa: ASYNC110
                await trio.sleep(0.1)
