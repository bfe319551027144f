"""CLUSTER SLOTS and CLUSTER SHARDS: which nodes serve which slots.

Every client sends one of these commands when it connects, and all clients do so at once after a
failover. Replies are therefore cached. A reply depends only on a *snapshot*: a tuple of everything
that it contains. Taking a snapshot is cheap, however many ranges of slots there are. While the
snapshot equals the previous one, the encoded reply is sent again
(:class:`~sentrio.node.protocol.resp.CachedReply`). So a reply is encoded once after each change,
and not for each client. Where clients of different networks get different addresses, there is a
reply for each audience (:mod:`sentrio.node.protocol.client_addresses`).
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeAlias

from sentrio.cluster.member.endpoints import (
    ENDPOINT_HOSTNAME,
    ENDPOINT_IP,
    choose_host,
    find_endpoint,
)
from sentrio.cluster.protocol.slots import SlotRanges
from sentrio.cluster.protocol.state import FAIL, HANDSHAKE, MASTER, REPLICA, ClusterNode, State
from sentrio.node.protocol.client_addresses import Subnet
from sentrio.node.protocol.resp import CachedReply, Encoded, Map, Reply, encode

NodeEndpoint: TypeAlias = tuple[str, int, str, str, int]
"""A node's name, the kind of endpoint that clients get, its IP address, host name and port."""

SlotOwners: TypeAlias = tuple[SlotRanges, list[NodeEndpoint]]
"""Slots, and the nodes that serve them: the master first."""

ShardMember: TypeAlias = tuple[NodeEndpoint, int, bool, int, bytes]
"""A shard's node: its endpoint, TLS port, whether it is a master, its offset and its health."""

MAX_CACHED_AUDIENCES: Final = 16
"""The maximum number of audiences with cached replies.
"""


class _Replies:
    """The cached replies for one audience."""

    __slots__ = ("slots", "shards", "each_shard")

    def __init__(self) -> None:
        # One reply for clients without TLS and one for clients with TLS, since their ports differ.
        self.slots = (CachedReply(_encode_slots), CachedReply(_encode_slots))
        self.shards = CachedReply(_encode_array)
        self.each_shard: dict[str, CachedReply] = {}  # by the master's name


class TopologyEncoder:
    """Encodes and caches the replies to CLUSTER SLOTS and CLUSTER SHARDS.

    A reply depends on ``cluster-preferred-endpoint-type``, the client's audience and the RESP
    version. ``own_offset`` returns this node's replication offset.
    """

    __slots__ = ("_state", "_own_offset", "_uniform", "_by_audience")

    def __init__(self, state: State, own_offset: Callable[[], int]) -> None:
        self._state = state
        self._own_offset = own_offset
        self._uniform = _Replies()  # used when no node announces client-specific addresses
        self._by_audience: dict[str, _Replies] = {}  # oldest first

    def _replies_for(self, audience: Subnet | None) -> _Replies:
        if audience is None:
            return self._uniform
        cache = self._by_audience
        replies = cache.get(audience.text)
        if replies is None:
            if len(cache) >= MAX_CACHED_AUDIENCES:
                del cache[next(iter(cache))]
            replies = cache[audience.text] = _Replies()
        return replies

    def slots_reply(
        self, endpoint: int, protocol: int, tls: bool = False, audience: Subnet | None = None
    ) -> Encoded:
        """Return the reply to CLUSTER SLOTS.

        It lists each range, in order, as first slot, last slot, master and replicas. With ``tls``,
        it has the ports for TLS clients.
        """
        owners: list[SlotOwners] = []
        for node in self._state.nodes.values():
            if node.slot_count and node.flags & MASTER:
                endpoints = [_locate(node, endpoint, tls, audience)]
                if node.replicas:
                    endpoints += [
                        _locate(other, endpoint, tls, audience)
                        for other in node.replicas
                        if self._serves(other)
                    ]
                owners.append((node.slot_ranges, endpoints))
        return self._replies_for(audience).slots[tls].get(owners, protocol)

    def shards_reply(self, endpoint: int, protocol: int, audience: Subnet | None = None) -> Encoded:
        """Return the slots and nodes of each shard."""
        replies = self._replies_for(audience)
        # Offsets change with every write, so each shard's part of the reply is cached separately.
        before = replies.each_shard
        replies.each_shard = {}
        shards: list[bytes] = []
        for nodes in _group_by_shard(self._state):
            head = nodes[0]
            cache = before.get(head.name) or CachedReply(_encode_shard)
            replies.each_shard[head.name] = cache
            members = [self._describe(node, endpoint, audience) for node in nodes]
            shards.append(cache.get((head.slot_ranges, members), protocol).wire)
        return replies.shards.get(shards, protocol)

    def _offset_of(self, node: ClusterNode) -> int:
        return self._own_offset() if node is self._state.myself else node.offset

    def _serves(self, replica: ClusterNode) -> bool:
        """Return whether a replica is not marked as FAIL, and has received data from its master."""
        return not replica.flags & FAIL and self._offset_of(replica) != 0

    def _describe(self, node: ClusterNode, endpoint: int, audience: Subnet | None) -> ShardMember:
        offset = self._offset_of(node)
        health = b"online"
        if node.flags & FAIL:
            health = b"fail"
        elif node.flags & REPLICA and offset == 0:
            health = b"loading"
        resolved = find_endpoint(node, endpoint, audience)
        # If the node has no plain port or no TLS port, do not announce one to this audience either.
        port = resolved.port if node.port else 0
        tls_port = resolved.tls_port if node.tls_port else 0
        address = (node.name, resolved.kind, resolved.ip, node.hostname, port)
        return (address, tls_port, node.flags & MASTER != 0, offset, health)


