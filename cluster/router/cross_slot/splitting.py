"""Executes a plan as ordinary requests, for nodes that take no part in transactions.

Nothing is locked. Other clients may see a part of the changes, and after a failure a part remains.
"""

from __future__ import annotations

from typing import Final

from sentrio.cluster.machine.transactions.messages import CHECK, FETCH, StepRefused
from sentrio.cluster.machine.transactions.steps import Execution, Rounds, Step

NEEDS_ONE_NODE: Final = (
    b"-CROSSSLOT This command cannot be split, and a node of its keys takes no part in "
    b"transactions: see the router's log. Give the keys the same hash tag.\r\n"
)


class SplitExecution(Execution):
    """Sends each step to the owner of its slot. A CHECK gets an empty reply: the nodes check."""

    def lock(self, slot: int, is_exclusive: bool) -> None:
        """Do nothing: these nodes have no locks."""

    def lock_shard(self, slot: int, is_exclusive: bool) -> None:
        """Do nothing: these nodes have no locks."""

    def run(self, steps: list[Step]) -> Rounds:
        if any(step.kind == FETCH for step in steps):
            raise StepRefused(NEEDS_ONE_NODE)
        earlier, self.deferred = self.deferred, []
        yield from self.send_directly([step for step in earlier + steps if step.kind != CHECK])

    def commit(self) -> Rounds:
        yield from self.run([])
