"""CLUSTER SLOTS and CLUSTER SHARDS: which nodes serve which slots.

Every client asks for this when it connects, and all at once after a failover, so replies are
reused. A reply depends only on a *snapshot*: a tuple of everything that it contains. Taking a
snapshot is cheap, however many ranges of slots there are. While it equals the last one, the encoded
reply is sent again (:class:`~sentrio.node.protocol.resp.CachedReply`). So a reply is encoded once
after each change, and not for each client. Where clients of different networks get different
addresses, there is a reply for each audience (:mod:`sentrio.node.protocol.client_addresses`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeAlias

from sentrio.cluster.machine.slots import SlotRanges
from sentrio.cluster.machine.state import FAIL, HANDSHAKE, MASTER, REPLICA, ClusterNode, State
from sentrio.cluster.mode.contacts import (
    ENDPOINT_HOSTNAME,
    ENDPOINT_IP,
    choose_endpoint,
    find_contact,
)
from sentrio.node.protocol.client_addresses import Subnet
from sentrio.node.protocol.resp import CachedReply, Encoded, Map, Reply, encode

Place: TypeAlias = tuple[str, int, str, str, int]
"""A node's name, the kind of endpoint that clients get, its IP address, host name and port."""

Holder: TypeAlias = tuple[SlotRanges, list[Place]]
"""Slots, and the nodes that serve them: the master first."""

Member: TypeAlias = tuple[Place, int, bool, int, bytes]
"""A node of a shard: its place, TLS port, whether it is a master, its offset and its health."""

MOST_AUDIENCES: Final = 16
"""For how many audiences replies are kept."""


class _Replies:
    """The replies for one audience."""

    __slots__ = ("slots", "shards", "each_shard")

    def __init__(self) -> None:
        # For clients without and with TLS, who use other ports.
        self.slots = (CachedReply(_encode_slots), CachedReply(_encode_slots))
        self.shards = CachedReply(_encode_array)
        self.each_shard: dict[str, CachedReply] = {}  # by the master's name


class TopologyEncoder:
    """Encodes the replies, for a ``cluster-preferred-endpoint-type``, an audience and a version of
    RESP.

    ``own_offset`` returns this node's replication offset.
    """

    __slots__ = ("_state", "_own_offset", "_uniform", "_by_audience")

    def __init__(self, state: State, own_offset: Callable[[], int]) -> None:
        self._state = state
        self._own_offset = own_offset
        self._uniform = _Replies()  # for all clients, if all get the same
        self._by_audience: dict[str, _Replies] = {}  # the one that was made last comes last

    def _replies_for(self, audience: Subnet | None) -> _Replies:
        if audience is None:
            return self._uniform
        kept = self._by_audience
        replies = kept.get(audience.text)
        if replies is None:
            if len(kept) >= MOST_AUDIENCES:
                del kept[next(iter(kept))]
            replies = kept[audience.text] = _Replies()
        return replies

    def tell_slots(
        self, endpoint: int, protocol: int, tls: bool = False, audience: Subnet | None = None
    ) -> Encoded:
        """Return for each range, in order: first slot, last slot, master, replicas.

        ``tls``: name the ports for clients with TLS.
        """
        holders: list[Holder] = []
        for node in self._state.nodes.values():
            if node.slot_count and node.flags & MASTER:
                places = [_locate(node, endpoint, tls, audience)]
                if node.replicas:
                    places += [
                        _locate(other, endpoint, tls, audience)
                        for other in node.replicas
                        if self._serves(other)
                    ]
                holders.append((node.slot_ranges, places))
        return self._replies_for(audience).slots[tls].get(holders, protocol)

    def tell_shards(self, endpoint: int, protocol: int, audience: Subnet | None = None) -> Encoded:
        """Return the slots and nodes of each shard."""
        replies = self._replies_for(audience)
        # Offsets change with every write, so each shard's part is kept separately.
        before = replies.each_shard
        replies.each_shard = {}
        shards: list[bytes] = []
        state = self._state
        for node in state.nodes.values():
            if not node.flags & HANDSHAKE and (not node.flags & REPLICA or node.master is None):
                kept = replies.each_shard[node.name] = before.get(node.name) or CachedReply(
                    _encode_shard
                )
                members = [
                    self._describe(member, endpoint, audience) for member in state.shard_of(node)
                ]
                shards.append(kept.get((node.slot_ranges, members), protocol).wire)
        return replies.shards.get(shards, protocol)

    def _offset_of(self, node: ClusterNode) -> int:
        return self._own_offset() if node is self._state.myself else node.offset

    def _serves(self, replica: ClusterNode) -> bool:
        """Return whether a replica is reachable and has loaded its data."""
        return not replica.flags & FAIL and self._offset_of(replica) != 0

    def _describe(self, node: ClusterNode, endpoint: int, audience: Subnet | None) -> Member:
        offset = self._offset_of(node)
        health = b"online"
        if node.flags & FAIL:
            health = b"fail"
        elif node.flags & REPLICA and offset == 0:
            health = b"loading"
        contact = find_contact(node, endpoint, audience)
        # A port that the node does not have is not announced either.
        port = contact.port if node.port else 0
        tls_port = contact.tls_port if node.tls_port else 0
        place = (node.name, contact.kind, contact.ip, node.hostname, port)
        return (place, tls_port, node.flags & MASTER != 0, offset, health)


