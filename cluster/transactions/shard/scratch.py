"""A private engine in which commands run on keys from several shards, invisible to clients."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from sentrio.cluster.transactions.protocol.messages import StepRefused
from sentrio.node.engine.command import MODULE, Command, Group
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.guards import STAGE_ROUTE
from sentrio.node.engine.proxies import DISTRIBUTED, ROUTER_NAME
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import (
    APPLYING_MASTER_STREAM,
    EVENT_OVERWRITTEN,
    EVENT_TYPE_CHANGED,
    Database,
)
from sentrio.node.keyspace.observer import KeyspaceEvent, KeyspaceObserver
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import (
    MAX_LOGGED_BULK_BYTES,
    Error,
    Reply,
    encode_error,
    take_requests,
)
from sentrio.node.structures.collection import Value

ALL_EVENTS: Final = (1 << 30) - 1
# The ID is not 0, because 0 marks a session that replays commands which were already accepted, as
# in AOF loading.
SESSION_ID: Final = -1


def make_session(engine: Engine) -> Session:
    """Return a session for the commands of transactions.

    As inside EXEC, its commands never block, and the clock does not advance.
    """
    session = Session(engine, SESSION_ID, engine.keyspace.databases[0])
    session.in_exec = True
    # Use the router's client name, so that MONITOR does not send these commands to routers. A
    # router shows them to its own MONITOR clients itself.
    session.info.name = ROUTER_NAME
    return session


class ScratchEngine(KeyspaceObserver):
    """A private engine that runs commands on copies of keys, without the limits of cluster mode.

    It has as many databases as the ``real`` engine, and the commands of ``groups``. After
    :meth:`run`, two attributes describe what the command did:

    - ``events``: the command's keyspace events, if the real engine emits any.
    - ``changed``: the keys that the command changed, as a database's number and a key.

    The PUBLISH requests of a module's command are collected in ``messages``. If such a command
    declares no keys, it may use only the keys in ``available``. Any other keys that it tried to use
    are listed in ``missing``.
    """

    def __init__(
        self, real: Engine, groups: Sequence[Group], count_receivers: Callable[[list[bytes]], int]
    ) -> None:
        super().__init__(observes_keys=True, event_classes=ALL_EVENTS)
        self.available: set[bytes] | None = None
        self.missing: list[bytes] = []
        self.messages: list[list[bytes]] = []
        self.events: list[KeyspaceEvent] = []
        self.changed: dict[tuple[int, bytes], None] = {}
        self.keyspace = keyspace = real.keyspace.sibling(is_indexed=False)
        keyspace.compresses_strings = False  # its values last for one command
        keyspace.trash = real.keyspace.trash
        keyspace.random = real.keyspace.random
        keyspace.observe(self)
        self._original = real
        self._count_receivers = count_receivers  # returns the reply to a PUBLISH
        self._engine = Engine(real.config, real.clock, real.log, keyspace)
        self._engine.offloading = real.offloading
        self._engine.observers.denials = real.observers.denials
        for group in groups:
            self._engine.table.install(group)
        self._engine.command_log.attach(self._log)
        self._session = make_session(self._engine)
        self._engine.guards.add(STAGE_ROUTE, self._check_keys)
        publish = real.table.list_originals()[b"publish"]
        self._engine.table.lookup[b"publish"] = Command(publish.spec, self._publish)
        self._adopt_modules()
        real.on_modules_changed.append(self._adopt_modules)

    def _adopt_modules(self) -> None:
        """Reuse the real engine's module commands, which access data only through their session."""
        for name, command in self._original.table.list_originals().items():
            if command.flags & MODULE:
                self._engine.table.lookup[name] = command

    def _check_keys(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        if self.available is None:
            return None
        try:
            keys = [argv[at] for at in command.key_positions(argv)]
        except ValueError:
            return None  # the handler reports the error
        self.missing += [key for key in keys if key not in self.available]
        return DISTRIBUTED if self.missing else None

    def _publish(self, session: Session, argv: list[bytes]) -> Reply:
        self.messages.append(argv)
        return self._count_receivers(argv)

    def begin(self) -> None:
        """Copy the real engine's time and eviction policy. Call this before adding keys."""
        keyspace, real = self.keyspace, self._original.keyspace
        keyspace.now = real.now
        keyspace.lfu, keyspace.lru = real.lfu, not real.lfu
        # A key that is only overwritten has a placeholder here, without its type. So its own shard
        # derives `type_changed` from `overwritten`.
        keyspace.notify_flags = real.notify_flags & ~EVENT_TYPE_CHANGED
        if real.notify_flags & EVENT_TYPE_CHANGED:
            keyspace.notify_flags |= EVENT_OVERWRITTEN

    def has(self, command: Command) -> bool:
        """Return whether ``command`` is one of the built-in data commands that this engine runs."""
        return (command.container or command).name in self._engine.table.commands

    def run(self, client: Session, command: Command, argv: list[bytes]) -> Reply:
        """Execute a command of the real engine, with the database and the user of ``client``."""
        engine, session = self._engine, self._session
        self.missing = []
        self.messages = []
        self.events = []
        self.changed = {}
        session.db = self.keyspace.databases[client.db.index]
        session.protocol = client.protocol
        session.user = client.user
        session.gate = client.gate
        session.account.reply_limit = client.account.reply_limit
        engine.command_log.selected = -1
        own = engine.table.find(command.name.split(b"|"))
        if type(own) is not Command:
            raise ValueError(f"{command.name!r} cannot run on copies of keys")
        return engine.call(session, own, argv)

    def build(self, key: bytes, value: Value | None, requests: list[list[bytes]]) -> Value:
        """Apply logged requests for ``key`` to ``value``, and return the resulting value.

        Raises StepRefused.
        """
        engine, session, keyspace = self._engine, self._session, self.keyspace
        db = session.db = keyspace.databases[0]
        session.gate = keyspace.notify_flags = 0
        if value is not None:
            db.put(key, value)
        keyspace.inhibit_expiry(APPLYING_MASTER_STREAM, True)
        engine.propagation.begin_unit()
        try:
            for argv in requests:
                if not self._replay(argv):
                    raise StepRefused(encode_error(refusals.VALUE_NOT_REBUILT % argv[0]))
            built = db.take(key)
            if built is None:
                raise ValueError("the requests have left no value")
            return built
        finally:
            engine.propagation.clear_unit()
            engine.propagation.end_unit()
            keyspace.inhibit_expiry(APPLYING_MASTER_STREAM, False)
            db.delete(key)

    def _replay(self, argv: list[bytes]) -> bool:
        command = self._engine.table.find(argv)
        if type(command) is not Command:
            return False
        return type(self._engine.call(self._session, command, argv)) is not Error

    def clear(self) -> None:
        """Delete all keys."""
        self.available = None
        self.keyspace.full_lengths.clear()
        for db in self.keyspace.databases:
            for key in list(db.keys()) if db.count else ():
                db.delete(key)

    def _log(self, wire: bytes) -> None:
        requests: list[list[bytes]] = []
        take_requests(wire, MAX_LOGGED_BULK_BYTES, requests)
        db = self._session.db.index
        for argv in requests:
            if argv[0] == b"SELECT":
                db = int(argv[1])
            elif argv[0] not in (b"MULTI", b"EXEC"):
                command = self._engine.table.find(argv)
                if type(command) is Command and command.spec.group == "stream":
                    # Keyspace observers are not notified when a consumer group changes, so detect
                    # that from the log.
                    for at in command.key_positions(argv):
                        self.changed[db, argv[at]] = None

    def key_changed(self, db: Database, key: bytes) -> None:
        self.changed[db.index, key] = None

    def event_emitted(self, event: KeyspaceEvent) -> None:
        self.events.append(event)
