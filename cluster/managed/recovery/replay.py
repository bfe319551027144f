"""Replays a node's own log for some of its keys, in a private engine."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from sentrio.cluster.transactions.shard.log_units import GLOBAL_COMMANDS
from sentrio.node.engine.command import Command
from sentrio.node.persistence.aof_replay import AofReplay
from sentrio.node.persistence.dataset import RecordInserter

if TYPE_CHECKING:
    from sentrio.cluster.managed.recovery.log_files import LogFiles
    from sentrio.cluster.transactions.protocol.rollback import LogUnit
    from sentrio.cluster.transactions.shard.scratch import ScratchEngine
    from sentrio.node.rdb.reader import RdbRecord


class PartialReplay:
    """One replay of the writes to ``keys``. The caller must empty ``scratch`` afterwards."""

    def __init__(self, scratch: ScratchEngine, keys: set[bytes]) -> None:
        self._keys = keys
        self._engine = scratch.begin_replay()
        self._replay = AofReplay(self._engine)
        self._inserter = RecordInserter(scratch.keyspace, 0, "", keep_expired=True)

    async def run(self, log: LogFiles, skipped: Iterable[LogUnit] = ()) -> None:
        """Replay the log without the ``skipped`` units. Raises CannotRollBack and ReplayError."""
        places = {(unit.file, unit.end) for unit in skipped}

        def add(unit: LogUnit) -> None:
            is_wanted = unit.is_global or any(name in self._keys for _, name in unit.keys)
            if is_wanted and (unit.file, unit.end) not in places:
                self._replay.select(unit.db)
                for argv in unit.commands:
                    if argv[0].upper() == b"SELECT":
                        self._replay.select(int(argv[1]))
                    elif self._is_needed(argv):
                        self._execute(argv, unit)

        try:
            await log.read(add, lambda each: self._insert([r for r in each if r.key in self._keys]))
        finally:
            self._replay.close()

    def _is_needed(self, argv: list[bytes]) -> bool:
        command = self._engine.table.find_logged(argv)
        return type(command) is Command and (
            command.name in GLOBAL_COMMANDS
            or any(
                argv[at] in self._keys and "RO" not in flags
                for at, flags in command.keys_with_flags(argv)
            )
        )

    def _insert(self, records: list[RdbRecord]) -> None:
        self._inserter.insert(records)

    def _execute(self, argv: list[bytes], unit: LogUnit) -> None:
        self._replay.run([argv], [unit.end])
