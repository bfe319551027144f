"""The expected replies to CLUSTER SLOTS and CLUSTER SHARDS, recomputed at each call.

A node caches parts of its replies. Nothing is cached here, so the two can be compared.
"""

from __future__ import annotations

from ipaddress import ip_address, ip_network
from itertools import groupby

from sentrio.cluster.member.commands.topology import TopologyEncoder
from sentrio.cluster.member.endpoints import ENDPOINT_HOSTNAME, ENDPOINT_IP
from sentrio.cluster.protocol.state import ClusterNode, State
from sentrio.node.protocol.resp import Map, Reply, encode


def check_topology(
    topology: TopologyEncoder, state: State, endpoint: int, offset: int, client: str = "10.0.0.1"
) -> None:
    """Assert that a node's replies match its state. ``offset`` is its own replication offset.

    ``client`` is the IP address of the client that asks.
    """
    audience = state.audiences.find(f"{client}:1".encode()) if state.audiences else None
    runs = list_runs(state)
    slots = list_slots(state, runs, endpoint, offset, client)
    shards = list_shards(state, runs, endpoint, offset, client)
    for protocol in (2, 3):
        told = topology.slots_reply(endpoint, protocol, audience=audience)
        assert told.wire == encode(slots, protocol)
        told = topology.shards_reply(endpoint, protocol, audience)
        assert told.wire == encode(shards, protocol)


class View:
    """A node as a client sees it."""

    def __init__(self, node: ClusterNode, endpoint: int, client: str) -> None:
        address = ip_address(client)
        told = node.client_addresses
        own = told.ipv4 if address.version == 4 else told.ipv6
        self.node = node
        self.endpoint = endpoint
        self.ip = own or node.ip
        self.port = told.port or node.port
        self.tls_port = told.tls_port or node.tls_port
        networks = {route: ip_network(route.network.text) for route in told.routes}
        fitting = [route for route, network in networks.items() if address in network]
        if fitting:
            route = max(fitting, key=lambda route: networks[route].prefixlen)
            self.endpoint = ENDPOINT_IP if route.host else endpoint
            self.ip = route.host or node.ip
            self.port = route.port or node.port
            self.tls_port = route.tls_port or node.tls_port

    @property
    def host(self) -> bytes | None:
        """The host to connect to."""
        if self.endpoint == ENDPOINT_IP:
            return self.ip.encode()
        return (self.node.hostname or "?").encode() if self.endpoint == ENDPOINT_HOSTNAME else None

    def describe(self) -> Reply:
        """Return the node's part of an entry of CLUSTER SLOTS."""
        hostname = self.node.hostname.encode()
        further: list[Reply] = []
        if self.endpoint != ENDPOINT_IP:
            further += [b"ip", self.ip.encode()]
        if self.endpoint != ENDPOINT_HOSTNAME and hostname:
            further += [b"hostname", hostname]
        return [self.host, self.port, self.node.name.encode(), Map(further)]


def list_runs(state: State) -> list[tuple[int, int, ClusterNode]]:
    """Return (first, last, owner) for each range of slots that have the same owner."""
    runs: list[tuple[int, int, ClusterNode]] = []
    first = 0
    for owner, run in groupby(state.owners):
        end = first + len(list(run))
        if owner is not None:
            runs.append((first, end - 1, owner))
        first = end
    return runs


def list_slots(
    state: State, runs: list[tuple[int, int, ClusterNode]], endpoint: int, offset: int, client: str
) -> Reply:
    """Return an entry for each range of slots that a master has."""
    found: list[Reply] = []
    for first, last, owner in runs:
        if owner.is_master:
            entry: list[Reply] = [first, last, View(owner, endpoint, client).describe()]
            for replica in owner.replicas:
                known = offset if replica is state.myself else replica.offset
                if known and not replica.failed:
                    entry.append(View(replica, endpoint, client).describe())
            found.append(entry)
    return found


def group_nodes(state: State) -> list[list[ClusterNode]]:
    """Return each shard's master and its replicas, and then the other nodes with the shard's ID."""
    members = [node for node in state.nodes.values() if not node.in_handshake]
    masters = [node for node in members if node.master is None]

    def find_head(node: ClusterNode) -> ClusterNode:
        return min(
            (each for each in masters if node.shard and each.shard == node.shard),
            key=lambda each: (
                not each.slot_count,
                each.is_replica,
                each.failed,
                -each.config_epoch,
            ),
            default=node,
        )

    heads = [node for node in masters if node.slot_count or find_head(node) is node]
    rest = [node for node in members if node not in heads and node.master not in heads]
    groups = [
        [head, *head.replicas, *(node for node in rest if find_head(node) is head)]
        for head in heads
    ]
    return groups + [[node] for node in rest if find_head(node) is node]


def list_shards(
    state: State, runs: list[tuple[int, int, ClusterNode]], endpoint: int, offset: int, client: str
) -> Reply:
    """Return an entry for each shard."""
    shards: list[Reply] = []
    for head, *others in group_nodes(state):
        bounds: list[Reply] = []
        for first, last, owner in runs:
            if owner is head:
                bounds += [first, last]
        nodes: list[Reply] = []
        for node in (head, *others):
            known = offset if node is state.myself else node.offset
            health = b"fail" if node.failed else b"online"
            if node.is_replica and not node.failed and not known:
                health = b"loading"
            view = View(node, endpoint, client)
            fields: list[tuple[bytes, Reply]] = [
                (b"id", node.name.encode()),
                (b"port", node.port and view.port),
                (b"tls-port", node.tls_port and view.tls_port),
                (b"ip", view.ip.encode()),
                (b"endpoint", view.host or b""),
                (b"hostname", node.hostname.encode()),
                (b"role", b"master" if node.is_master else b"replica"),
                (b"replication-offset", known),
                (b"health", health),
            ]
            optional = (b"port", b"tls-port", b"hostname")
            shown = [field for field in fields if field[1] or field[0] not in optional]
            nodes.append(Map([part for field in shown for part in field]))
        shards.append(Map([b"slots", bounds, b"nodes", nodes]))
    return shards
