"""Nodes in the format of CLUSTER NODES and of the cluster configuration file (nodes.conf).

A line has these fields: name, ``ip:port@busport,hostname`` (with more fields in the file), flags,
master, when the unanswered ping was sent, when the last pong was received, config epoch, state of
the link, slots. Ranges of slots are ``first-last``. This node's line also has its open slots:
``[slot->-node]`` is migrating to a node, and ``[slot-<-node]`` is being imported from one.
"""

# Compiled by mypyc.
from __future__ import annotations

from sentrio.cluster.member.endpoints import ENDPOINT_IP, find_host_and_port
from sentrio.cluster.protocol.slots import SlotRanges
from sentrio.cluster.protocol.state import HANDSHAKE, ClusterNode, State, slot_bits
from sentrio.node.protocol.client_addresses import Subnet
from sentrio.node.protocol.slots import find_ranges


def describe_address(
    node: ClusterNode, aux: bool, tls: bool = False, audience: Subnet | None = None
) -> str:
    """Return the address field of a node's line. With ``tls``, it has the TLS port.

    ``aux`` adds the fields that only the configuration file has.
    """
    host, port = find_host_and_port(node, ENDPOINT_IP, audience, tls)
    text = f"{host}:{port}@{node.bus_port}"
    if node.hostname or aux:
        text += f",{node.hostname}"
    if aux:
        text += f",tcp-port={node.port}" if tls else f",tls-port={node.tls_port}"
        if node.human_name:
            text += f",nodename={node.human_name}"
        text += f",shard-id={node.shard}"
    return text


def describe_node(
    state: State,
    node: ClusterNode,
    aux: bool = False,
    tls: bool = False,
    audience: Subnet | None = None,
) -> str:
    """Return a node's line, without the line break.

    ``aux`` selects the format of the configuration file, and ``tls`` the ports for TLS clients.
    ``audience`` is the subnet of the clients that the line is for.
    """
    # The file omits nodes in a handshake, so it must not refer to them.
    hidden = HANDSHAKE if aux else 0
    head = node.master
    master = head.name if head is not None and not head.flags & hidden else "-"
    ranges = node.slot_ranges
    if aux and state.unclaimed and node.slot_count:
        # The file format cannot mark slots that their owner no longer claims, so save them as
        # unassigned.
        bits = slot_bits(node.slots)
        if bits & state.unclaimed:
            ranges = SlotRanges(find_ranges(bits & ~state.unclaimed))
    # In a large cluster, nodes link only to some of their peers (`LinkPolicy`). A node that is
    # deliberately left without a link is shown as connected, unless it has failed.
    is_unneeded = node.link is None and not node.ping_sent and not node.failed and node.has_address
    connected = node is state.myself or is_unneeded or (node.link is not None and node.link.open)
    epoch = node.master.config_epoch if node.master is not None else node.config_epoch
    line = (
        f"{node.name} {describe_address(node, aux, tls, audience)} {node.describe_flags()} {master}"
        f" {node.ping_sent} {node.pong_received} {epoch}"
        f" {'connected' if connected else 'disconnected'}{ranges.text}"
    )
    if node is state.myself and (state.migrating or state.importing):
        words = [f" [{slot}->-{to.name}]" for slot, to in _sort_slots(state.migrating, hidden)]
        words += [
            f" [{slot}-<-{source.name}]" for slot, source in _sort_slots(state.importing, hidden)
        ]
        line += "".join(words)
    return line


def _sort_slots(table: dict[int, ClusterNode], hidden: int) -> list[tuple[int, ClusterNode]]:
    """Return sorted (slot, peer) pairs, omitting peers that have any of the ``hidden`` flags."""
    return [(slot, table[slot]) for slot in sorted(table) if not table[slot].flags & hidden]


def describe_nodes(
    state: State, aux: bool = False, tls: bool = False, audience: Subnet | None = None
) -> str:
    """Return a line for each node. In the file (``aux``), nodes in a handshake are left out."""
    return "".join(
        f"{describe_node(state, node, aux, tls, audience)}\n"
        for node in state.nodes.values()
        if not (aux and node.in_handshake)
    )
