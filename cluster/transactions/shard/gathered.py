"""Executes a command whose keys are on several shards, once the other shards have sent theirs.

The command runs in a scratch engine, which holds the *given* keys of other shards and copies of
this shard's keys that may change. This shard's large values are not copied if the command only
reads them. Large values of other shards arrive beforehand, and large results are sent afterwards
(:mod:`.transfers`).
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable, Sequence

from sentrio.cluster.transactions.protocol.messages import (
    EXISTING,
    RECEIVED,
    SUBSET,
)
from sentrio.cluster.transactions.protocol.state import TransactionPart
from sentrio.cluster.transactions.shard.events import decode_events, encode_event
from sentrio.cluster.transactions.shard.in_place import EFFECT, add_change, add_event, add_message
from sentrio.cluster.transactions.shard.module_values import check_readable, check_storable
from sentrio.cluster.transactions.shard.scratch import ScratchEngine
from sentrio.cluster.transactions.shard.serialization import (
    serialize,
    split_serialized,
    to_deadline,
)
from sentrio.cluster.transactions.shard.transfers import MAX_COPIED_ELEMENTS, Transfers
from sentrio.node.engine.command import MODULE, WRITE, Command, Group
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.offloading import COPY_NS, offload
from sentrio.node.engine.session import Session
from sentrio.node.engine.strategy import Strategy
from sentrio.node.keyspace.database import EVENT_OVERWRITTEN, EVENT_TYPE_CHANGED, Database
from sentrio.node.keyspace.key_table import object_memory
from sentrio.node.keyspace.observer import KeyspaceEvent
from sentrio.node.protocol import traits
from sentrio.node.protocol.resp import Reply, encode
from sentrio.node.rdb.module import MODULE_HEADER_BYTES
from sentrio.node.rdb.payload import load
from sentrio.node.structures.collection import Collection, Value, expand, measure_saving
from sentrio.node.structures.module_value import ModuleValue


class GatheredCommands:
    """Executes the transaction steps that move whole values between shards.

    Two attributes apply to the next command:

    - ``given``: the keys of other shards, each with its value as the coordinator has encoded it.
    - ``used``: the keys of this shard that the command may use without naming them.
    """

    def __init__(
        self,
        engine: Engine,
        data_groups: Sequence[Group],
        transfers: Transfers,
        count_receivers: Callable[[list[bytes]], int],
    ) -> None:
        self.given: dict[bytes, bytes] = {}
        self.used: list[bytes] = []
        self._engine = engine
        self._transfers = transfers
        self._data_groups = data_groups
        self._count_receivers = count_receivers
        self._scratch: ScratchEngine | None = None  # created on demand; most nodes never need it
        # The values that the scratch engine uses without copying them: database, key, value, and
        # the value's `accounted` memory, which is restored afterwards.
        self._lent: list[tuple[int, bytes, Collection, int]] = []

    def _begin_scratch(self) -> ScratchEngine:
        if self._scratch is None:
            self._scratch = ScratchEngine(self._engine, self._data_groups, self._count_receivers)
        self._scratch.begin()
        return self._scratch

    def run_without_data(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Return a command's reply in an empty database, or None unless it is a data command."""
        scratch = self._begin_scratch()
        if not scratch.has(command):
            return None
        reply = scratch.run(session, command, argv)
        scratch.clear()
        return reply

    def fetch(self, session: Session, key: bytes, max_bytes: int) -> Reply:
        """Return a key's serialized value, or None if the key does not exist.

        If the value is larger than a chunk, or than a nonzero ``max_bytes``, return its size in
        bytes and its length instead.
        """
        value = session.db.find(key)
        if value is None:
            return None
        size = object_memory(value)
        if size > self._transfers.chunk_bytes or 0 < max_bytes < size:
            return [size, len(value)]
        return serialize(session.db, key, value)

    def receive(self, part: TransactionPart, name: bytes, chunk: bytes, is_first: bool) -> None:
        """Add a chunk to a large value that is the input of a later command."""
        self._transfers.receive(part, self._begin_scratch(), name, chunk, is_first)

    def apply(
        self, part: TransactionPart, session: Session, command: Command, argv: list[bytes]
    ) -> Reply:
        """Execute a command that changes nothing, and return its reply."""
        scratch = self._begin_scratch()
        try:
            return self._run(part, scratch, session, command, argv)
        finally:
            self._clear(scratch)

    def export(
        self, part: TransactionPart, session: Session, command: Command, argv: list[bytes]
    ) -> Reply:
        """Execute a command that may write, and return its reply and the values to export.

        Small changes of this shard's keys are added to ``part``. Changes of other shards' keys, and
        large values, are exported: they are returned to the transaction's coordinator.
        """
        scratch = self._begin_scratch()
        try:
            is_move = command.strategy in (Strategy.RENAME, Strategy.COPY)
            has_stand_in = is_move and self._use_stand_in(session, argv[1])
            reply = self._run(part, scratch, session, command, argv)
            if scratch.missing:
                return [None, *scratch.missing]
            exports: dict[bytes, list[bytes]] = {}
            results: dict[bytes, bytes] = {}  # the new values that stay in this shard
            room = self._transfers.chunk_bytes
            for index, key in scratch.changed if command.flags & WRITE else ():
                db = scratch.keyspace.databases[index]
                value = db.stored(key)
                is_large = value is not None and (has_stand_in or object_memory(value) > room)
                if value is None:
                    fetched = b""
                elif has_stand_in:
                    fetched = EXISTING
                elif is_large:
                    fetched = self._transfers.keep_result(part, value, db.deadline(key) or 0)
                    db.take(key)  # a deletion would free the value
                else:
                    fetched = serialize(db, key, value)
                    room -= len(fetched)
                if is_large or key in self.given:
                    exports[key] = [key, b"%d" % index, fetched]
                else:
                    results[key] = fetched
                    add_change(part, EFFECT, index, 2, _make_effect(session, key, fetched))
            for event in scratch.events:
                if event.key in exports:
                    exports[event.key] += encode_event(event)
                elif event.key not in self.given and command.flags & WRITE:
                    self._add_event(part, event, results.get(event.key, b""))
            for message in scratch.messages:
                add_message(part, message)
            return [encode(reply, session.protocol), *exports.values()]
        finally:
            self._clear(scratch)

    def store(
        self, part: TransactionPart, session: Session, command: Command, argv: list[bytes]
    ) -> Reply:
        """Execute a command that writes only this shard's keys, and add its changes to ``part``."""
        scratch = self._begin_scratch()
        try:
            reply = self._run(part, scratch, session, command, argv)
            results: dict[bytes, bytes] = {}
            for index, key in scratch.changed:
                if key not in self.given:
                    db = scratch.keyspace.databases[index]
                    value = db.stored(key)
                    results[key] = b"" if value is None else serialize(db, key, value)
                    add_change(part, EFFECT, index, 2, _make_effect(session, key, results[key]))
            for event in scratch.events:
                if event.key not in self.given:
                    self._add_event(part, event, results.get(event.key, b""))
            return reply
        finally:
            self._clear(scratch)

    def _use_stand_in(self, session: Session, key: bytes) -> bool:
        """Return whether the command can run on a placeholder instead of the key's value.

        A placeholder is used for a large value, because RENAME and COPY move the value without
        inspecting it.
        """
        if key not in self.given:
            value = session.db.peek(key)
            if (
                value is not None
                and object_memory(value) + measure_saving(value) > self._transfers.chunk_bytes
            ):
                self.given[key] = EXISTING
        return self.given.get(key) == EXISTING

    def adopt(
        self, part: TransactionPart, session: Session, key: bytes, db: int, events: list[bytes]
    ) -> None:
        """Store the value that a command on another shard produced for a key, or delete the key.

        The change is added to ``part``. Raises StepRefused.
        """
        fetched = self.given.pop(key, b"")
        if fetched.startswith(RECEIVED):
            deadline, name = _split_received(fetched, part.time)
            expiry = [b"PEXPIREAT", name, b"%d" % deadline] if deadline else [b"PERSIST", name]
            add_change(part, EFFECT, db, 2, expiry)
            add_change(part, EFFECT, db, 2, [b"RENAME", name, key])
        else:
            add_change(part, EFFECT, db, 2, _make_effect(session, key, fetched))
        for event in decode_events(self._engine.keyspace.databases[db], key, events):
            self._add_event(part, event, fetched)

    def _add_event(self, part: TransactionPart, event: KeyspaceEvent, fetched: bytes) -> None:
        """Add an event of a key that will get the value ``fetched``, and `type_changed` if due."""
        add_event(part, event)
        keyspace = self._engine.keyspace
        is_wanted = keyspace.notify_flags & EVENT_TYPE_CHANGED
        if not (is_wanted and fetched and event.event_class == EVENT_OVERWRITTEN):
            return
        db = keyspace.databases[event.db.index]
        if fetched.startswith(RECEIVED):
            value = db.stored(_split_received(fetched, part.time)[1])
        else:
            value = load(keyspace.types.codecs, fetched.partition(b":")[2], keyspace.limits)
        old_type = db.find_old_type(event.key)
        if value is not None and old_type is not keyspace.types.of(value):
            add_event(part, KeyspaceEvent(db, event.key, EVENT_TYPE_CHANGED, b"type_changed", []))

    def _run(
        self,
        part: TransactionPart,
        scratch: ScratchEngine,
        session: Session,
        command: Command,
        argv: list[bytes],
    ) -> Reply:
        try:
            named = command.keys_with_flags(argv)
        except ValueError:
            named = []  # the handler reports the error
        is_write = command.flags & WRITE != 0
        # Maps each key to whether the command may modify its value in place.
        keys = dict.fromkeys(self.used, is_write and command.flags & MODULE != 0)
        overwritten: list[bytes] = []
        for at, flags in named:
            if command.overwrites(flags):
                overwritten.append(argv[at])
            else:
                may_change = is_write and "RO" not in flags
                keys[argv[at]] = may_change or keys.get(argv[at], False)
        databases = [session.db]
        if command.traits & traits.OTHER_DATABASES:
            databases = self._engine.keyspace.databases
        offload(session, COPY_NS * sum([len(fetched) for fetched in self.given.values()]))
        for db in databases:
            for key, may_change in keys.items():
                if key not in self.given:
                    self._bring(db, key, scratch, may_change or key in overwritten)
            for key in overwritten:
                if key not in keys and key not in self.given and db.peek(key) is not None:
                    _load(scratch.keyspace.databases[db.index], key, EXISTING)
        target = scratch.keyspace.databases[session.db.index]
        for key, given in self.given.items():
            fetched = given
            if given.startswith(SUBSET):
                length, _, fetched = given[len(SUBSET) :].partition(b":")
                scratch.keyspace.full_lengths[key] = int(length)
            if fetched.startswith(RECEIVED):
                deadline, name = _split_received(fetched, part.time)
                may_change = keys.get(key, is_write) or key in overwritten
                self._lend(target, key, self._transfers.get_input(part, name), deadline, may_change)
            elif fetched:
                at = fetched.find(b":") + 1
                check_readable(self._engine, fetched[at : at + MODULE_HEADER_BYTES])
                _load(target, key, fetched)
        if not named:
            scratch.available = {*keys, *self.given}
        return scratch.run(session, command, argv)

    def _bring(self, db: Database, key: bytes, scratch: ScratchEngine, may_change: bool) -> None:
        """Put one of this shard's keys into the private engine ``scratch``."""
        value = db.peek(key)
        if value is not None:
            target = scratch.keyspace.databases[db.index]
            self._lend(target, key, expand(value), db.deadline(key) or 0, may_change)
            target.set_clock(key, db.clock(key))

    def _lend(
        self, db: Database, key: bytes, value: Value, deadline: int, may_change: bool
    ) -> None:
        """Put a value into ``db``, a database of the private :class:`ScratchEngine`.

        Large values that are only read are not copied.
        """
        is_large = isinstance(value, ModuleValue) or (
            isinstance(value, Collection) and len(value) > MAX_COPIED_ELEMENTS
        )
        # A hash with expiring fields (`needs_index`) is copied even for a read, because the read
        # may delete expired fields.
        if is_large and isinstance(value, Collection) and not (may_change or value.needs_index()):
            self._lent.append((db.index, key, value, value.accounted))
        elif may_change or isinstance(value, Collection):
            value = db.keyspace.types.of(value).copy(value)
        _store(db, key, value, deadline or None)

    def _clear(self, scratch: ScratchEngine) -> None:
        for index, key, value, accounted in self._lent:
            scratch.keyspace.databases[index].take(key)  # a deletion would free the value
            value.accounted = accounted
        self._lent = []
        scratch.clear()
        self.given = {}
        self.used = []


def _split_received(fetched: bytes, now: int) -> tuple[int, bytes]:
    ttl, _, name = fetched[len(RECEIVED) :].partition(b":")
    return to_deadline(int(ttl), now), name


def _load(db: Database, key: bytes, fetched: bytes) -> None:
    if fetched == EXISTING:
        db.put(key, b"")
        return
    keyspace = db.keyspace
    deadline, payload = split_serialized(keyspace, fetched)
    _store(db, key, load(keyspace.types.codecs, payload, keyspace.limits), deadline or None)


def _store(db: Database, key: bytes, value: Value, deadline: int | None) -> None:
    db.put(key, value)
    if deadline is not None:
        db.set_deadline(key, deadline)


def _make_effect(session: Session, key: bytes, fetched: bytes) -> list[bytes]:
    if not fetched:
        return [b"DEL", key]
    deadline, payload = split_serialized(session.db.keyspace, fetched)
    argv = [b"RESTORE", key, b"%d" % deadline, payload, b"REPLACE", b"ABSTTL"]
    check_storable(session, argv)
    return argv
