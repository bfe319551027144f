"""The topology of a cluster, merged from its nodes' views. Plain functions without I/O.

Theory of operation.  Each node has a view of the whole cluster. CLUSTER NODES returns it, with one
line per node. Views differ while the cluster changes, and the views of unreachable nodes are out of
date. :func:`merge` makes one :class:`MergedTopology` of all current views by these rules:

- A node's role, its master and the slots that it claims change only with a greater config epoch, or
  by the node's own decision. So among several lines about a node, the one with the greatest epoch
  counts, and among equal epochs the node's own line (``myself``).
- A slot belongs to the node that claims it with the greatest epoch. If two nodes have the same
  epoch, it belongs to the one with the smaller ID, because that one gets the next epoch when the
  nodes resolve the collision.
- A node that cannot be reached keeps its last known state until a current view has a line about it
  with the same or a greater epoch.
- The view of a node that was reset (CLUSTER RESET), or that has joined another cluster, is ignored.

Nodes are identified by their IDs. A node's address is the one that it reports itself, or else the
one that the other nodes report.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from typing import TYPE_CHECKING, Final

from sentrio.node.client.topology import NodeLine, View, parse_view
from sentrio.node.protocol.slots import ALL_SLOTS, find_ranges

if TYPE_CHECKING:
    from sentrio.catalog.topology import CatalogTopology

# How many of the newest CLUSTER NODES replies are merged in full. From older replies, only the
# node's line about itself is used: in a large cluster the remaining lines are redundant, and slow
# to process.
MAX_GOSSIP_VIEWS: Final = 16


class ReceivedView(View):
    """A node's parsed reply to CLUSTER NODES (its view), with details of how it was received.

    Nodes that are still in a handshake are left out. A node without an IP goes by its host name.
    The constructor takes the reply to CLUSTER NODES, and raises NotClusterNodes.
    """

    def __init__(self, reply: bytes | str) -> None:
        view = parse_view(reply)
        super().__init__(view.own, view.members())
        for line in self.lines.values():
            if line.host in ("", "?"):
                line.host = line.hostname
        self.reached: tuple[str, int] | None = None  # the IP and port at which the node answered
        # The reply and the link on which it arrived, kept so that an identical reply need not be
        # parsed again.
        self.text = b""
        self.link: object = None


def format_slots(slots: int) -> str:
    """Format a set of slots as CLUSTER NODES does. Bit n stands for slot n.

    >>> format_slots(0b100111)
    '0-2 5'
    """
    return " ".join(str(a) if a == b else f"{a}-{b}" for a, b in find_ranges(slots))


class MergedNode:
    """A node of a topology. Sets of slots are integers, with bit n set for slot n.

    ``claimed`` holds the slots that the node claims. ``slots`` holds the claimed slots that it
    owns, because no other node has a better claim. ``own`` says whether the node's state comes from
    its own line in CLUSTER NODES, which means that it is reachable and that no other node has newer
    information. ``failing`` says whether most of the other nodes flag it as failing.
    """

    __slots__ = (
        "claimed",
        "epoch",
        "failing",
        "host",
        "hostname",
        "id",
        "master",
        "own",
        "port",
        "slots",
    )

    def __init__(self, id: str, host: str, port: int) -> None:
        self.id = id
        self.host = host
        self.port = port
        self.hostname = ""
        self.master = ""  # the ID of a replica's master; "" for masters
        self.epoch = 0
        self.claimed = 0
        self.slots = 0
        self.own = False
        self.failing = False

    @property
    def is_master(self) -> bool:
        return not self.master

    def __repr__(self) -> str:
        role = f"replica of {self.master[:8]}" if self.master else "master"
        return f"<{self.id[:8]} {self.host}:{self.port} {role} {self.epoch}>"


class MergedTopology:
    """The nodes of a cluster by ID. Each slot has at most one owner."""

    def __init__(self, nodes: Mapping[str, MergedNode] | None = None) -> None:
        self.nodes = dict(nodes or {})

    @property
    def covered(self) -> int:
        """The slots that have an owner."""
        covered = 0
        for node in self.nodes.values():
            covered |= node.slots
        return covered

    def owners(self) -> list[MergedNode]:
        """Return the masters that own slots, in the order of their first slots."""
        found = [node for node in self.nodes.values() if node.slots]
        return sorted(found, key=lambda node: node.slots & -node.slots)

    def at(self, host: str, port: int) -> MergedNode | None:
        """Return the node at an address, or None.

        If several nodes are known at that address, prefer the reachable node.
        """
        found = [n for n in self.nodes.values() if n.port == port and n.host == host]
        return max(found, key=lambda node: node.own, default=None)

    def root(self, node: MergedNode) -> MergedNode | None:
        """Follow a node's chain of masters to the top. Return None if it is broken or circular."""
        for _ in range(len(self.nodes)):
            if not node.master:
                return node
            above = self.nodes.get(node.master)
            if above is None:
                return None
            node = above
        return None


