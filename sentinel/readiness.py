"""Decides when a sentinel that has started can stand in for another one of its cluster.

A rolling restart stops the next sentinel as soon as this one is ready. That this one reaches the
others proves nothing, because DNS may still give them its former address. So only requests that
have arrived count.
"""

from __future__ import annotations

from collections.abc import Iterator

from sentrio.sentinel.monitor.state import S_DOWN, MonitoredCluster, SentinelState
from sentrio.sentinel.votes import VoteCommands


class SentinelReadiness:
    """Delays a sentinel's first readiness. Later failures of other processes do not affect it."""

    def __init__(self, state: SentinelState, votes: VoteCommands) -> None:
        self._state = state
        self._votes = votes
        self._has_joined = False

    def find_unready_reason(self) -> str:
        """Return what this sentinel still waits for since its start, or an empty string."""
        if not self._has_joined:
            for cluster in self._state.clusters.values():
                for reason in self._list_reasons(cluster):
                    return reason
            self._has_joined = True
        return ""

    def _list_reasons(self, cluster: MonitoredCluster) -> Iterator[str]:
        state = self._state
        callers = set(self._votes.nodes.values())
        # Until a node calls, the catalog may be outdated, and live nodes may seem to be down.
        if callers.isdisjoint(cluster.topology.nodes) or not state.has_catalog(cluster.catalog):
            yield f"no node of {cluster.name} has reached this sentinel yet"
            return
        for node in cluster.instances():
            if node.node_id not in callers and not node.has(S_DOWN):
                yield f"the node {node.address} has not reached this sentinel yet"
        voters = state.catalogs[cluster.catalog].catalog.voters
        if state.acceptor.voter not in voters:
            yield f"this sentinel does not vote on the catalog of {cluster.name} yet"
        # Together with this sentinel, all but one of these peers are still a majority.
        needed = min(len(voters) // 2 + 1, len(voters) - 1)
        runs = set(self._votes.runs.values())
        for master in cluster.masters():
            links = [peer.link for peer in master.peers.values() if not peer.has(S_DOWN)]
            count = sum(link.commands_open and link.has_direct_hello for link in links)
            if count < needed:
                yield f"{count} other sentinels are in contact with this one, and {needed} must be"
            record = master.record
            if master.has(S_DOWN):
                continue
            if record is None or state.acceptor.voter not in record.voters:
                yield f"this sentinel does not vote on the in-sync set of {master.name} yet"
                continue
            for member in record.members:
                if member.run not in runs:
                    yield f"the node {member.name} has not reached this sentinel yet"
