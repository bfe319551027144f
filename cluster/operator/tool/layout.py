"""Plans a new cluster: its masters, their slots, and anti-affine placement of replicas.

The rules are redis-cli's, without its random choices. The same nodes in the same order always get
the same layout, so an interrupted `create` can be run again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from sentrio.cluster.operator.deployment.errors import Refused
from sentrio.node.client.address import Address
from sentrio.node.protocol.slots import SLOTS

MIN_MASTERS: Final = 3
SAME_HOST_COST: Final = 10000
"""The cost of a replica on its master's host. Two replicas on one host cost 1."""


@dataclass(frozen=True, slots=True)
class Assignment:
    """The planned role of a node: a master with ``slots``, or a replica of ``master``."""

    address: Address
    slots: range | None = None
    master: Address | None = None


def plan_layout(
    nodes: Sequence[Address], replicas: int, min_masters: int = MIN_MASTERS
) -> list[Assignment]:
    """Return the role of each node, masters first. Raises Refused if there are too few nodes.

    ``min_masters`` may be lowered if sentinels monitor the cluster.
    """
    if len(set(nodes)) != len(nodes):
        raise Refused("A node is listed twice. Name each node once.")
    count = len(nodes) // (replicas + 1)
    if count < min_masters:
        raise Refused(
            f"A cluster needs at least {min_masters} masters. With {replicas} replicas each, "
            f"that takes {min_masters * (replicas + 1)} nodes, but only {len(nodes)} are given."
        )
    mixed = _interleave(nodes)
    masters = mixed[:count]
    groups: list[list[Address]] = [[] for _ in masters]
    waiting = mixed[count:]
    # Each master gets one replica in turn, so that spare nodes go to different masters.
    turn = 0
    while waiting:
        index = turn % count
        group = [masters[index], *groups[index]]
        best = min(range(len(waiting)), key=lambda at: _cost([*group, waiting[at]]))
        groups[index].append(waiting.pop(best))
        turn += 1
    _spread(masters, groups)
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


def count_colocated(places: Sequence[Assignment]) -> int:
    """Return how many replicas are on their master's host."""
    return sum(
        place.master is not None and place.master.host == place.address.host for place in places
    )


def _interleave(nodes: Sequence[Address]) -> list[Address]:
    """Reorder the nodes so that the hosts take turns."""
    hosts: dict[str, list[Address]] = {}
    for node in nodes:
        hosts.setdefault(node.host, []).append(node)
    mixed: list[Address] = []
    while any(hosts.values()):
        mixed += [queue.pop(0) for queue in hosts.values() if queue]
    return mixed


def _cost(group: Sequence[Address]) -> int:
    """Return how unevenly a master (the first) and its replicas are spread over hosts."""
    hosts = Counter(node.host for node in group[1:])
    return hosts[group[0].host] * SAME_HOST_COST + sum(n - 1 for n in hosts.values())


def _spread(masters: Sequence[Address], groups: list[list[Address]]) -> None:
    """Exchange replicas between masters until no exchange improves the layout."""
    better = True
    while better:
        better = False
        for a in range(len(groups)):
            for b in range(a + 1, len(groups)):
                better |= _exchange(masters[a], groups[a], masters[b], groups[b])


def _exchange(m: Address, ours: list[Address], n: Address, theirs: list[Address]) -> bool:
    done = False
    for i in range(len(ours)):
        for j in range(len(theirs)):
            before = _cost([m, *ours]) + _cost([n, *theirs])
            ours[i], theirs[j] = theirs[j], ours[i]
            if _cost([m, *ours]) + _cost([n, *theirs]) < before:
                done = True
            else:
                ours[i], theirs[j] = theirs[j], ours[i]
    return done
