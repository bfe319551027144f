"""Plans the failovers that spread a cluster's masters over its hosts, or evacuate one host."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.model.topology import Member, Topology


def plan_promotions(topology: Topology, zones: Mapping[str, str] | None = None) -> list[Member]:
    """Return the replicas to promote to balance the masters, at most one for each shard.

    ``zones`` maps node IDs to zones. The masters become unbalanced because a host that fails or
    restarts loses its masters to the other hosts.

    Each step moves a master to a host that has at least two fewer masters, if necessary through a
    chain of failovers across other hosts. A difference of one master is enough if the target's zone
    has at least two fewer masters than the source's zone.
    """
    shards = _list_shards(topology)
    by_host = {m.address.host: (zones or {}).get(m.id, "") for m in topology.members.values()}
    chosen = [shard[0] for shard in shards]
    while moves := _find_moves(shards, chosen, by_host):
        for number, member in moves:
            chosen[number] = member
    return [member for member in chosen if not member.is_master]


def plan_evacuation(topology: Topology, host: str) -> list[Member]:
    """Return a replica on another host for each master on ``host``. Raises Refused."""
    shards = _list_shards(topology)
    masters = Counter(shard[0].address.host for shard in shards)
    promoted = []
    for master, *replicas in shards:
        if master.address.host == host:
            elsewhere = [replica for replica in replicas if replica.address.host != host]
            if not elsewhere:
                raise Refused(
                    f"{master.name} has no replica on another host that has all its data. Start "
                    "one, or wait until it has caught up."
                )
            promoted.append(min(elsewhere, key=lambda replica: masters[replica.address.host]))
            masters[promoted[-1].address.host] += 1
    return promoted


def _list_shards(topology: Topology) -> list[list[Member]]:
    """Return each master with slots, followed by the replicas that could replace it now."""
    return [
        [master, *(each for each in topology.replicas_of(master.id) if _is_ready(topology, each))]
        for master in topology.masters()
        if master.me.slots
    ]


def _is_ready(topology: Topology, replica: Member) -> bool:
    is_excluded = replica.sync.takes_part and not replica.sync.is_eligible
    return topology.is_caught_up(replica.id) and not is_excluded and not replica.failed_commands


def _find_moves(
    shards: list[list[Member]], chosen: list[Member], zones: Mapping[str, str]
) -> list[tuple[int, Member]]:
    """Return the shortest chain of failovers that takes a master off a crowded host or zone.

    ``chosen`` has the planned master of each shard. A failover is a shard's index and its new
    master.
    """
    masters = Counter(member.address.host for member in chosen)
    in_zone = Counter(zones[member.address.host] for member in chosen)
    for start, count in masters.most_common():
        chains: dict[str, list[tuple[int, Member]]] = {start: []}
        queue = [start]
        for host in queue:
            relieves_zone = in_zone[zones[host]] <= in_zone[zones[start]] - 2
            if masters[host] <= count - (1 if relieves_zone else 2):
                return chains[host]
            for number, shard in enumerate(shards):
                for member in shard if chosen[number].address.host == host else ():
                    if member.address.host not in chains:
                        chains[member.address.host] = [*chains[host], (number, member)]
                        queue.append(member.address.host)
    return []
