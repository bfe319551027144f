"""Finds the failovers that would spread a cluster's masters evenly over its hosts."""

from __future__ import annotations

from collections import Counter

from sentrio.cluster.operator.deployment.topology import Member, Topology


def plan_promotions(topology: Topology) -> list[Member]:
    """Return the replicas to promote, at most one of each shard.

    Masters accumulate on the hosts that were not the last to fail or restart. Each promotion moves
    a master to a host that has at least two fewer, by way of other hosts if it takes that.
    """
    shards = [
        [master, *(each for each in topology.replicas_of(master.id) if _is_ready(topology, each))]
        for master in topology.masters()
        if master.me.slots
    ]
    chosen = [shard[0] for shard in shards]
    while moves := _find_moves(shards, chosen):
        for number, member in moves:
            chosen[number] = member
    return [member for member in chosen if not member.is_master]


def _is_ready(topology: Topology, replica: Member) -> bool:
    is_excluded = replica.sync.takes_part and not replica.sync.is_eligible
    return topology.is_caught_up(replica.id) and not is_excluded and not replica.failed_commands


def _find_moves(shards: list[list[Member]], chosen: list[Member]) -> list[tuple[int, Member]]:
    """Return the shortest chain of changes of master that relieves a crowded host, if any does."""
    masters = Counter(member.address.host for member in chosen)
    for start, count in masters.most_common():
        chains: dict[str, list[tuple[int, Member]]] = {start: []}
        queue = [start]
        for host in queue:
            if masters[host] <= count - 2:
                return chains[host]
            for number, shard in enumerate(shards):
                for member in shard if chosen[number].address.host == host else ():
                    if member.address.host not in chains:
                        chains[member.address.host] = [*chains[host], (number, member)]
                        queue.append(member.address.host)
    return []