def _group_by_shard(state: State) -> list[list[ClusterNode]]:
    """Return the nodes of each shard: its master, the master's replicas, and then the others.

    The others have the shard's ID, but neither slots nor that master. The usual one is a master
    that has failed and been replaced. A node with slots always heads a shard, since the shard IDs
    of Redis 7.0 nodes are only guesses.
    """
    members = [node for node in state.nodes.values() if not node.flags & HANDSHAKE]
    heads: dict[str, ClusterNode] = {}
    for node in members:
        if node.master is None and node.shard:
            rival = heads.get(node.shard)
            if rival is None or _rank_as_head(node) > _rank_as_head(rival):
                heads[node.shard] = node
    groups: dict[ClusterNode, list[ClusterNode]] = {}
    for node in members:
        if node.master is None and (node.slot_count or heads.get(node.shard, node) is node):
            groups[node] = state.shard_of(node)
    # Select these nodes before the loop adds groups. Such a group does not list its head's
    # replicas, so a test inside the loop would leave those replicas out of the reply.
    others = [node for node in members if node not in groups and node.master not in groups]
    for node in others:
        groups.setdefault(heads.get(node.shard, node), []).append(node)
    return list(groups.values())


def _rank_as_head(node: ClusterNode) -> tuple[bool, bool, bool, int]:
    return node.slot_count > 0, node.is_master, not node.failed, node.config_epoch


def _locate(node: ClusterNode, endpoint: int, tls: bool, audience: Subnet | None) -> NodeEndpoint:
    if audience is None:
        return (node.name, endpoint, node.ip, node.hostname, node.client_port(tls))
    resolved = find_endpoint(node, endpoint, audience)
    return (node.name, resolved.kind, resolved.ip, node.hostname, resolved.port_for(tls))


def _encode_slots(owners: list[SlotOwners], protocol: int) -> bytes:
    found: list[tuple[int, bytes]] = []
    for ranges, endpoints in owners:
        count = 2 + len(endpoints)
        nodes = b"".join([encode(_describe_endpoint(address), protocol) for address in endpoints])
        for first, last in ranges.pairs:
            found.append((first, b"*%d\r\n:%d\r\n:%d\r\n%b" % (count, first, last, nodes)))
    found.sort()
    return _encode_array([entry for _, entry in found], protocol)


def _describe_endpoint(address: NodeEndpoint) -> Reply:
    """Return a node as CLUSTER SLOTS lists it: host, port, ID and alternative addresses."""
    name, endpoint, ip, hostname, port = address
    extra: list[Reply] = []
    if endpoint != ENDPOINT_IP:  # the IP address is included even if it is unknown
        extra += [b"ip", ip.encode()]
    if endpoint != ENDPOINT_HOSTNAME and hostname:
        extra += [b"hostname", hostname.encode()]
    host = choose_host(endpoint, ip, hostname)
    return [None if host is None else host.encode(), port, name.encode(), Map(extra)]


def _encode_array(items: list[bytes], protocol: int) -> bytes:
    return b"*%d\r\n%b" % (len(items), b"".join(items))


def _encode_shard(snapshot: tuple[SlotRanges, list[ShardMember]], protocol: int) -> bytes:
    ranges, members = snapshot
    nodes = [_describe_member(member) for member in members]
    return encode(Map([b"slots", Encoded(ranges.wire), b"nodes", nodes]), protocol)


def _describe_member(member: ShardMember) -> Reply:
    address, tls_port, is_master, offset, health = member
    name, endpoint, ip, hostname, port = address
    items: list[Reply] = [b"id", name.encode()]
    if port:
        items += [b"port", port]
    if tls_port:
        items += [b"tls-port", tls_port]
    host = choose_host(endpoint, ip, hostname) or ""
    items += [b"ip", ip.encode(), b"endpoint", host.encode()]
    if hostname:
        items += [b"hostname", hostname.encode()]
    items += [b"role", b"master" if is_master else b"replica"]
    items += [b"replication-offset", offset, b"health", health]
    return Map(items)
