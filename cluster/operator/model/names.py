"""Resolves the node names that an operator types on the command line.

A node is named by its ID, a prefix of its ID, `host:port`, a port alone, or a host alone. A port
alone refers to the host of the entry node.
"""

from __future__ import annotations

import contextlib
from difflib import get_close_matches
from typing import Final

from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.model.topology import Member, Topology
from sentrio.node.client.address import Address
from sentrio.node.client.errors import Unreachable
from sentrio.node.client.url import parse_address_or_url
from sentrio.node.system.network import find_addresses

MIN_ID_PREFIX_LENGTH: Final = 4
"""Shorter prefixes of a node ID are not accepted as names."""


async def find_node(topology: Topology, text: str) -> str:
    """Return the ID of the node with this name, even if the node does not answer.

    Raises Refused if no node or several nodes have the name.
    """
    text = text.strip()
    found = match_nodes(topology, text)
    if not found:
        # The operator may use a name, such as localhost, where the nodes use an IP address.
        with contextlib.suppress(ValueError, Unreachable):
            named = parse_address_or_url(text)
            if named.host:
                named = Address(await resolve_host(named.host), named.port)
                found = match_nodes(topology, str(named))
    if len(found) == 1:
        return found[0]
    if found:
        names = ", ".join(map(topology.name, found))
        raise Refused(
            f"'{text}' matches {len(found)} nodes: {names}. Use host:port, or more of the ID."
        )
    if "://" in text:  # Do not echo the URL, since it may contain a password.
        raise Refused("Only ENTRY may be a URL. Name this node by its ID or by host:port.")
    close = suggest_name(topology, text)
    raise Refused(
        f"The cluster has no node '{text}'."
        + (f" Did you mean '{close}'?" if close else "")
        + " Use an ID, the beginning of one, host:port, or a port alone."
    )


async def find_member(topology: Topology, text: str) -> Member:
    """Return the reachable node with this name.

    Raises Refused if the node does not answer, or if :func:`find_node` does not find it.
    """
    node_id = await find_node(topology, text)
    if node_id not in topology.members:
        reason = topology.reasons.get(node_id, "unreachable")
        raise Refused(f"Node {topology.name(node_id)} does not answer: {reason}")
    return topology.members[node_id]


async def find_master(topology: Topology, text: str) -> Member:
    """Return the master with this name.

    Raises Refused if the node is a replica, or if :func:`find_member` does not find it.
    """
    member = await find_member(topology, text)
    if not member.is_master:
        raise Refused(
            f"{member.name} is not a master, but a replica of {topology.name(member.me.master)}."
        )
    return member


def match_nodes(topology: Topology, text: str) -> list[str]:
    """Return the IDs of all nodes that have this name."""
    addresses = list_addresses(topology)
    if text.lower() in addresses:
        return [text.lower()]
    wanted = set()
    with contextlib.suppress(ValueError):
        named = parse_address_or_url(text)
        wanted = {named.on(host) for host, _ in addresses.get(topology.entry, ())}
    return [
        node_id
        for node_id, known in addresses.items()
        if (len(text) >= MIN_ID_PREFIX_LENGTH and node_id.startswith(text.lower()))
        or any(address in wanted or address.host == text != "" for address in known)
    ]


def list_addresses(topology: Topology) -> dict[str, set[Address]]:
    """Return the addresses by which each node is known, by node ID."""
    lines = {member.id: member.me for member in topology.members.values()} | topology.absent
    addresses = {
        node_id: {line.address, Address(line.hostname or line.address.host, line.address.port)}
        for node_id, line in lines.items()
    }
    for member in topology.members.values():
        addresses[member.id].add(member.address)
    return addresses


def suggest_name(topology: Topology, text: str) -> str:
    """Return the closest node name of the same form (port, address, ID or host), or ""."""
    names: list[str] = []
    for node_id, known in list_addresses(topology).items():
        if text.isdecimal():
            names += [str(address.port) for address in known]
        elif ":" in text:
            names += map(str, known)
        else:
            names += [node_id[: len(text)], *(address.host for address in known)]
    return next(iter(get_close_matches(text, names, 1)), "")


async def resolve_host(host: str) -> str:
    """Return a host's IP address, since CLUSTER MEET accepts no names. Raises Unreachable."""
    try:
        found = await find_addresses(host)
    except OSError as error:
        raise Unreachable(f"{host}: {error.strerror or error}") from None
    # Prefer IPv4 where a name has both kinds of address: most clusters use it.
    return min(found, key=lambda address: ":" in address)
