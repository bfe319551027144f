"""How masters ask each other about the slots on which a log and the catalog disagree.

Questions and answers are entries of the catalog (:class:`InventoryEntry`), so they need no
connection between the shards, and only a shard's current master can write them. An answer counts
only if it is from a later epoch than the question. :mod:`.retention` acts on the answers.
"""

from __future__ import annotations

from typing import Final

from sentrio.catalog.topology import InventoryEntry
from sentrio.cluster.managed.protocol.shard import OwnShard
from sentrio.cluster.managed.protocol.view import CatalogView
from sentrio.cluster.protocol.state import State, slot_bits

EMPTY: Final = InventoryEntry(0, 0, 0, 0, 0, 0, 0)


class Inventories:
    """Writes this master's inventory, and reads those of the other shards."""

    def __init__(self, state: State, shard: OwnShard, view: CatalogView) -> None:
        self._state = state
        self._shard = shard
        self._view = view
        # The catalog's epoch when this master last found slots to ask about. Its question must be
        # later, because earlier answers may describe files that have been replaced since.
        self._doubted_at = 0

    @property
    def own(self) -> InventoryEntry:
        """The inventory of this shard, as the catalog has it."""
        return self._view.topology.inventories.get(self._shard.driver.shard_id(), EMPTY)

    @property
    def importing(self) -> int:
        """The slots, as bits, that this master is importing key by key."""
        return sum(1 << slot for slot in self._state.importing)

    @property
    def traceable_imports(self) -> int:
        """The part of :attr:`importing` whose source is still in another shard of the cluster."""
        topology = self._view.topology
        if not topology.has_departures:
            return self.importing
        others = topology.shards.keys() - {self._shard.driver.shard_id()}
        return sum(
            1 << slot for slot, node in self._state.importing.items() if node.shard in others
        )

    @property
    def must_ask(self) -> bool:
        """Whether this master has a question that the catalog lacks."""
        is_unsure = bool(self._shard.retained or self._shard.missing)
        return is_unsure and self.own.asked_at <= self._doubted_at

    def note_doubt(self) -> None:
        """Note that further slots have become retained or missing."""
        self._doubted_at = self._view.epoch

    def list_others(self) -> dict[str, InventoryEntry]:
        """Return the inventories of the other shards, by shard ID."""
        topology, own = self._view.topology, self._shard.driver.shard_id()
        found = topology.inventories.items()
        return {name: each for name, each in found if name != own and name in topology.shards}

    def list_answers(self) -> dict[str, InventoryEntry]:
        """Return the inventories that other shards have written after this master's question."""
        if self.must_ask:
            return {}
        asked_at = self.own.asked_at
        return {name: each for name, each in self.list_others().items() if each.epoch > asked_at}

    def list_awaited(self) -> list[str]:
        """Return the IDs of the shards that may have keys of missing slots, and have not answered.

        The keys of a slot that is importing key by key can only be at its source.
        """
        missing, importing = self._shard.missing, self._state.importing
        shards = self._view.topology.shards.keys() - {self._shard.driver.shard_id()}
        if not missing & ~self.importing:
            shards &= {node.shard for slot, node in importing.items() if missing >> slot & 1}
        return sorted(shards - self.list_answers().keys())

    def find_stranded(self) -> int:
        """Return the missing slots whose keys may be in the files of a node that has left.

        Such a node cannot be asked, and no shard of the cluster has claimed these keys so far.
        """
        if not self._view.topology.has_departures:
            return 0
        stranded = self._shard.missing & ~self.traceable_imports
        for other in self.list_others().values():
            stranded &= ~(other.retained | other.importing)
        return stranded

    def plan(self, epoch: int) -> InventoryEntry | None:
        """Return what this master's inventory should be in the next epoch, or None for none."""
        shard, own = self._shard, self.own
        served = slot_bits(self._state.myself.slots) & ~shard.released
        questions = [e for e in self.list_others().values() if e.missing or e.retained & served]
        is_unsure = bool(shard.retained or shard.missing)
        if not (questions or is_unsure):
            return None
        wanted = missed = 0
        for each in questions:
            wanted |= each.retained & served
            missed |= each.missing
        new = InventoryEntry(
            epoch=own.epoch,
            asked_at=epoch if self.must_ask else own.asked_at,
            retained=shard.retained,
            missing=shard.missing,
            complete=wanted & ~shard.incomplete,
            incomplete=wanted & shard.incomplete,
            importing=missed & self.traceable_imports,
        )
        is_current = new == own and all(each.asked_at < own.epoch for each in questions)
        return own if is_current else new._replace(epoch=epoch)
