"""One node's view of the cluster (CLUSTER NODES), and the notation of slots."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from sentrio.node.client import topology
from sentrio.node.client.connection import Address
from sentrio.node.protocol.slots import SLOTS, iterate_slots


@dataclass(frozen=True, slots=True)
class NodeLine:
    """One line of CLUSTER NODES. ``master`` is empty for masters."""

    id: str
    address: Address
    bus_port: int
    hostname: str
    flags: frozenset[str]
    master: str
    epoch: int
    linked: bool
    slots: frozenset[int]

    @property
    def is_master(self) -> bool:
        """Whether the node is a master, with or without slots."""
        return "master" in self.flags

    @property
    def usable(self) -> bool:
        """Whether the node has an address at which it may answer."""
        return not self.flags & {"noaddr", "handshake"} and self.address.port > 0

    @property
    def failing(self) -> bool:
        """Whether the node with this view reports this one as failed or possibly failed."""
        return bool(self.flags & {"fail", "fail?"})


@dataclass(frozen=True, slots=True)
class View:
    """All lines by node ID, and the node's open slots, each with the ID of the other side."""

    myself: str
    nodes: dict[str, NodeLine]
    migrating: dict[int, str]
    importing: dict[int, str]

    @property
    def me(self) -> NodeLine:
        """The line of the node that has this view."""
        return self.nodes[self.myself]

    def known(self) -> dict[str, NodeLine]:
        """Return all members, without nodes whose handshake is not finished."""
        return {
            node_id: line for node_id, line in self.nodes.items() if "handshake" not in line.flags
        }

    def owner(self, slot: int) -> str:
        """Return the ID of the slot's owner in this view, or an empty one."""
        for node_id, line in self.nodes.items():
            if slot in line.slots:
                return node_id
        return ""

    def ownership(self) -> frozenset[tuple[str, frozenset[int]]]:
        """Return the slots of each owner, in a form that can be compared with other views."""
        return frozenset(
            (node_id, line.slots) for node_id, line in self.nodes.items() if line.slots
        )


def parse_view(text: str) -> View:
    """Parse the reply to CLUSTER NODES. Raises NotClusterNodes."""
    view = topology.parse_view(text)
    own, lines = view.own, view.lines.values()
    nodes = {line.id: _describe(line) for line in lines}
    return View(own.id, nodes, dict(own.migrating), dict(own.importing))


def _describe(line: topology.NodeLine) -> NodeLine:
    return NodeLine(
        id=line.id,
        address=Address(line.host, line.port),
        bus_port=line.bus_port,
        hostname=line.hostname,
        flags=line.flags - {"noflags"},
        master=line.master,
        epoch=line.epoch,
        linked=line.is_connected,
        slots=frozenset(iterate_slots(line.slots)),
    )


def parse_ranges(text: str) -> list[int]:
    """Return the slots of a text such as `0-99,200`, sorted. Raises ValueError."""
    slots: set[int] = set()
    for part in text.split(","):
        first, dash, last = part.partition("-")
        if not first.isdigit() or (dash and not last.isdigit()):
            raise ValueError(f"'{part}' is neither a slot nor a range of slots")
        low, high = int(first), int(last) if dash else int(first)
        if not low <= high < SLOTS:
            raise ValueError(f"'{part}' is not within 0-{SLOTS - 1}")
        slots.update(range(low, high + 1))
    return sorted(slots)


def list_ranges(slots: Iterable[int]) -> list[tuple[int, int]]:
    """Return the slots as ranges, including both ends."""
    ranges: list[tuple[int, int]] = []
    for slot in sorted(slots):
        if ranges and ranges[-1][1] == slot - 1:
            ranges[-1] = (ranges[-1][0], slot)
        else:
            ranges.append((slot, slot))
    return ranges


def format_ranges(slots: Iterable[int], most: int = 0) -> str:
    """Format slots as `0-99,200`, or `-` for none.

    ``most`` limits the number of ranges; the rest are counted.
    """
    ranges = list_ranges(slots)
    if not ranges:
        return "-"
    shown = ranges[:most] if most else ranges
    text = ",".join(str(a) if a == b else f"{a}-{b}" for a, b in shown)
    more = len(ranges) - len(shown)
    return f"{text} and {more} more" if more else text
