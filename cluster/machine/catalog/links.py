"""Decides which links a node of a large cluster opens.

Redis links every node with every other. With 100 nodes, setting up those 9,900 links takes longer
than all the rest of the start, and the catalog leaves most of them without a purpose. So in a
cluster of more than `cluster-mesh-limit` nodes, a node opens a link only

- to the nodes of its own shard, and of a shard with which it exchanges slots;
- to a node that has opened one to it;
- to any node until one has linked back, which tells it its own address;
- to all nodes, while its clients are subscribed to anything, while it publishes the routers'
  addresses, for a change of users that all nodes must confirm, and while it is cut off from the
  sentinels.

A node thus has a link to every node that may want its published messages.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from sentrio.cluster.machine.machine import Machine
    from sentrio.cluster.machine.state import ClusterNode

HUB_TIMEOUT_MS: Final = 60_000  # for how long a node keeps links to all after it last needed them
LINK_TIMEOUT_MS: Final = 2_000  # for the other nodes to link back to a new hub
MAX_SILENCE_MS: Final = 10_000  # of the sentinels; long, since linking adds to a machine's overload


class LinkPolicy:
    """One node's choice of links. ``is_sparse`` is updated by :meth:`update`."""

    def __init__(self, machine: Machine) -> None:
        self.is_sparse = False
        self._machine = machine
        self._state = machine.state
        self._hub_since = 0
        self._hub_until = 0
        self._shards: set[str] = set()  # those whose nodes this one needs

    @property
    def is_large(self) -> bool:
        """Whether this node knows more nodes than `cluster-mesh-limit`."""
        return len(self._state.nodes) > self._machine.settings.mesh_limit

    @property
    def is_hub(self) -> bool:
        """Whether this node links to all others, although they do not link to each other."""
        return self.is_sparse and self._machine.now < self._hub_until

    def update(self) -> None:
        """Find out which nodes are needed now."""
        machine = self._machine
        state = self._state
        view = machine.catalog.view
        # A node that is joining does not know the size of the cluster yet.
        self.is_sparse = (
            (self.is_large or not view.lists(machine.myself))
            and machine.catalog.is_binding
            and all(node.in_handshake or view.takes_part(node) for node in state.others())
        )
        if not self.is_sparse:
            return
        if machine.announcer.has_subscribers or self._depends_on_gossip():
            self._hub_until = machine.now + HUB_TIMEOUT_MS
        names = [
            name for move in machine.slot_moves.active() for name in (move.source, move.target)
        ]
        peers = [*map(state.find, names), *state.migrating.values(), *state.importing.values()]
        peers += [machine.myself, machine.myself.master, machine.shard.next_master]
        if not machine.gossip.is_reached and (others := state.others()):
            peers.append(machine.random.choice(others))
        self._shards = {node.shard for node in peers if node is not None}

    def _depends_on_gossip(self) -> bool:
        """Return whether the catalog has moved on, and the sentinels have long been silent."""
        catalog = self._machine.catalog
        since = 0 if catalog.follower is None else catalog.follower.unanswered_since
        return catalog.view.is_outdated and 0 < since < self._machine.now - MAX_SILENCE_MS

    def is_unneeded(self, node: ClusterNode) -> bool:
        """Return whether this node opens no link to another one."""
        is_needed = node.inbound is not None or node.in_handshake or node.shard in self._shards
        return self.is_sparse and not is_needed and not self.is_hub

    def become_hub(self, now: int) -> None:
        """Link to all nodes, now and for a while."""
        self._machine.now = now
        was_hub = now < self._hub_until
        self._hub_until = now + HUB_TIMEOUT_MS
        if self.is_sparse and not was_hub:
            self._hub_since = now
            self._machine.gossip.connect_all(is_urgent=True)

    def find_deadline(self, now: int) -> int:
        """Return until when a new hub waits for other nodes to link to it. 0: it need not."""
        deadline = self._hub_since + LINK_TIMEOUT_MS
        if not self.is_sparse or now >= deadline:
            return 0
        others = self._state.others()
        is_waiting = any(n.inbound is None and n.link is not None and not n.failed for n in others)
        return deadline if is_waiting else 0
