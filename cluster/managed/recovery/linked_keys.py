"""Finds the keys that logged commands may have changed without naming them.

A command may follow the *links* of a module's value to other keys of its slot, as a sample reaches
the destination of a compaction rule. Only the values show these links, so the log is replayed for
the keys in question. A link counts in both directions and for the whole log, which can only make a
rollback larger. A linked key in another slot is changed by a logged command of its own.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

from sentrio.cluster.managed.recovery.replay import PartialReplay
from sentrio.node.engine.command import Command
from sentrio.node.persistence.aof_replay import ReplayError
from sentrio.node.protocol.slots import key_slot
from sentrio.node.structures.module_value import ModuleValue

if TYPE_CHECKING:
    from sentrio.cluster.managed.recovery.log_files import LogFiles
    from sentrio.cluster.transactions.protocol.rollback import LogUnit
    from sentrio.cluster.transactions.shard.scratch import ScratchEngine
    from sentrio.node.rdb.reader import RdbRecord


class LinkedKeys:
    """The links within slots that one rollback has found so far."""

    def __init__(self) -> None:
        self._links: dict[bytes, set[bytes]] = {}
        self._explored: set[bytes] = set()
        self._is_needed = False  # whether any logged command may have followed a link

    def extend(self, unit: LogUnit) -> LogUnit:
        """Add the linked keys that a unit may have changed to its keys, and return the unit."""
        if unit.may_follow:
            self._is_needed = True
            linked = [(db, other) for db, key in unit.keys for other in self._links.get(key, ())]
            unit.keys += linked
            unit.written += linked
        return unit

    async def explore(self, log: LogFiles, scratch: ScratchEngine, keys: set[bytes]) -> bool:
        """Find the links that ``keys`` have ever had, and return whether any of them is new.

        The whole log must have passed through :meth:`extend`. Linked keys become each other's
        ``sources`` in ``log``. Raises CannotRollBack.
        """
        if not self._is_needed or keys <= self._explored:
            return False
        self._explored |= keys
        search = _LinkSearch(scratch, keys)
        try:
            await search.run(log)
        finally:
            scratch.keyspace.flush(scratch.keyspace.databases)
        new = [(key, other) for key, other in search.found if other not in self._links.get(key, ())]
        for key, other in new:
            for graph in (self._links, log.sources):
                graph.setdefault(key, set()).add(other)
                graph.setdefault(other, set()).add(key)
        return bool(new)


class _LinkSearch(PartialReplay):
    """A replay that collects in ``found`` each pair of a key and a linked key of the same slot."""

    def __init__(self, scratch: ScratchEngine, keys: set[bytes]) -> None:
        super().__init__(scratch, keys)
        self.found: set[tuple[bytes, bytes]] = set()

    def _insert(self, records: list[RdbRecord]) -> None:
        super()._insert(records)
        for record in records:
            self._note(record.key)

    def _execute(self, argv: list[bytes], unit: LogUnit) -> None:
        # A command may fail because the replay still lacks a linked key.
        with contextlib.suppress(ReplayError):
            super()._execute(argv, unit)
        command = self._engine.table.find_logged(argv)
        assert type(command) is Command, argv[0]
        for at in command.key_positions(argv):
            self._note(argv[at])

    def _note(self, key: bytes) -> None:
        types = self._engine.links.types
        for db in self._engine.keyspace.databases:
            value = db.stored(key)
            if isinstance(value, ModuleValue) and value.type_name in types:
                others = types[value.type_name].list_links(key, value.content)
                self.found.update((key, each) for each in others if key_slot(each) == key_slot(key))
