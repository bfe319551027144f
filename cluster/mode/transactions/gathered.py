"""Executes a command whose keys are on several shards, after the others have sent theirs.

The command runs in a scratch engine. That holds the *given* keys of other shards, copies of this
shard's keys that may change, and this shard's large values themselves where they are only read.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sentrio.cluster.machine.transactions.messages import EXISTING, StepRefused, is_overwritten
from sentrio.cluster.machine.transactions.participant import TransactionPart
from sentrio.cluster.mode.transactions.in_place import EFFECT, EVENT, PUBLICATION, add_change
from sentrio.cluster.mode.transactions.scratch import ScratchEngine
from sentrio.node.engine.command import MODULE, WRITE, Command, Group
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.offloading import COPY_NS, LIST_NS, offload, offload_elements
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import Database
from sentrio.node.keyspace.key_table import object_memory
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import Reply, encode, encode_error
from sentrio.node.rdb.payload import dump, load
from sentrio.node.structures.collection import Collection, Value

OTHER_DATABASES: Final = (b"copy", b"move")  # commands that may use keys of any database
MAX_COPIED_ELEMENTS: Final = 512  # a collection with more is lent to a command that only reads it


class GatheredCommands:
    """The steps that move whole values. ``given`` and ``used`` apply to the next command.

    given      other shards' keys, each with the reply to its FETCH or b""
    used       keys of this shard that the command may use without naming them
    max_bytes  the size of the largest value that may be moved (cluster-transaction-max-bytes)
    """

    def __init__(self, engine: Engine, data_groups: Sequence[Group]) -> None:
        self.given: dict[bytes, bytes] = {}
        self.used: list[bytes] = []
        self.max_bytes = 0
        self._engine = engine
        self._data_groups = data_groups
        self._scratch: ScratchEngine | None = None  # most nodes never need it
        self._lent: list[tuple[int, bytes, Collection, int]] = []  # with the accounted bytes

    def _get_scratch(self) -> ScratchEngine:
        if self._scratch is None:
            self._scratch = ScratchEngine(self._engine, self._data_groups)
        self._scratch.begin()
        return self._scratch

    def run_without_data(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Return a command's reply in an empty database, or None if it concerns more than data."""
        scratch = self._get_scratch()
        if not scratch.has(command):
            return None
        reply = scratch.run(session, command, argv)
        scratch.clear()
        return reply

    def fetch(self, session: Session, key: bytes, max_bytes: int) -> Reply:
        """Return a key's deadline and value, or None. Above ``max_bytes``, return its size."""
        value = session.db.find(key)
        if value is None:
            return None
        size = object_memory(value)
        if max_bytes and size > max_bytes:
            return size
        self._check_size(size)
        if isinstance(value, Collection):
            offload_elements(session, value, len(value), LIST_NS)
        return _serialize(session.db, key, value)

    def apply(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Execute a command that changes nothing, and return its reply."""
        scratch = self._get_scratch()
        try:
            return self._run(scratch, session, command, argv)
        finally:
            self._clear(scratch)

    def export(
        self, part: TransactionPart, session: Session, command: Command, argv: list[bytes]
    ) -> Reply:
        """Execute any command, keep its changes of this shard's keys, and return the others."""
        scratch = self._get_scratch()
        try:
            reply = self._run(scratch, session, command, argv)
            if scratch.missing:
                return [None, *scratch.missing]
            exports: dict[bytes, list[bytes]] = {}
            for index, key in scratch.changed if command.flags & WRITE else ():
                db = scratch.keyspace.databases[index]
                value = db.stored(key)
                if value is not None:
                    self._check_size(object_memory(value))
                fetched = b"" if value is None else _serialize(db, key, value)
                if key in self.given:
                    exports[key] = [key, b"%d" % index, fetched]
                else:
                    add_change(part, EFFECT, index, 2, _make_effect(key, fetched))
            for index, key, event in scratch.events:
                if key in exports:
                    exports[key].append(event)
                elif key not in self.given and command.flags & WRITE:
                    add_change(part, EVENT, index, 2, [key, event])
            for message in scratch.messages:
                add_change(part, PUBLICATION, 0, 2, message)
            return [encode(reply, session.protocol), *exports.values()]
        finally:
            self._clear(scratch)

    def adopt(self, part: TransactionPart, key: bytes, db: int, events: list[bytes]) -> None:
        """Give a key the value that a command at another shard has left, or delete it."""
        add_change(part, EFFECT, db, 2, _make_effect(key, self.given.pop(key, b"")))
        for event in events:
            add_change(part, EVENT, db, 2, [key, event])

    def _run(
        self, scratch: ScratchEngine, session: Session, command: Command, argv: list[bytes]
    ) -> Reply:
        try:
            named = command.keys_with_flags(argv)
        except ValueError:
            named = []  # the handler reports the error
        # Whether each key may be changed in place. XREADGROUP declares that it only reads.
        is_write = command.flags & WRITE != 0
        has_sources = not all("RO" in flags for _, flags in named)
        keys = dict.fromkeys(self.used, is_write and command.flags & MODULE != 0)
        overwritten: list[bytes] = []
        for at, flags in named:
            if is_overwritten(command.name, flags):
                overwritten.append(argv[at])
            else:
                may_change = is_write and not (has_sources and "RO" in flags)
                keys[argv[at]] = may_change or keys.get(argv[at], False)
        databases = [session.db]
        if command.name in OTHER_DATABASES:
            databases = self._engine.keyspace.databases
        offload(session, COPY_NS * sum([len(fetched) for fetched in self.given.values()]))
        for db in databases:
            for key, may_change in keys.items():
                if key not in self.given:
                    self._bring(db, key, scratch, may_change or key in overwritten)
            for key in overwritten:
                if key not in keys and key not in self.given and db.peek(key) is not None:
                    _load(scratch.keyspace.databases[db.index], key, EXISTING)
        for key, fetched in self.given.items():
            if fetched:
                _load(scratch.keyspace.databases[session.db.index], key, fetched)
        if not named:
            scratch.available = {*keys, *self.given}
        return scratch.run(session, command, argv)

    def _bring(self, db: Database, key: bytes, scratch: ScratchEngine, may_change: bool) -> None:
        """Put one of this shard's keys into the scratch engine."""
        value = db.peek(key)
        if value is None:
            return
        is_large = isinstance(value, Collection) and len(value) > MAX_COPIED_ELEMENTS
        # A read may delete the expired fields of a hash, which is what needs an index.
        if is_large and isinstance(value, Collection) and not (may_change or value.needs_index()):
            self._lent.append((db.index, key, value, value.accounted))
        elif may_change or isinstance(value, Collection):
            self._check_size(object_memory(value))
            value = db.keyspace.types.of(value).copy(value)
        target = scratch.keyspace.databases[db.index]
        _store(target, key, value, db.deadline(key))
        target.set_clock(key, db.clock(key))

    def _clear(self, scratch: ScratchEngine) -> None:
        for index, key, value, accounted in self._lent:
            scratch.keyspace.databases[index].take(key)  # a deletion would free the value
            value.accounted = accounted
        self._lent = []
        scratch.clear()
        self.given = {}
        self.used = []

    def _check_size(self, size: int) -> None:
        if size > self.max_bytes:
            raise StepRefused(encode_error(refusals.VALUE_TOO_LARGE_TO_MOVE % self.max_bytes))


def _serialize(db: Database, key: bytes, value: Value) -> bytes:
    return b"%d:%b" % (db.deadline(key) or 0, dump(db.keyspace.types.codecs, value, False))


def _load(db: Database, key: bytes, fetched: bytes) -> None:
    if fetched == EXISTING:
        db.put(key, b"")
        return
    keyspace = db.keyspace
    deadline, _, payload = fetched.partition(b":")
    _store(db, key, load(keyspace.types.codecs, payload, keyspace.limits), int(deadline) or None)


def _store(db: Database, key: bytes, value: Value, deadline: int | None) -> None:
    db.put(key, value)
    if deadline is not None:
        db.set_deadline(key, deadline)


def _make_effect(key: bytes, fetched: bytes) -> list[bytes]:
    if not fetched:
        return [b"DEL", key]
    deadline, _, payload = fetched.partition(b":")
    return [b"RESTORE", key, deadline, payload, b"REPLACE", b"ABSTTL"]
