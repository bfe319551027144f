"""Decides which links a node of a large cluster opens.

Redis links every node with every other. With 100 nodes, setting up those 9,900 links takes longer
than the rest of the startup, and the catalog makes most of them unnecessary. So in a cluster of
more than `cluster-mesh-limit` nodes, a node opens a link only

- to the nodes of its own shard, and of a shard with which it exchanges slots;
- to a node that has opened a link to it;
- to random nodes until one has linked back, because a node learns its own address from an inbound
  link;
- to all nodes, while its clients are subscribed to anything, while it publishes the routers'
  addresses, for a change of users that all nodes must confirm, and while it is cut off from the
  sentinels. Such a node is *fully linked*.

A node thus has a link to every node that may want its published messages.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from sentrio.cluster.protocol.machine import Machine
    from sentrio.cluster.protocol.state import ClusterNode

# How long a node keeps its links to all other nodes after it last needed them.
FULLY_LINKED_TIMEOUT_MS: Final = 60_000
# How long a node that has just linked to all others waits for them to link back.
LINK_TIMEOUT_MS: Final = 2_000
# How long the sentinels may be silent before a node with an outdated copy of their catalog (the
# table of nodes and slots) links to all nodes. The time is long because the silence may be due to
# overload, and opening links adds more load.
MAX_SILENCE_MS: Final = 10_000


class LinkPolicy:
    """Decides which links this node opens.

    ``is_sparse`` is True while the node opens only the links that it needs, instead of a full mesh.
    :meth:`update` sets it.
    """

    def __init__(self, machine: Machine) -> None:
        self.is_sparse = False
        self._machine = machine
        self._state = machine.state
        self._fully_linked_since = 0
        self._fully_linked_until = 0
        self._shards: set[str] = set()  # the shards to whose nodes this node needs links

    @property
    def is_large(self) -> bool:
        """Whether this node knows more nodes than `cluster-mesh-limit`."""
        return len(self._state.nodes) > self._machine.settings.mesh_limit

    @property
    def is_fully_linked(self) -> bool:
        """Whether this node temporarily links to all others, although ``is_sparse`` is set."""
        return self.is_sparse and self._machine.now < self._fully_linked_until

    def update(self) -> None:
        """Recompute whether this node can do without a full mesh, and which shards to link to."""
        machine = self._machine
        state = self._state
        view = machine.catalog.view
        # A node that the sentinels' catalog does not list yet is still joining. It does not know
        # the size of the cluster, so it assumes that the cluster is large.
        self.is_sparse = (
            (self.is_large or not view.lists(machine.myself))
            and machine.catalog.is_binding
            and all(node.in_handshake or view.takes_part(node) for node in state.others())
        )
        if not self.is_sparse:
            return
        if machine.announcer.has_subscribers or self._depends_on_gossip():
            self._fully_linked_until = machine.now + FULLY_LINKED_TIMEOUT_MS
        names = [
            name for move in machine.slot_moves.active() for name in (move.source, move.target)
        ]
        peers = [*map(state.find, names), *state.migrating.values(), *state.importing.values()]
        peers += [machine.myself, machine.myself.master, machine.shard.next_master]
        if not machine.gossip.is_reached and (others := state.others()):
            peers.append(machine.random.choice(others))
        self._shards = {node.shard for node in peers if node is not None}

    def _depends_on_gossip(self) -> bool:
        """Return whether this node's catalog is stale, and the sentinels have long been silent.

        The catalog is the sentinels' table of nodes and slots, of which each node has a copy.
        """
        catalog = self._machine.catalog
        since = 0 if catalog.follower is None else catalog.follower.unanswered_since
        return catalog.view.is_outdated and 0 < since < self._machine.now - MAX_SILENCE_MS

    def is_unneeded(self, node: ClusterNode) -> bool:
        """Return whether this node can do without a link to ``node``."""
        is_needed = node.inbound is not None or node.in_handshake or node.shard in self._shards
        return self.is_sparse and not is_needed and not self.is_fully_linked

    def link_to_all(self, now: int) -> None:
        """Link to all nodes now, and keep the links for ``FULLY_LINKED_TIMEOUT_MS``."""
        self._machine.now = now
        was_fully_linked = now < self._fully_linked_until
        self._fully_linked_until = now + FULLY_LINKED_TIMEOUT_MS
        if self.is_sparse and not was_fully_linked:
            self._fully_linked_since = now
            self._machine.gossip.connect_all(is_urgent=True)

    def find_deadline(self, now: int) -> int:
        """Return the deadline for other nodes to link back after :meth:`link_to_all`.

        Return 0 if there is nothing to wait for.
        """
        deadline = self._fully_linked_since + LINK_TIMEOUT_MS
        if not self.is_sparse or now >= deadline:
            return 0
        others = self._state.others()
        is_waiting = any(n.inbound is None and n.link is not None and not n.failed for n in others)
        return deadline if is_waiting else 0
