"""Clusters for the tests of the tool, described as their nodes report them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from sentrio.cluster.operator.model.ranges import format_ranges
from sentrio.cluster.operator.model.topology import Member, Topology
from sentrio.node.client.address import Address
from sentrio.node.client.topology import parse_view


def node_id(number: int) -> str:
    """Return the ID of the node with this number."""
    return f"{number:040x}"


@dataclass(slots=True)
class Node:
    """A node. ``slots``, ``epoch`` and the open slots are what it reports of itself."""

    number: int
    slots: Iterable[int] = ()
    master: int | None = None
    epoch: int = 0
    migrating: Mapping[int, int] = field(default_factory=dict)
    importing: Mapping[int, int] = field(default_factory=dict)
    keys: int = 0
    host: str = "127.0.0.1"

    @property
    def id(self) -> str:
        """The node's ID."""
        return node_id(self.number)

    def line(self, by: Node) -> str:
        """Return its line in the CLUSTER NODES of a node, which may be itself."""
        flags = "master" if self.master is None else "slave"
        words = [
            self.id,
            f"{self.host}:{7000 + self.number}@{17000 + self.number}",
            f"myself,{flags}" if by is self else flags,
            "-" if self.master is None else node_id(self.master),
            "0",
            "0",
            str(self.epoch),
            "connected",
        ]
        if self.slots:
            words += format_ranges(self.slots).split(",")
        if by is self:
            words += [f"[{slot}->-{node_id(other)}]" for slot, other in self.migrating.items()]
            words += [f"[{slot}-<-{node_id(other)}]" for slot, other in self.importing.items()]
        return " ".join(words)


def member(node: Node, seen: Iterable[Node]) -> Member:
    """Return a node that answers, and that reports the nodes ``seen``."""
    text = "\n".join(other.line(node) for other in seen)
    return Member(Address(node.host, 7000 + node.number), parse_view(text), node.keys)


def topology(*nodes: Node) -> Topology:
    """Return a cluster in which every node reports all others correctly."""
    return Topology({node.id: member(node, nodes) for node in nodes})
