"""The forms in which an operator names a node."""

from __future__ import annotations

import pytest

from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.model.names import find_master, find_member, find_node
from sentrio.cluster.operator.model.topology import Member, Topology
from sentrio.node.client.address import Address
from sentrio.node.client.topology import parse_view

ENTRY, NEIGHBOUR, FAR, DOWN = (
    start.ljust(40, "0") for start in ("aaaa1111", "aaaa2222", "7002cccc", "dddddddd")
)
LINES = (
    f"{ENTRY} 10.0.0.1:7000@17000,one.example {{0}}master - 0 0 1 connected 0-16383",
    f"{NEIGHBOUR} 10.0.0.1:7001@17001 {{1}}master - 0 0 2 connected",
    f"{FAR} 10.0.0.2:7001@17001 {{2}}slave {ENTRY} 0 0 1 connected",
    f"{DOWN} 10.0.0.3:7000@17000 master,fail - 0 0 3 disconnected",
)


def survey(host: str = "10.0.0.1") -> Topology:
    """Return the cluster as seen from the entry node, which was reached at ``host``."""
    members = {}
    for at, node_id in enumerate((ENTRY, NEIGHBOUR, FAR)):
        marks = ["myself," if at == other else "" for other in range(3)]
        view = parse_view("\n".join(line.format(*marks) for line in LINES))
        address = Address(host, 7000) if node_id == ENTRY else view.own.address
        members[node_id] = Member(address, view)
    down = members[ENTRY].view.lines[DOWN]
    return Topology(members, {DOWN: down}, {DOWN: "Connection refused"}, ENTRY)


@pytest.mark.parametrize(
    ("text", "node_id"),
    [
        (NEIGHBOUR, NEIGHBOUR),
        ("aaaa1", ENTRY),
        ("AAAA2222", NEIGHBOUR),
        (" 10.0.0.2:7001 ", FAR),
        ("one.example:7000", ENTRY),
        ("one.example", ENTRY),
        ("7000", ENTRY),  # not the node with this port on another host
        ("7001", NEIGHBOUR),
        ("7002", FAR),  # no port of the entry node's host, but the beginning of an ID
        ("10.0.0.3", DOWN),
        ("dddd", DOWN),
    ],
)
async def test_names(text: str, node_id: str) -> None:
    assert await find_node(survey(), text) == node_id


async def test_other_names_of_a_host() -> None:
    """An operator may say localhost where the nodes say 127.0.0.1."""
    cluster = survey("127.0.0.1")
    assert await find_node(cluster, "localhost:7000") == ENTRY
    assert await find_node(cluster, "7001") == NEIGHBOUR


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("aaaa", r"'aaaa' matches 2 nodes: 10.0.0.1:7000 \(aaaa1111\), 10.0.0.1:7001"),
        ("10.0.0.1", "matches 2 nodes.* Use host:port, or more of the ID"),
        ("aaa", "no node 'aaa'"),  # an ID takes four characters
        ("aaab1111", "no node 'aaab1111'. Did you mean 'aaaa1111'?"),
        ("7011", "Did you mean '7001'?"),
        ("10.0.0.22:7001", "Did you mean '10.0.0.2:7001'?"),
        ("one.exmaple", "Did you mean 'one.example'?"),
        ("", "no node ''"),
        ("x", "no node 'x'. Use an ID, the beginning of one, host:port, or a port alone."),
    ],
)
async def test_ambiguous_or_unknown_node_name_is_refused(text: str, error: str) -> None:
    with pytest.raises(Refused, match=error.replace("?", r"\?")):
        await find_node(survey(), text)


async def test_unreachable_member_and_non_master_are_refused() -> None:
    with pytest.raises(Refused, match="does not answer: Connection refused"):
        await find_member(survey(), "10.0.0.3:7000")
    with pytest.raises(Refused, match=r"is not a master, but a replica of 10.0.0.1:7000"):
        await find_master(survey(), "7002")
