"""All histories of a world, and checks that the servers' data match them.

A history is identified by its replication ID. Its bytes are read from its master's backlog as they
are written, and applied to a model of the data. This gives the data's fingerprint at each valid
offset, which is the end of a request outside a transaction. A server that reports an offset in a
history must have exactly the data of that offset.

A server may begin a new history that continues another one: after its promotion, or after a start
with another server's data. It must then continue the history that it had, at the offset that it
had.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sentrio.node.replication.backlog import Backlog
from sentrio.node.replication.history import NO_ID, History
from sentrio.node.replication.stream import StreamParser
from tests.simulation.machine import Machine
from tests.simulation.model import Model, fingerprint_of
from tests.workload.platform import Broken

Token = bytes
TOKEN_START: Final = b"token:"
UNKNOWN: Final = -1
"""The fingerprint of unknown data at a valid offset."""


class Lineage:
    """One history. It begins at the offset ``start``, and continues ``parent`` if that is set.

    ``fingerprints`` maps valid offsets to fingerprints. ``length`` is the offset up to which the
    history is known.
    """

    def __init__(self, id: bytes, name: str, start: int, parent: Lineage | None, model: Model):
        self.id = id
        self.name = name
        self.start = start
        self.length = start
        self.parent = parent
        self.model = model
        self.fingerprints = {start: UNKNOWN if parent is not None else model.fingerprint}
        # Tokens of writes, and the offset from which on the data include them.
        self.tokens: dict[Token, int] = {
            word: start
            for value in model.values.values()
            if isinstance(value, list)
            for word in value
            if word.startswith(TOKEN_START)
        }
        self._parser = StreamParser()
        self._parsed = start
        self._unit: list[list[bytes]] | None = None

    def extend(self, data: bytes) -> None:
        """Add the next bytes, and apply them to the model."""
        requests = self._parser.feed(data)
        self.length += len(data)
        for i, argv in enumerate(requests):
            end = self._parsed + self._parser.end_of(i + 1)
            command = argv[0].lower()
            if command == b"multi":
                assert self._unit is None
                self._unit = []
            elif command == b"exec":
                assert self._unit is not None
                for part in self._unit:
                    self._apply(part, end)
                self._unit = None
            elif self._unit is not None:
                self._unit.append(argv)
                continue
            else:
                self._apply(argv, end)
            if self._unit is None:
                self.fingerprints[end] = self.model.fingerprint
        self._parsed += self._parser.used

    def read_from(self, backlog: Backlog) -> None:
        """Add the bytes in the master's backlog that are not known yet."""
        while self.length < backlog.end:
            self.extend(backlog.read(self.length, 1 << 20))

    def _apply(self, argv: list[bytes], end: int) -> None:
        self.model.apply(argv)
        for word in argv[2:]:
            if word.startswith(TOKEN_START):
                self.tokens[word] = end

    def at(self, offset: int) -> int | None:
        """Return the fingerprint of the data at this offset, or None if the offset is not valid."""
        lineage: Lineage | None = self
        while lineage is not None and offset < lineage.start:
            lineage = lineage.parent
        if lineage is None:
            return None
        if offset == lineage.start and lineage.parent is not None:
            return lineage.parent.at(offset)
        return lineage.fingerprints.get(offset)

    def has(self, token: Token, offset: int) -> bool:
        """Return whether a write is in the first ``offset`` bytes."""
        lineage: Lineage | None = self
        while lineage is not None:
            end = lineage.tokens.get(token)
            if end is not None:
                return end <= offset
            offset = min(offset, lineage.start)
            lineage = lineage.parent
        return False