def _locate(node: ClusterNode, endpoint: int, tls: bool, audience: Subnet | None) -> Place:
    if audience is None:
        return (node.name, endpoint, node.ip, node.hostname, node.client_port(tls))
    contact = find_contact(node, endpoint, audience)
    return (node.name, contact.kind, contact.ip, node.hostname, contact.port_for(tls))


def _encode_slots(holders: list[Holder], protocol: int) -> bytes:
    found: list[tuple[int, bytes]] = []
    for ranges, places in holders:
        count = 2 + len(places)
        nodes = b"".join([encode(_describe_place(place), protocol) for place in places])
        for first, last in ranges.pairs:
            found.append((first, b"*%d\r\n:%d\r\n:%d\r\n%b" % (count, first, last, nodes)))
    found.sort()
    return _encode_array([entry for _, entry in found], protocol)


def _describe_place(place: Place) -> Reply:
    """Return the host and port for clients, the node's name, and its other hosts."""
    name, endpoint, ip, hostname, port = place
    further: list[Reply] = []
    if endpoint != ENDPOINT_IP:  # included even if it is unknown
        further += [b"ip", ip.encode()]
    if endpoint != ENDPOINT_HOSTNAME and hostname:
        further += [b"hostname", hostname.encode()]
    host = choose_endpoint(endpoint, ip, hostname)
    return [None if host is None else host.encode(), port, name.encode(), Map(further)]


def _encode_array(items: list[bytes], protocol: int) -> bytes:
    return b"*%d\r\n%b" % (len(items), b"".join(items))


def _encode_shard(snapshot: tuple[SlotRanges, list[Member]], protocol: int) -> bytes:
    ranges, members = snapshot
    nodes = [_describe_member(member) for member in members]
    return encode(Map([b"slots", Encoded(ranges.wire), b"nodes", nodes]), protocol)


def _describe_member(member: Member) -> Reply:
    place, tls_port, is_master, offset, health = member
    name, endpoint, ip, hostname, port = place
    items: list[Reply] = [b"id", name.encode()]
    if port:
        items += [b"port", port]
    if tls_port:
        items += [b"tls-port", tls_port]
    host = choose_endpoint(endpoint, ip, hostname) or ""
    items += [b"ip", ip.encode(), b"endpoint", host.encode()]
    if hostname:
        items += [b"hostname", hostname.encode()]
    items += [b"role", b"master" if is_master else b"replica"]
    items += [b"replication-offset", offset, b"health", health]
    return Map(items)
