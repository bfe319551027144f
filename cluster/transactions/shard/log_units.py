"""Groups the commands of an append-only file into units, and finds the keys of each.

A *unit* is the commands that take effect together: one request, or one MULTI.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.cluster.transactions.protocol.completions import COMPLETIONS, REQUESTS
from sentrio.cluster.transactions.protocol.dependencies import COMMIT_RECORD, SEEN_RECORD
from sentrio.cluster.transactions.protocol.rollback import CannotRollBack, Commit, LogUnit
from sentrio.cluster.transactions.protocol.state import TransactionPart
from sentrio.cluster.transactions.shard.in_place import METADATA
from sentrio.cluster.transactions.shard.workspace import LOG_NAME
from sentrio.node.engine.command import FOLLOWS_LINKS, MODULE, WRITE, Command
from sentrio.node.engine.engine import Engine
from sentrio.node.keyspace.keyspace import STAGED_PREFIX
from sentrio.node.persistence.aof_parser import AofParser
from sentrio.node.protocol.resp import MAX_LOGGED_BULK_BYTES, take_requests

GLOBAL_COMMANDS: Final = (b"flushall", b"flushdb", b"swapdb")
# Multi-key commands whose effect on one key does not depend on their other keys.
INDEPENDENT_COMMANDS: Final = (b"del", b"unlink", b"mset")
UNNAMED_KEYS: Final = STAGED_PREFIX + b"*"
"""A placeholder among a write's source keys, for the keys that SORT looks up by a pattern."""
ENTRY_PREFIX: Final = LOG_NAME + b":"
REQUESTS_PREFIX: Final = b"%b:%b " % (COMPLETIONS, REQUESTS)
UNCOUNTED_COMMANDS: Final = (b"select", b"publish", b"spublish")


def changes_all_keys(part: TransactionPart) -> bool:
    """Return whether a shard's part of a transaction changes more than the keys that it names.

    That is true of FLUSHALL, FLUSHDB, SWAPDB and a change of the modules' metadata.
    """
    # A change is three header words followed by a command, and the GLOBAL_COMMANDS have at most
    # three words. Checking the length first skips longer changes cheaply.
    return any(
        each[0] == METADATA or (len(each) <= 6 and each[3].lower() in GLOBAL_COMMANDS)
        for each in part.changes
    )


def read_entry(unit: LogUnit, entry: bytes) -> None:
    """Parse a transaction's log entry, and store its `commit` and `seen` records in ``unit``."""
    records: list[list[bytes]] = []
    take_requests(entry, MAX_LOGGED_BULK_BYTES, records)
    for record in records:
        if record[0] == SEEN_RECORD:
            unit.summary = record[1]
        elif record[0] == COMMIT_RECORD:
            unit.commit = Commit(record[1], int(record[2]), record[3])


class UnitParser:
    """Parses an append-only file into :class:`LogUnit` objects, from ``offset`` to ``total``.

    A unit must begin at ``offset``. ``start`` has the file's index, and the database and the time
    at that offset. ``sources`` is filled in while parsing: it maps each key that a command computes
    from other keys to those keys.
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
        self._parser = AofParser(total, offset, verify=not start.start)
        self._sources = sources
        self._file = start.file
        self._db = start.db
        self._time = start.time
        self._start = offset  # the offset at which the next unit begins
        # The commands of the unfinished unit, each with its end offset, and whether a MULTI is
        # open.
        self._pending: list[tuple[Command, list[bytes], int]] = []
        self._is_open = False

    def feed(self, data: bytes) -> list[LogUnit]:
        """Parse more data, and return the units that it completes. Pass b"" at the end of the file.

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
            command = self._table.find_logged(argv)
            if type(command) is not Command:
                raise CannotRollBack(f"the append-only file has the unknown command {argv[0]!r}")
            if command.name in (b"multi", b"exec"):
                self._is_open = command.name == b"multi"
            else:
                self._pending.append((command, argv, end))
            if not self._is_open:
                self._close(units)
                self._start = end
        if times:
            self._time = times[0][1] * 1000
        return units

    def _close(self, units: list[LogUnit]) -> None:
        """Append the pending commands to ``units``, as one :class:`LogUnit` for each request.

        A logged MULTI may combine several requests. It is split only if the log says where each
        request begins.
        """
        pending, self._pending = self._pending, []
        starts = _find_requests(pending) if len(pending) > 2 else []
        unit = LogUnit(self._file, self._db, self._time)
        unit.start = self._start
        for at, (command, argv, end) in enumerate(pending):
            if starts and starts[-1] == at:
                starts.pop()
                units.append(unit)
                unit = LogUnit(self._file, self._db, self._time)
            self._add(unit, command, argv)
            unit.end = end
        units.append(unit)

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
            if command.flags & FOLLOWS_LINKS:
                unit.may_follow = True
            written = keys
            if len(keys) > 1 and name not in INDEPENDENT_COMMANDS:
                named = command.keys_with_flags(argv)
                written = [argv[at] for at, flags in named if "RO" not in flags]
                for key in written:
                    self._sources.setdefault(key, set()).update(keys)
            if name == b"sort" and any(b"*" in word for word in argv[2:]):
                for key in written:
                    self._sources.setdefault(key, set()).add(UNNAMED_KEYS)
            # The temporary keys in which transactions build large values do not count as written,
            # because unrelated transactions reuse their names.
            written = [key for key in written if not key.startswith(STAGED_PREFIX)]
            for db in _list_databases(self._db, name, argv):
                unit.keys += [(db, key) for key in keys]
                unit.written += [(db, key) for key in written]


def _list_databases(db: int, name: bytes, argv: list[bytes]) -> list[int]:
    """Return the databases in which a command uses its keys."""
    if name == b"move":
        return [db, int(argv[2])]
    if name == b"copy":
        return [db, *[int(argv[at + 1]) for at in range(3, len(argv)) if argv[at].upper() == b"DB"]]
    return [db]


def _find_requests(commands: list[tuple[Command, list[bytes], int]]) -> list[int]:
    """Return the positions at which new requests begin within a logged MULTI.

    The positions are in descending order, and omit the first request. The log describes the
    requests in the format of :meth:`.CommandLog.describe_held`.
    """
    counted: list[int] = []
    for at, (command, argv, _) in enumerate(commands):
        if command.name == b"echo" and argv[1].startswith(REQUESTS_PREFIX):
            line = argv[1][len(REQUESTS_PREFIX) : argv[1].index(b"\n")]
            numbers = [int(word) for word in line.split()]
            if numbers[0] != len(counted):
                # Do not split the MULTI if it has a different number of commands than described. A
                # replica may have logged different commands than the master that wrote the
                # description.
                break
            inner: set[int] = set()
            for group in range(1, len(numbers), 2):
                inner.update(range(numbers[group] + 1, numbers[group + 1]))
            return [counted[each] for each in range(len(counted) - 1, 0, -1) if each not in inner]
        if command.name not in UNCOUNTED_COMMANDS:
            counted.append(at)
    return []
