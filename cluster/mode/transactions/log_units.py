"""Groups the commands of an append-only file into units, and finds the keys of each."""

from __future__ import annotations

from typing import Final

from sentrio.cluster.machine.transactions.dependencies import COMMIT_RECORD, SEEN_RECORD
from sentrio.cluster.machine.transactions.participant import TransactionPart
from sentrio.cluster.machine.transactions.rollback import CannotRollBack, Commit, LogUnit
from sentrio.cluster.mode.transactions.workspace import LOG_NAME
from sentrio.node.engine.command import MODULE, WRITE, Command
from sentrio.node.engine.engine import Engine
from sentrio.node.persistence.aof_parser import AofParser
from sentrio.node.protocol.resp import MAX_LOGGED_BULK_BYTES, take_requests

GLOBAL_COMMANDS: Final = (b"flushall", b"flushdb", b"swapdb")
# What these do to one key does not depend on their other keys.
INDEPENDENT_COMMANDS: Final = (b"del", b"unlink", b"mset")
ENTRY_PREFIX: Final = LOG_NAME + b":"


def changes_all_keys(part: TransactionPart) -> bool:
    """Return whether a part has one of the GLOBAL_COMMANDS."""
    for change in part.changes:
        # A command without keys has at most three words.
        if len(change) <= 6 and change[3].lower() in GLOBAL_COMMANDS:
            return True
    return False


def read_entry(unit: LogUnit, entry: bytes) -> None:
    """Note in a unit what an entry of the participant says about other shards."""
    records: list[list[bytes]] = []
    take_requests(entry, MAX_LOGGED_BULK_BYTES, records)
    for record in records:
        if record[0] == SEEN_RECORD:
            unit.summary = record[1]
        elif record[0] == COMMIT_RECORD:
            unit.commit = Commit(record[1], int(record[2]), record[3])


class UnitParser:
    """Parses one file from the beginning of a unit, at ``offset``, to ``total`` bytes.

    ``start`` has the file's place, and the database and the time at that offset. For each key that
    a command computes from other keys, those are added to ``sources``.
    """

    def __init__(
        self,
        engine: Engine,
        start: LogUnit,
        offset: int,
        total: int,
        sources: dict[bytes, set[bytes]],
    ) -> None:
        self._table = engine.table
        self._parser = AofParser(total, offset)
        self._sources = sources
        self._file = start.file
        self._db = start.db
        self._time = start.time
        self._open: LogUnit | None = None  # a MULTI without its EXEC

    def feed(self, data: bytes) -> list[LogUnit]:
        """Return the units that are complete. b"" ends the file.

        Raises AofFormatError and CannotRollBack.
        """
        parser = self._parser
        requests = parser.feed(data) if data else parser.finish()
        times = parser.timestamps[::-1]
        units: list[LogUnit] = []
        for at, argv in enumerate(requests):
            end = parser.ends[at]
            while times and times[-1][0] < end:
                self._time = times.pop()[1] * 1000
            unit = self._open or LogUnit(self._file, self._db, self._time)
            command = self._table.find_logged(argv)
            if type(command) is not Command:
                raise CannotRollBack(f"the append-only file has the unknown command {argv[0]!r}")
            if command.name == b"multi":
                self._open = unit
            elif command.name == b"exec":
                self._open = None
            else:
                self._add(unit, command, argv)
            if self._open is None:
                unit.end = end
                units.append(unit)
        if times:
            self._time = times[0][1] * 1000
        return units

    def _add(self, unit: LogUnit, command: Command, argv: list[bytes]) -> None:
        unit.commands.append(argv)
        name = command.name
        if name == b"select":
            self._db = int(argv[1])
        elif name == b"echo":
            if argv[1].startswith(ENTRY_PREFIX):
                read_entry(unit, argv[1][len(ENTRY_PREFIX) :])
        elif name in GLOBAL_COMMANDS:
            unit.is_global = True
        else:
            keys = [argv[at] for at in command.key_positions(argv)]
            if not keys and command.flags & MODULE and command.flags & WRITE:
                raise CannotRollBack(f"the module's command {name!r} does not declare its keys")
            written = keys
            if len(keys) > 1 and name not in INDEPENDENT_COMMANDS:
                named = command.keys_with_flags(argv)
                written = [argv[at] for at, flags in named if "RO" not in flags]
                for key in written:
                    self._sources.setdefault(key, set()).update(keys)
            unit.keys += keys
            unit.written += written
