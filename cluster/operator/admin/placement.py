"""Plans the roles of an existing cluster's nodes: pure functions of the current roles.

The copies of a shard belong in different *failure domains*. A node's domain is its
`availability-zone` if it has one, and otherwise its host.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple


@dataclass(frozen=True, slots=True)
class PlacedNode:
    """A node of the cluster. ``master`` is its master's ID, and ``slots`` its slot count.

    ``domain`` is its failure domain: its availability zone, or else its host.
    """

    id: str
    domain: str
    master: str = ""
    slots: int = 0
    is_up: bool = True
    is_leaving: bool = False


class Attachment(NamedTuple):
    """A node that becomes a replica, and its new master. Both are IDs."""

    node: str
    master: str


def choose_masters(nodes: Sequence[PlacedNode], shards: int) -> list[str]:
    """Return the IDs of the masters that should own slots in a cluster of ``shards`` shards.

    The existing shards that lose the fewest nodes are kept. New shards are formed from masters
    without slots, so the result is shorter than ``shards`` if there are too few such masters.
    """
    staying = Counter(node.master or node.id for node in nodes if not node.is_leaving)
    owners = [node for node in nodes if node.slots]
    owners.sort(key=lambda node: (-staying[node.id], node.is_leaving, -node.slots))
    chosen = owners[:shards]
    spares = [n for n in nodes if n.is_up and not (n.slots or n.master or n.is_leaving)]
    while spares and len(chosen) < shards:
        masters = Counter(node.domain for node in chosen)
        # Prefer an empty master that already has replicas, since an interrupted run has probably
        # chosen it before.
        best = min(spares, key=lambda node: (-staying[node.id], masters[node.domain]))
        spares.remove(best)
        chosen.append(best)
    return [node.id for node in chosen]


def plan_attachments(
    nodes: Sequence[PlacedNode], masters: Sequence[str], replicas: int
) -> list[Attachment]:
    """Return the steps that give each master its replicas, in other zones or hosts if possible.

    Nodes that are leaving do not count as copies of a shard, but nodes that are down do. If each
    step is finished before the next begins, a shard's number of running copies never drops below
    its target or its previous number, whichever is smaller.
    """
    planner = _Planner(nodes, masters, replicas + 1)
    for allow_shared in (False, True):
        for master in masters:
            while len(planner.shards[master]) <= replicas and planner.fill(master, allow_shared):
                pass
    return planner.finish()


class _Planner:
    """Assigns nodes to shards. ``shards`` maps each master's ID to the nodes of its shard."""

    def __init__(self, nodes: Sequence[PlacedNode], masters: Sequence[str], copies: int) -> None:
        staying = [node for node in nodes if not node.is_leaving]
        self.shards = {m: [n for n in staying if m in (n.id, n.master)] for m in masters}
        self._steps: list[Attachment] = []
        self._free = [
            n for n in staying if n.is_up and not n.slots and (n.master or n.id) not in self.shards
        ]
        for master, shard in self.shards.items():
            while sum(node.is_up for node in shard) > copies:
                domains = Counter(node.domain for node in shard)
                movable = _list_movable(master, shard)
                surplus = max(reversed(movable), key=lambda node: domains[node.domain])
                shard.remove(surplus)
                self._free.append(surplus)

    def fill(self, master: str, allow_shared: bool) -> bool:
        """Add a replica to a shard, and return whether that was possible.

        ``allow_shared`` permits a node from a failure domain that the shard already uses.
        """
        if not allow_shared:
            return self._fill_apart(master, self.shards[master], {master})
        if self._free:
            self._attach(self._free.pop(0), master)
            return True
        return False

    def _fill_apart(self, master: str, kept: Sequence[PlacedNode], visited: set[str]) -> bool:
        """Add a node from a failure domain that none of ``kept`` is in.

        If no such node is free, take one from another shard, provided that the other shard can get
        a substitute first. This spreads the nodes of a single new host over different shards.
        """
        taken = {node.domain for node in kept}
        left = Counter(node.domain for node in self._free if node.domain not in taken)
        if left:
            node = max(self._free, key=lambda node: left[node.domain])
            self._free.remove(node)
            self._attach(node, master)
            return True
        for donor, shard in self.shards.items():
            for node in [] if donor in visited else _list_movable(donor, shard):
                rest = [other for other in shard if other is not node]
                if node.domain not in taken:
                    visited.add(donor)
                    if self._fill_apart(donor, rest, visited):
                        shard.remove(node)
                        self._attach(node, master)
                        return True
        return False

    def _attach(self, node: PlacedNode, master: str) -> None:
        self.shards[master].append(node)
        self._steps.append(Attachment(node.id, master))

    def finish(self) -> list[Attachment]:
        """Attach the leftover nodes as extra replicas, and return all steps."""
        for node in self._free:
            if node.master not in self.shards:

                def cost(master: str, domain: str = node.domain) -> tuple[bool, int]:
                    shard = self.shards[master]
                    return any(other.domain == domain for other in shard), len(shard)

                self._attach(node, min(self.shards, key=cost))
        return self._steps


def _list_movable(master: str, shard: Sequence[PlacedNode]) -> list[PlacedNode]:
    return [node for node in shard if node.is_up and node.id != master]