def is_of_cluster(view: ReceivedView, known: Collection[str]) -> bool:
    """Return whether a CLUSTER NODES reply (view) is from the cluster of the ``known`` nodes.

    A node that was reset, or that has joined another cluster, knows none of the others. If no other
    nodes are known yet, any view belongs to the cluster.
    """
    others = [node_id for node_id in known if node_id != view.own.id]
    return not others or any(node_id in view.lines for node_id in others)


def merge(
    views: Mapping[str, ReceivedView], before: MergedTopology | None = None
) -> MergedTopology:
    """Merge the nodes' CLUSTER NODES replies (views), given by node ID, into a topology.

    ``before`` is the last known topology. The newest views must come last, and the caller must have
    removed views of other clusters. Without any view, the topology stays as it was.
    """
    old = before.nodes if before is not None else {}
    if not views:
        return MergedTopology(old)
    reported: dict[str, list[NodeLine]] = {node_id: [view.own] for node_id, view in views.items()}
    for view in _gossip(views):
        for line in view.lines.values():
            if line is not view.own:
                reported.setdefault(line.id, []).append(line)
    known = set().union(*(view.lines.keys() for view in views.values()))
    nodes: dict[str, MergedNode] = {}
    for node_id, lines in reported.items():
        nodes[node_id] = _merge_node(node_id, views.get(node_id), lines, old.get(node_id))
    for node_id in old.keys() - reported.keys():
        if node_id in known or not _is_forgotten(views, old):
            nodes[node_id] = _copy(old[node_id])
    _assign_slots(nodes.values())
    return MergedTopology(nodes)


def convert_catalog(catalog: CatalogTopology, *, is_tls: bool) -> MergedTopology:
    """Convert a catalog (the sentinels' list of a cluster's nodes and slots) to a topology.

    With ``is_tls``, the nodes' TLS ports are preferred.
    """
    nodes = {}
    for name, entry in catalog.nodes.items():
        port = (entry.tls_port or entry.port) if is_tls else (entry.port or entry.tls_port)
        node = nodes[name] = MergedNode(name, entry.ip, port)
        node.hostname = entry.hostname
        node.failing = name in catalog.failed
        node.own = not node.failing
        node.master = catalog.find_master(name, entry)
        shard = catalog.shards.get(entry.shard)
        if shard is not None:
            # The shard's entry overrides the node's own role. A replaced master stays in its shard
            # as a replica, and a master that has stepped down keeps the slots until it is replaced.
            node.master = "" if shard.master == name else shard.master
            node.epoch = shard.config_epoch
            node.slots = node.claimed = 0 if node.master else shard.slots
    return MergedTopology(nodes)


def find_outdated(views: Mapping[str, ReceivedView]) -> set[str]:
    """Return the IDs of the nodes whose CLUSTER NODES reply is stale, judging by another's.

    These nodes should be polled again.
    """
    outdated: set[str] = set()
    for view in _gossip(views):
        for line in view.lines.values():
            own = views.get(line.id)
            if own is not None and own is not view and _is_newer(line, own.own):
                outdated.add(line.id)
    return outdated


def _gossip(views: Mapping[str, ReceivedView]) -> list[ReceivedView]:
    """Return the newest CLUSTER NODES replies, the only ones used for lines about other nodes."""
    return list(views.values())[-MAX_GOSSIP_VIEWS:]


def _is_newer(line: NodeLine, own: NodeLine) -> bool:
    """Return whether a node's line in another node's CLUSTER NODES is newer than its own line.

    Only a node itself changes its epoch, so a greater epoch shows that the node has changed since
    it sent its own line. The exception is a replica that still has the same master: its line shows
    the master's epoch, which may grow although the replica is unchanged.
    """
    return line.epoch > own.epoch and (line.is_master or line.master != own.master)


def _merge_node(
    node_id: str, view: ReceivedView | None, lines: list[NodeLine], old: MergedNode | None
) -> MergedNode:
    """Merge all CLUSTER NODES lines about a node with its last known state, ``old``.

    ``view`` is the node's own reply to CLUSTER NODES, if there is one.
    """
    own = view.own if view is not None else None
    best = _choose(lines)
    if own is not None and not _is_newer(best, own):
        best = own
    node = MergedNode(node_id, *_locate(view, lines, old))
    others = [line for line in lines if line is not own]
    node.failing = sum(line.is_failing for line in others) * 2 > len(others)
    node.own = best is own
    named = own if own is not None else best
    node.hostname = named.hostname
    if own is None and old is not None and _outranks(old, best):
        node.master, node.epoch, node.claimed = old.master, old.epoch, old.claimed
    else:
        node.master, node.epoch, node.claimed = best.master, best.epoch, best.slots
    if node.master == node_id:
        node.master = ""
    return node


