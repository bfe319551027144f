"""The shapes of partitions: which packets each of them stops."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from itertools import product
from typing import Final, Generic, TypeVar

from sentrio.cluster.operator.chaos.schedule import PARTITION

H = TypeVar("H")

MINORITY: Final = "minority"
REJECT: Final = "reject"
BRIDGE: Final = "bridge"
NO_PEERS: Final = "no-peers"
ONLY_PEERS: Final = "only-peers"
INBOUND: Final = "inbound"
OUTBOUND: Final = "outbound"
SHAPES: Final = {
    PARTITION: "the server and half of the clients are cut off from all others",
    MINORITY: "the same, with a sentinel on their side",
    REJECT: "the same as `partition`, by a firewall that refuses and resets connections",
    BRIDGE: "partial: the same as `partition`, but one peer reaches both sides",
    NO_PEERS: "partial: the server reaches everything but its peers",
    ONLY_PEERS: "partial: the server reaches only its peers and the clients",
    INBOUND: "one-way: packets from other servers to the server are dropped",
    OUTBOUND: "one-way: packets from the server to other servers are dropped",
}
"""A node's peers are the other nodes of its shard, and a sentinel's the other sentinels."""


@dataclass(frozen=True, slots=True)
class HostMap(Generic[H]):
    """The hosts of a deployment. ``far_clients`` share the side of those that are cut off."""

    shards: Sequence[Sequence[H]]
    sentinels: Sequence[H]
    near_clients: H
    far_clients: H

    def list_blocked(self, shape: str, victims: Collection[H]) -> set[tuple[H, H]]:
        """Return the senders and receivers between which a partition lets no packet pass."""
        groups = [*self.shards, self.sentinels]
        servers = {host for group in groups for host in group}
        peers = {host: [h for h in group if h != host] for group in groups for host in group}
        if shape == INBOUND:
            return set(product(servers - {*victims}, victims))
        if shape == OUTBOUND:
            return set(product(victims, servers - {*victims}))
        if shape == NO_PEERS:
            cut = {(victim, peer) for victim in victims for peer in peers[victim]}
        elif shape == ONLY_PEERS:
            cut = {(v, other) for v in victims for other in servers - {v, *peers[v]}}
        else:
            side = {*victims, self.far_clients}
            if shape == MINORITY and side.isdisjoint(self.sentinels):
                side.update(self.sentinels[:1])
            others = {*servers, self.near_clients} - side
            if shape == BRIDGE:
                others -= {peers[victim][-1] for victim in victims}
            cut = set(product(side, others))
        return cut | {(receiver, sender) for sender, receiver in cut}
