"""Plans a new cluster: its masters, their slots, and anti-affine placement of replicas.

The rules are redis-cli's, without its random choices. The same nodes in the same order always get
the same layout, so an interrupted `create` can be run again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import combinations, product
from typing import Final

from sentrio.cluster.operator.model.errors import Refused
from sentrio.node.client.address import Address
from sentrio.node.protocol.slots import SLOTS

MIN_MASTERS: Final = 3
SAME_DOMAIN_COST: Final = 10000
"""The penalty for a replica in its master's failure domain (zone or host). By comparison, the
penalty for two replicas in one domain is 1.
"""


@dataclass(frozen=True, slots=True)
class Assignment:
    """The planned role of a node: a master with ``slots``, or a replica of ``master``."""

    address: Address
    slots: range | None = None
    master: Address | None = None


Domains = Mapping[Address, str]
"""The failure domain of each node: its `availability-zone`, or else its host."""


def check_size(nodes: Sequence[Address], replicas: int, min_masters: int = MIN_MASTERS) -> None:
    """Raise Refused if there are too few different nodes.

    ``min_masters`` may be lowered if sentinels monitor the cluster.
    """
    if len(set(nodes)) != len(nodes):
        raise Refused("A node is listed twice. Name each node once.")
    if len(nodes) // (replicas + 1) < min_masters:
        raise Refused(
            f"A cluster needs at least {min_masters} masters. With {replicas} replicas each, "
            f"that takes {min_masters * (replicas + 1)} nodes, but only {len(nodes)} are given."
        )


def plan_layout(domains: Domains, replicas: int) -> list[Assignment]:
    """Return the role of each node in ``domains``, masters first."""
    count = len(domains) // (replicas + 1)
    mixed = _interleave(domains)
    masters = mixed[:count]
    groups: list[list[Address]] = [[] for _ in masters]
    waiting = mixed[count:]
    # Each master gets one replica in turn, so that spare nodes go to different masters.
    turn = 0
    while waiting:
        index = turn % count
        group = [masters[index], *groups[index]]
        best = min(range(len(waiting)), key=lambda at: _cost([*group, waiting[at]], domains))
        groups[index].append(waiting.pop(best))
        turn += 1
    _spread(masters, groups, domains)
    places = [
        Assignment(master, slots=share)
        for master, share in zip(masters, split_slots(count), strict=True)
    ]
    for master, group in zip(masters, groups, strict=True):
        places += [Assignment(replica, master=master) for replica in group]
    return places


def split_slots(count: int) -> list[range]:
    """Divide all slots into ``count`` ranges of nearly equal size.

    >>> split_slots(3)
    [range(0, 5461), range(5461, 10923), range(10923, 16384)]
    """
    share = SLOTS / count
    ends = [int(share * (n + 1) + 0.5) for n in range(count)]
    return [range(a, b) for a, b in zip([0, *ends], [*ends[:-1], SLOTS], strict=False)]


def count_colocated(places: Sequence[Assignment], domains: Domains) -> int:
    """Return how many replicas are in the same failure domain as their master."""
    return sum(
        place.master is not None and domains[place.master] == domains[place.address]
        for place in places
    )


def _interleave(domains: Domains) -> list[Address]:
    """Return the nodes in round-robin order of their failure domains."""
    queues: dict[str, list[Address]] = {}
    for node, domain in domains.items():
        queues.setdefault(domain, []).append(node)
    mixed: list[Address] = []
    while any(queues.values()):
        mixed += [queue.pop(0) for queue in queues.values() if queue]
    return mixed


def _cost(group: Sequence[Address], domains: Domains) -> int:
    """Return the penalty for shared failure domains in a shard. ``group[0]`` is the master."""
    counts = Counter(domains[node] for node in group[1:])
    return counts[domains[group[0]]] * SAME_DOMAIN_COST + sum(n - 1 for n in counts.values())


def _spread(masters: Sequence[Address], groups: list[list[Address]], domains: Domains) -> None:
    """Exchange replicas between masters until no exchange improves the layout."""

    def exchange(a: int, b: int) -> bool:
        def cost() -> int:
            return sum(_cost([masters[each], *groups[each]], domains) for each in (a, b))

        ours, theirs, done = groups[a], groups[b], False
        for i, j in product(range(len(ours)), range(len(theirs))):
            before = cost()
            ours[i], theirs[j] = theirs[j], ours[i]
            if cost() < before:
                done = True
            else:
                ours[i], theirs[j] = theirs[j], ours[i]
        return done

    better = True
    while better:
        better = False
        for a, b in combinations(range(len(groups)), 2):
            better |= exchange(a, b)