class Histories:
    """Checks machines, one at a time, when their state may have changed.

    ``moved`` is called with each machine whose offset or history may have changed.
    """

    def __init__(self, moved: Callable[[Machine], None]) -> None:
        self.known: dict[bytes, Lineage] = {}
        # What each machine reported last: the number of its run, the replication ID and the offset.
        self._said: dict[str, tuple[int, bytes, int]] = {}
        self._seen: dict[str, tuple[object, ...]] = {}
        self._masters: dict[str, tuple[History, Lineage]] = {}  # as of their last check
        self._moved = moved
        self.checks = 0

    def lineage(self, machine: Machine) -> Lineage | None:
        """Return the history that the machine's data belong to, or None."""
        return self.known.get(machine.history.id) if machine.has_history else None

    def holds(self, machine: Machine, token: Token) -> bool:
        """Return whether the machine has this write in memory."""
        lineage = self.lineage(machine)
        return lineage is not None and lineage.has(token, machine.history.offset)

    def knows(self, token: Token) -> bool:
        """Return whether any history has this write. It may have been deleted before one began."""
        return any(token in lineage.tokens for lineage in self.known.values())

    def changed(self, machine: Machine) -> bool:
        """Return whether the machine has changed since the last call."""
        history = machine.replication.history
        link = machine.link
        seen = (
            history,
            history.id,
            history.offset,
            machine.keyspace.dirty,
            link.state,
            link.data.resumable,
            link.stream.session,
            machine.server is not None and machine.server.loading,
        )
        if self._seen.get(machine.name) == seen:
            return False
        self._seen[machine.name] = seen
        return True

    def look(self, machine: Machine) -> None:
        """Raise Broken if the machine's data do not match its history."""
        if not machine.has_history:
            return
        history = machine.history
        if last := self._masters.pop(machine.name, None):
            # A master that has died in the middle of a step may have logged more than was seen.
            old, written = last
            if old is not history and old.id == written.id and old.backlog is not None:
                written.read_from(old.backlog)
        lineage = self.known.get(history.id)
        if lineage is None:
            lineage = self._begin(machine)
        if not machine.is_replica:
            self._extend(machine, lineage)
            self._masters[machine.name] = (history, lineage)
        self.checks += 1
        offset = history.offset
        expected = lineage.at(offset)
        if expected is None:
            raise Broken(
                f"{machine.name} reports the offset {offset} of the history {lineage.name}, "
                f"which is not valid; the history is {lineage.length} bytes long"
            )
        if expected not in (UNKNOWN, fingerprint_of(machine.engine.keyspace)):
            raise Broken(
                f"{machine.name} has other data than the first {offset} bytes of the history "
                f"{lineage.name} make:\n{Model.read(machine.engine.keyspace).describe()}\nThe "
                f"history, which is {lineage.length} bytes long, ends with:\n"
                f"{lineage.model.describe()}"
            )
        self._said[machine.name] = (machine.run_number, history.id, offset)
        self._moved(machine)

    def _extend(self, machine: Machine, lineage: Lineage) -> None:
        """Add what a master has written to its history."""
        backlog = machine.history.backlog
        assert backlog is not None
        if backlog.end < lineage.length:
            raise Broken(
                f"{machine.name} is the master of {lineage.name}, which has {lineage.length} "
                f"bytes, but reports {backlog.end}"
            )
        lineage.read_from(backlog)

    def _begin(self, machine: Machine) -> Lineage:
        """Record a history that has not been seen before."""
        history = machine.history
        name = f"{machine.name}.{len(self.known)}"
        if machine.is_replica and machine.link.connected:
            raise Broken(f"{machine.name} replicates a history that no master has ever had")
        parent: Lineage | None = None
        start = history.offset
        if history.second.id != NO_ID:
            # A master may log a new ID and lose its power before anyone has seen that ID.
            ends = [each.id for each in history.ancestors if each.offset == history.second.offset]
            parent = next((self.known[each] for each in ends if each in self.known), None)
            said = self._said.get(machine.name)
            if parent is not None:
                self._check_branch(machine, parent, said)
                start = history.second.offset
        elif machine.name in self._said and self._said[machine.name][0] == machine.run_number:
            machine.note("begins a history that continues none")
        model = Model.read(machine.engine.keyspace)
        lineage = self.known[history.id] = Lineage(history.id, name, start, parent, model)
        if start != history.offset:
            self._take_beginning(machine, lineage)
        machine.note(
            f"begins the history {name} at {start}"
            + (f", which continues {parent.name}" if parent is not None else "")
        )
        return lineage

    def _check_branch(
        self, machine: Machine, parent: Lineage, said: tuple[int, bytes, int] | None
    ) -> None:
        """Check the point at which a new history continues another one."""
        history = machine.history
        end = history.second.offset
        if said is not None and said[0] == machine.run_number and said[1:] != (parent.id, end):
            raise Broken(
                f"{machine.name} continues {parent.name} at {end}, but was at {said[2]} of "
                f"{self.known[said[1]].name}"
            )
        fingerprint = parent.at(end)
        if fingerprint is None:
            raise Broken(f"{machine.name} continues {parent.name} at the invalid offset {end}")
        found = fingerprint_of(machine.engine.keyspace)
        if end == history.offset and fingerprint not in (UNKNOWN, found):
            raise Broken(f"{machine.name} continues {parent.name} at {end} with other data")

    def _take_beginning(self, machine: Machine, lineage: Lineage) -> None:
        """Take the beginning of a history whose master has started with another history's data.

        It has deleted expired keys, or run the writes that had been paused, and the data in between
        are unknown.
        """
        self._extend(machine, lineage)
        for offset in lineage.fingerprints:
            lineage.fingerprints[offset] = UNKNOWN
        model = Model.read(machine.engine.keyspace)
        model.selected, lineage.model = lineage.model.selected, model
        lineage.fingerprints[lineage.length] = model.fingerprint