def _choose(lines: list[NodeLine]) -> NodeLine:
    """Return the newest CLUSTER NODES line about a node. Ties go to the most common content.

    The minority lines come from nodes that have not yet learned of the node's latest slot changes.
    """
    newest = max((line.epoch, line.is_master) for line in lines)
    candidates = [line for line in lines if (line.epoch, line.is_master) == newest]
    reported = Counter((line.slots, line.master) for line in candidates)
    return max(
        candidates, key=lambda line: (reported[line.slots, line.master], -line.slots, line.master)
    )


def _outranks(old: MergedNode, line: NodeLine) -> bool:
    """Return whether a node's last known state is newer than a CLUSTER NODES line about it.

    The result is always False for a node without slots, since such a node may become the replica of
    a master that has a smaller epoch.
    """
    return bool(old.claimed) and old.epoch > line.epoch


def _locate(
    view: ReceivedView | None, lines: list[NodeLine], old: MergedNode | None
) -> tuple[str, int]:
    """Return a node's host and port, or ("", 0) if they are unknown.

    Use the first of these that exists: the address that the node reports itself, the most common
    address in the lines that do not flag it as failing, the most common address in all lines, the
    address at which the node answered, and its last known address.
    """
    if view is not None and view.own.has_address:
        return view.own.host, view.own.port
    others = [line for line in lines if line.has_address]
    for group in ([line for line in others if not line.is_failing], others):
        places = Counter((line.host, line.port) for line in group)
        if places:
            return max(places, key=lambda place: (places[place], place))
    if view is not None and view.reached is not None:
        return view.reached
    if old is not None:
        return old.host, old.port
    return "", 0


def _is_forgotten(views: Mapping[str, ReceivedView], old: Mapping[str, MergedNode]) -> bool:
    """Return whether a node that is in no CLUSTER NODES reply (view) has left the cluster.

    The node counts as removed if at least half of the masters with slots have a current view. Fewer
    views would prove nothing, since they may all come from a minority partition.
    """
    owners = [node.id for node in old.values() if node.slots]
    return sum(node_id in views for node_id in owners) * 2 >= len(owners)


def _copy(node: MergedNode) -> MergedNode:
    copy = MergedNode(node.id, node.host, node.port)
    copy.hostname = node.hostname
    copy.master, copy.epoch, copy.claimed = node.master, node.epoch, node.claimed
    copy.failing = node.failing
    return copy


def _assign_slots(nodes: Collection[MergedNode]) -> None:
    """Assign each slot to the claiming master with the greatest epoch, then the smallest ID."""
    free = ALL_SLOTS
    claimants = [node for node in nodes if node.is_master and node.claimed]
    for node in sorted(claimants, key=lambda node: (-node.epoch, node.id)):
        node.slots = node.claimed & free
        free &= ~node.slots


class TopologyDiff:
    """The changes between two topologies, as lists of node IDs.

    ``gained`` and ``lost`` map node IDs to bitmasks of slots.
    """

    def __init__(self) -> None:
        self.added: list[str] = []
        self.removed: list[str] = []
        self.moved: list[str] = []  # now at another address
        self.promoted: list[str] = []  # was a replica, is a master
        self.demoted: list[str] = []  # was a master, is a replica
        self.repointed: list[str] = []  # replicas that now follow a different master
        self.gained: dict[str, int] = {}
        self.lost: dict[str, int] = {}

    def __bool__(self) -> bool:
        roles = self.promoted or self.demoted or self.repointed
        return bool(self.added or self.removed or self.moved or roles or self.gained or self.lost)


def compare(before: MergedTopology, after: MergedTopology) -> TopologyDiff:
    """Return the changes between two topologies."""
    found = TopologyDiff()
    found.added = sorted(after.nodes.keys() - before.nodes.keys())
    found.removed = sorted(before.nodes.keys() - after.nodes.keys())
    for node_id in sorted(before.nodes.keys() | after.nodes.keys()):
        old, new = before.nodes.get(node_id), after.nodes.get(node_id)
        had = old.slots if old is not None else 0
        has = new.slots if new is not None else 0
        if has & ~had:
            found.gained[node_id] = has & ~had
        if had & ~has:
            found.lost[node_id] = had & ~has
        if old is None or new is None:
            continue
        if (old.host, old.port) != (new.host, new.port):
            found.moved.append(node_id)
        if old.master != new.master:
            if not new.master:
                found.promoted.append(node_id)
            elif not old.master:
                found.demoted.append(node_id)
            else:
                found.repointed.append(node_id)
    return found


def count_agreeing(views: Iterable[ReceivedView], node_id: str, slots: int) -> tuple[int, int]:
    """Count the CLUSTER NODES replies (views) in which a node is a master with all these slots.

    Return that number, and the number of all views. The node's own view is not counted.
    """
    agreeing = asked = 0
    for view in views:
        if view.own.id == node_id:
            continue
        asked += 1
        line = view.lines.get(node_id)
        if line is not None and line.is_master and line.slots & slots == slots:
            agreeing += 1
    return agreeing, asked
