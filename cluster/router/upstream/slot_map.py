"""The router's view of the cluster: its nodes, and the owner of each slot."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from sentrio.cluster.managed.sharing.scope import NOTHING
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.node.protocol.slots import SLOTS

if TYPE_CHECKING:
    from sentrio.node.engine.engine import Engine

# Broadcasts reuse a slot map up to this age without refreshing it.
MAX_TOPOLOGY_AGE_NS: Final = 100_000_000


class SlotMap:
    """The nodes and their slots, as :mod:`.discovery` and redirects have reported them.

    Other parts of the router add their listeners to these lists:

    - ``on_move``: called with a node and the slots that it has lost.
    - ``on_stale``: called when the map should be refreshed early.
    """

    def __init__(self, engine: Engine) -> None:
        self.owners: list[UpstreamNode | None] = [None] * SLOTS
        self.has_one_shard = False  # one node owns all slots
        self.targets: dict[tuple[str, int], UpstreamNode] = {}  # all nodes, by host and port
        # The IPs of the nodes that announce host names, by name and port. After a node has moved,
        # the cluster knows its IP long before a DNS cache does.
        self.ips: dict[tuple[str, int], str] = {}
        self.slotless_nodes: list[UpstreamNode] = []  # replicas, and masters without slots
        # The live masters without slots, each with whether it was importing keys when last asked.
        self.slotless_masters: dict[UpstreamNode, bool] = {}
        self.sharing = NOTHING  # which kinds of settings the nodes share through the sentinels
        self.refusal = b""  # the error for all requests while the nodes refuse to send the map
        self.refresh_waiters: list[Callable[[], None]] = []  # called after the next refresh
        self.on_move: list[Callable[[UpstreamNode, set[int]], None]] = []
        self.on_stale: list[Callable[[], None]] = []
        self._engine = engine
        self._refreshed_ns = -MAX_TOPOLOGY_AGE_NS  # the monotonic time of the last refresh
        self._first_slots: dict[UpstreamNode, int] = {}  # a cache for `masters`

    def find_target(self, host: str, port: int) -> UpstreamNode:
        """Return the node at an address."""
        host = self.ips.get((host, port), host)
        target = self.targets.get((host, port))
        if target is None:
            target = self.targets[host, port] = UpstreamNode(host, port)
        return target

    def masters(self) -> list[tuple[int, UpstreamNode]]:
        """Return the owners of slots in order, each with its first slot."""
        found = self._first_slots
        if not found:
            for slot, target in enumerate(self.owners):
                if target is not None and target not in found:
                    found[target] = slot
        return [(slot, target) for target, slot in found.items()]

    def list_nodes(self) -> list[UpstreamNode]:
        """Return the masters, and then the other nodes, without those that seem to be down."""
        nodes = [target for _, target in self.masters()] + self.slotless_nodes
        return [node for node in nodes if not node.is_failed and not node.silent_since_ns]

    def list_importers(self) -> list[UpstreamNode]:
        """Return the masters that have keys but no slot yet.

        These masters are importing their first slot by a key-by-key migration.
        """
        found = [node for node, is_importing in self.slotless_masters.items() if is_importing]
        return [node for node in found if node not in self.owners]

    def find_live_slot(self, slot: int) -> int:
        """Return the first slot, from ``slot`` on, whose owner is alive, or else ``slot``."""
        other = slot
        for _ in range(SLOTS):
            owner = self.owners[other]
            if owner is not None and not (
                owner.is_lost or owner.is_failed or owner.silent_since_ns
            ):
                return other
            other = (other + 1) % SLOTS
        return slot

    # Changing owners.

    def move(self, slot: int, target: UpstreamNode) -> None:
        """Note that a slot has another owner."""
        self._reassign({slot: target})

    def assign(self, owners: list[UpstreamNode | None]) -> None:
        """Note the owners of all slots."""
        if owners != self.owners:
            self._reassign(dict(enumerate(owners)))

    def _reassign(self, owners: dict[int, UpstreamNode | None]) -> None:
        lost: dict[UpstreamNode, set[int]] = {}
        for slot, target in owners.items():
            old = self.owners[slot]
            if old is target:
                continue
            self.owners[slot] = target
            if target is not None:
                target.is_importing = False
            if old is not None:
                old.is_importing = False
                lost.setdefault(old, set()).add(slot)
        self._first_slots = {}
        first = self.owners[0]
        self.has_one_shard = first is self.owners[-1] and self.owners.count(first) == SLOTS
        for old, slots in lost.items():
            for notify in self.on_move:
                notify(old, slots)

    # Refreshing the map.

    def refresh_soon(self) -> None:
        """Ask for an early refresh, because a redirect or a failure suggests a stale map."""
        for notify in self.on_stale:
            notify()

    @property
    def was_refreshed(self) -> bool:
        """Whether the router has tried at least once to fetch the map."""
        return self._refreshed_ns >= 0

    @property
    def is_topology_fresh(self) -> bool:
        """True if the slot map was refreshed within MAX_TOPOLOGY_AGE_NS.

        Always False while a master has no slots, because it may begin to import keys at any time.
        """
        if self.slotless_masters:
            return False
        return self._engine.ended_ns - self._refreshed_ns < MAX_TOPOLOGY_AGE_NS

    def expire_topology(self) -> None:
        """Make the next broadcast wait for a slot map refresh, which also updates ``sharing``."""
        self._refreshed_ns = 0

    def refresh(self, callback: Callable[[], None]) -> None:
        """Refresh the slot map, then call ``callback``, even if no node has answered."""
        self.refresh_waiters.append(callback)
        self.refresh_soon()

    def finish_refresh(self, count: int) -> None:
        """Record a completed slot map refresh, and call the first ``count`` waiting callbacks."""
        self._refreshed_ns = self._engine.clock.monotonic_ns()
        refresh_waiters = self.refresh_waiters[:count]
        del self.refresh_waiters[:count]
        for callback in refresh_waiters:
            callback()
