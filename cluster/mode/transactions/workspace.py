"""Executes the steps of transactions over several slots, and their changes at the commit.

A part's changes are lists of words: a kind, a database, a protocol, and a request or an event. Each
request is for one slot, because Redis's replicas and slot migrations rely on that.

All commands of a part see the time of its first step, as those of a Redis transaction do, and its
locked keys neither expire nor are evicted. So the commit finds what the drafts were made of.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from sentrio.cluster.machine.transactions.messages import (
    ADOPT,
    APPLY,
    CHECK,
    CONTEXT,
    DEFER,
    EXPORT,
    FETCH,
    GIVE,
    OFFLOAD,
    READ,
    USE,
    WRITE,
    StepRefused,
)
from sentrio.cluster.machine.transactions.participant import TransactionPart
from sentrio.cluster.mode.transactions.drafts import Drafts, store
from sentrio.cluster.mode.transactions.scratch import ScratchEngine, make_session
from sentrio.node.acl.user import User
from sentrio.node.engine import command as commands
from sentrio.node.engine.command import Command, Group, wrong_arity
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.guards import STAGE_MEMORY, STAGE_REPLICA
from sentrio.node.engine.meter import OVERSIZED, is_oversized
from sentrio.node.engine.offloading import COPY_NS, LIST_NS, offload, offload_elements
from sentrio.node.engine.proxies import CROWDED, TICKET, is_shared
from sentrio.node.engine.session import GATE_RESTRICTED, Session
from sentrio.node.keyspace.database import APPLYING_MASTER_STREAM, Database
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import OK, Error, Reply, ReplyError, encode, encode_error
from sentrio.node.rdb.payload import dump, load
from sentrio.node.services.clients.connection import WRONG_PASSWORD
from sentrio.node.structures.collection import Collection, Value

LOG_NAME: Final = b"sentrio-transactions"

# The kinds of changes.
DEFERRED: Final = b"command"  # a client's command, whose reply is wanted
EFFECT: Final = b"effect"  # what a command on drafts has logged
EVENT: Final = b"event"  # a key and an event that such a command has emitted

WORD_BYTES: Final = 48  # the memory of an argument, besides its length
MAX_REPLY_BYTES: Final = 1 << 30  # of one request, unless the connection has a lower limit
MAX_LOGINS: Final = 1_000  # that are remembered
OTHER_DATABASES: Final = (b"copy", b"move")  # commands that may use keys of any database
ALL_KEYS: Final = b"%d" % (1 << 40)  # as the COUNT of a scan
NO_DATABASE: Final = b"ERR DB index is out of range"
NO_LOGIN: Final = b"NOAUTH Authentication required."


class Workspace:
    """The steps of all parts of one node. ``find_source`` returns the text that EVAL or FCALL runs.

    ``running`` is the ID of the part whose steps are being executed, or b"".
    """

    def __init__(
        self,
        engine: Engine,
        data_groups: Sequence[Group],
        find_source: Callable[[Command, list[bytes]], bytes],
    ) -> None:
        self.running = b""
        self.max_bytes = 0  # cluster-transaction-max-bytes
        self._engine = engine
        self._data_groups = data_groups
        self._find_source = find_source
        self._session = make_session(engine)
        self._replaying = make_session(engine)
        self._replaying.id = 0
        self._link: Session | None = None
        self._has_child = False  # a step of the request has got one
        self._is_checked = False  # the steps are checked against the rights of the session's user
        self._reply_room = 0  # bytes that the replies of the request may still take
        self._logins: dict[tuple[bytes, bytes], User] = {}
        self._drafts: dict[bytes, Drafts] = {}  # by the ID of the part
        # For drafts, and for single commands. Most nodes never need them.
        self._engines: list[ScratchEngine] = []
        self._given: dict[bytes, bytes] = {}  # other shards' keys for the next APPLY
        self._used: list[bytes] = []

    def use_link(self, link: Session | None) -> None:
        """Set the connection for which the next steps or changes are executed, if it has one."""
        self._link = link
        self._has_child = False
        limit = 0 if link is None else self._engine.output_limits.find_reply_limit(link)
        self._reply_room = limit or MAX_REPLY_BYTES
        self._session.stream = None if link is None else link.stream  # for PUBLISH
        address = b"?:0" if link is None else link.socket.address
        self._session.socket.address = self._replaying.socket.address = address

    def execute(
        self, part: TransactionPart, steps: list[tuple[bytes, list[bytes]]], replies: list[bytes]
    ) -> None:
        """Execute steps, and append their replies. Raises StepRefused, ValueError or IndexError."""
        keyspace = self._engine.keyspace
        now = keyspace.now
        keyspace.now = part.time = part.time or now
        self.running = part.txid
        try:
            for kind, words in steps:
                if kind == CONTEXT:
                    self._set_context(words)
                elif kind == DEFER:
                    self._defer(part, self._admit(words), words)
                elif kind == GIVE:
                    self._given[words[0]] = b"".join(words[1:])
                elif kind == USE:
                    self._used += words
                elif kind == OFFLOAD:
                    replies.append(self._encode(self._offload(part, words[0], words[1:])))
                else:
                    replies.append(self._encode(self._run(part, kind, words)))
        finally:
            self.running = b""
            keyspace.now = now
            if self._given or self._used:
                self._given = {}
                self._used = []

    def _run(self, part: TransactionPart, kind: bytes, argv: list[bytes]) -> Reply:
        if kind == FETCH:
            return self._fetch(part, argv[0])
        if kind == ADOPT:
            return self._adopt(part, argv[0], argv[1:])
        command = self._admit(argv, kind != CHECK)
        if kind == READ:
            return self._read(part, command, argv)
        if kind == WRITE:
            return self._write(part, command, argv)
        if kind in (APPLY, EXPORT):
            return self._apply(part, command, argv, kind == EXPORT)
        if kind != CHECK:
            raise ValueError(f"the step {kind!r} is unknown")
        return self._check(command, argv)

    def _offload(self, part: TransactionPart, kind: bytes, words: list[bytes]) -> Reply:
        given, used = self._given, self._used

        def read() -> Reply:
            self._given, self._used = given, used  # APPLY consumes them
            return self._run(part, kind, words)

        link = self._link
        argv = [b"DUMP", *words] if kind == FETCH else words
        command = self._engine.table.find_logged(argv)
        if link is None or not is_shared(link) or type(command) is not Command:
            return read()
        if not command.flags & commands.READONLY:
            raise ValueError(f"{command.name!r} cannot be offloaded")
        reply = self._engine.offloading.run_step(link, self._session, command, argv, read)
        if reply is CROWDED and self._has_child:
            return read()  # the request's own children may be all, so waiting would not help
        self._has_child |= type(reply) is Error and reply.text.startswith(TICKET)
        return reply

    def _encode(self, reply: Reply) -> bytes:
        protocol = self._session.protocol
        if is_oversized(reply, protocol, max(self._reply_room, 1024)):
            reply = OVERSIZED
        wire = encode(reply, protocol)
        self._reply_room -= len(wire)
        return wire

    # Checks.

    def _set_context(self, words: list[bytes]) -> None:
        session = self._session
        databases = self._engine.keyspace.databases
        index = int(words[0])
        if not 0 <= index < len(databases):
            raise _refuse(NO_DATABASE)
        session.db = databases[index]
        session.protocol = 3 if words[1] == b"3" else 2
        self._is_checked = len(words) > 2
        if self._is_checked:
            session.user = self._log_in(words[2], words[3])
        session.set_gate(GATE_RESTRICTED, self._is_checked and not session.user.unlimited)

    def _log_in(self, name: bytes, password: bytes) -> User:
        """Return a client's user. As on a connection, a login outlasts a change of the password."""
        users = self._engine.users
        if not name and not password:
            if not (users.default.enabled and users.default.needs_no_password):
                raise _refuse(NO_LOGIN)
            return users.default
        user = users.find(name) if name else users.default
        if user is None or self._logins.get((name, password)) is not user:
            if user is None or not user.accepts(password):
                raise _refuse(WRONG_PASSWORD)
            if len(self._logins) >= MAX_LOGINS:
                self._logins = {}
            self._logins[name, password] = user
        return user

    def _admit(self, argv: list[bytes], is_executed: bool = True) -> Command:
        """Return the command of a step, if it may run. Raises StepRefused."""
        engine, session = self._engine, self._session
        command = engine.table.find(argv) if self._is_checked else engine.table.find_logged(argv)
        if type(command) is not Command:
            assert type(command) is Error
            raise _refuse(command.text)
        if is_executed and not self._is_allowed(command, argv):
            raise _refuse(refusals.NOT_A_STEP % command.name)
        if not command.accepts(len(argv)):
            raise _refuse(wrong_arity(command).text)
        if command.flags & commands.PROTECTED:
            for guard in engine.guards.protective:
                refusal = guard(session, command, argv)
                if type(refusal) is Error:
                    raise _refuse(refusal.text)
        if session.gate:
            denial = engine.users.check(session, command, argv, b"toplevel")
            if denial is not None:
                command.rejected += 1
                raise _refuse(b"NOPERM " + denial.explain(session.user.name))
        if is_executed and command.flags & commands.WRITE:
            session.running = command  # so that no guard postpones it
            refusal = engine.guards.ask(STAGE_MEMORY, STAGE_REPLICA, session, command, argv)
            session.running = None
            if type(refusal) is Error:
                command.rejected += 1
                raise _refuse(refusal.text)
        return command

    def _is_allowed(self, command: Command, argv: list[bytes]) -> bool:
        """Return whether a step gets around neither `rename-command` nor `enable-debug-command`."""
        if command.flags & commands.NO_MANDATORY_KEYS or command.name == b"migrate":
            return False
        if command.spec.keys or command.name == b"bgsave":
            return self._is_checked or len(command.spec.keys) > 0
        return not command.flags & commands.ADMIN and self._engine.table.find(argv) is command

    def _check_size(self, size: int) -> None:
        if size > self.max_bytes:
            raise _refuse(refusals.TRANSACTION_TOO_LARGE % self.max_bytes)

    def _check(self, command: Command, argv: list[bytes]) -> Reply:
        if command.flags & commands.NO_MANDATORY_KEYS:
            try:
                return self._find_source(command, argv)
            except ReplyError as error:
                return Error(error.text)
        isolated = self._get_engine(True)
        if not isolated.has(command):
            return None
        reply = isolated.run(self._session, command, argv)
        isolated.clear()
        return reply

    # Steps.

    def _get_engine(self, is_isolated: bool) -> ScratchEngine:
        if not self._engines:
            self._engines = [ScratchEngine(self._engine, self._data_groups) for _ in range(2)]
        scratch = self._engines[is_isolated]
        scratch.begin()
        return scratch

    def _get_drafts(self, part: TransactionPart) -> Drafts:
        scratch = self._get_engine(False)
        drafts = self._drafts.get(part.txid)
        if drafts is None:
            drafts = self._drafts[part.txid] = Drafts(self._engine.keyspace, scratch)
        return drafts

    def _list_keys(self, command: Command, argv: list[bytes]) -> list[tuple[int, bytes]]:
        """Return the keys that a command may use, with their databases."""
        try:
            keys = [argv[at] for at in command.key_positions(argv)]
        except ValueError:
            keys = []  # the handler reports the error
        numbers = [self._session.db.index]
        if command.name in OTHER_DATABASES:
            numbers = list(range(len(self._engine.keyspace.databases)))
        return [(db, key) for key in dict.fromkeys(keys + self._used) for db in numbers]

    def _add_change(self, part: TransactionPart, kind: bytes, db: int, words: list[bytes]) -> None:
        for word in words:
            part.size += len(word) + WORD_BYTES
        self._check_size(part.size)
        part.changes.append([kind, b"%d" % db, b"%d" % self._session.protocol, *words])

    def _defer(self, part: TransactionPart, command: Command, argv: list[bytes]) -> None:
        db = self._session.db.index
        self._add_change(part, DEFERRED, db, argv)
        if command.name == b"flushdb":
            self._get_drafts(part).flush([db])
        elif command.name == b"flushall":
            self._get_drafts(part).flush(list(range(len(self._engine.keyspace.databases))))

    def _read(self, part: TransactionPart, command: Command, argv: list[bytes]) -> Reply:
        session = self._session
        if part.txid in self._drafts:
            drafts = self._get_drafts(part)
            if command.name in (b"dbsize", b"keys", b"scan", b"randomkey"):
                return self._read_all(drafts, command, argv)
            drafted = [drafts.has(db, key) for db, key in self._list_keys(command, argv)]
            if drafted and all(drafted):
                return self._get_engine(False).run(session, command, argv)
            if any(drafted):
                return self._apply(part, command, argv)
        session.in_exec = command.name != b"bgsave"  # in a transaction, it would be postponed
        reply = self._engine.call(session, command, argv)
        session.in_exec = True
        self._engine.keyspace.now = part.time
        return reply

    def _read_all(self, drafts: Drafts, command: Command, argv: list[bytes]) -> Reply:
        """Execute a command that lists or counts keys, after the transaction has changed some."""
        engine, session = self._engine, self._session
        scratch = self._get_engine(False)
        db = session.db.index
        if command.name == b"dbsize":
            return drafts.count(db)
        if command.name == b"randomkey":
            listing = engine.table.find_logged([b"keys"])
            assert type(listing) is Command
            keys = self._read_all(drafts, listing, [b"keys", b"*"])
            return engine.keyspace.random.choice(keys) if keys else None
        real = engine.call(session, command, argv)
        if type(real) is not list:
            return real
        if command.name == b"keys":
            return drafts.combine(db, real, scratch.run(session, command, argv))
        is_first = int(argv[1]) == 0  # that step of a scan returns all drafts
        drafted = scratch.run(session, command, [*argv, b"COUNT", ALL_KEYS])[1] if is_first else []
        return [real[0], drafts.combine(db, real[1], drafted)]

    def _write(self, part: TransactionPart, command: Command, argv: list[bytes]) -> Reply:
        drafts = self._get_drafts(part)
        for db, key in self._list_keys(command, argv):
            if (db, key) not in drafts.keys:
                part.size += drafts.measure(db, key)
                self._check_size(part.size)
                drafts.add(db, key)
                if self._engine.keyspace.databases[db].is_expired(key):
                    # A pause has kept it from being deleted, and the effects would find it.
                    self._add_change(part, EFFECT, db, [b"DEL", key])
        scratch = self._get_engine(False)
        used = scratch.keyspace.used_memory
        reply = scratch.run(self._session, command, argv)
        part.size += max(0, scratch.keyspace.used_memory - used)
        for db, effect in scratch.effects:
            self._add_change(part, EFFECT, db, effect)
        self._add_events(part, scratch)
        return reply

    def _add_events(self, part: TransactionPart, scratch: ScratchEngine) -> None:
        for db, key, event in scratch.events:
            if key not in self._given:
                self._add_change(part, EVENT, db, [key, event])

    def _fetch(self, part: TransactionPart, key: bytes) -> Reply:
        drafts = self._get_drafts(part)
        index = self._session.db.index
        self._check_size(drafts.measure(index, key))
        db = drafts.find(index, key)
        value = db.find(key)
        if value is None:
            return None
        if isinstance(value, Collection):
            offload_elements(self._session, value, len(value), LIST_NS)
        return _serialize(db, key, value)

    def _apply(
        self, part: TransactionPart, command: Command, argv: list[bytes], exports: bool = False
    ) -> Reply:
        """Execute a command on copies of all its keys, and keep the new values of this shard's."""
        drafts = self._get_drafts(part)
        isolated = self._get_engine(True)
        try:
            own = [
                (db, key) for db, key in self._list_keys(command, argv) if key not in self._given
            ]
            size = sum([drafts.measure(db, key) for db, key in own])
            self._check_size(size)
            offload(self._session, size + COPY_NS * sum(map(len, self._given.values())))
            for db, key in own:
                drafts.copy(db, key, isolated.keyspace)
            for key, fetched in self._given.items():
                if fetched:
                    self._load(isolated, key, fetched)
            reply = isolated.run(self._session, command, argv)
            if command.flags & commands.WRITE:
                for db, key in isolated.changed:
                    if key not in self._given:
                        self._keep_value(part, isolated, db, key)
                self._add_events(part, isolated)
            if exports:
                reply = [self._encode(reply), *self._list_exports(isolated)]
        finally:
            isolated.clear()
            self._given = {}
            self._used = []
        return reply

    def _list_exports(self, isolated: ScratchEngine) -> list[list[bytes]]:
        exports: dict[bytes, list[bytes]] = {}
        for index, key in isolated.changed:
            if key in self._given:
                db = isolated.keyspace.databases[index]
                value = db.stored(key)
                exports[key] = [key, b"" if value is None else _serialize(db, key, value)]
        for _, key, event in isolated.events:
            if key in exports:
                exports[key].append(event)
        return list(exports.values())

    def _adopt(self, part: TransactionPart, key: bytes, events: list[bytes]) -> Reply:
        """Give a key the value that a command at another shard has left, or delete it."""
        fetched = self._given.pop(key, b"")
        self._admit([b"RESTORE", key, b"0", b""] if fetched else [b"DEL", key])
        db = self._session.db.index
        isolated = self._get_engine(True)
        if fetched:
            self._load(isolated, key, fetched)
        self._keep_value(part, isolated, db, key)
        for event in events:
            self._add_change(part, EVENT, db, [key, event])
        return OK

    def _load(self, isolated: ScratchEngine, key: bytes, fetched: bytes) -> None:
        keyspace = isolated.keyspace
        text, _, payload = fetched.partition(b":")
        value = load(keyspace.types.codecs, payload, keyspace.limits)
        # The key exists for its own shard, whose clock may differ.
        deadline = max(int(text), keyspace.now + 1) if int(text) else None
        store(keyspace.databases[self._session.db.index], key, value, deadline)

    def _keep_value(
        self, part: TransactionPart, isolated: ScratchEngine, db: int, key: bytes
    ) -> None:
        source = isolated.keyspace.databases[db]
        deadline = source.deadline(key)
        value = source.take(key)
        effect = [b"DEL", key]
        if value is not None:
            payload = dump(isolated.keyspace.types.codecs, value, False)
            effect = [b"RESTORE", key, b"%d" % (deadline or 0), payload, b"REPLACE", b"ABSTTL"]
        self._add_change(part, EFFECT, db, effect)
        self._get_drafts(part).replace(db, key, value, deadline)

    # The end.

    def commit(
        self, part: TransactionPart, make_entry: Callable[[list[bytes]], bytes]
    ) -> list[bytes]:
        """Execute a part's changes as one unit of the log. Return the deferred ones' replies."""
        engine = self._engine
        keyspace = engine.keyspace
        replies: list[bytes] = []
        now = keyspace.now
        keyspace.now = part.time or now
        self._session.gate = 0
        engine.propagation.begin_unit()
        try:
            for change in part.changes:
                self._execute_change(change, replies)
            entry = make_entry(replies)
            if entry:
                engine.propagation.log_entry(LOG_NAME, entry)
            if keyspace.pending:
                engine.propagation.settle_background()
        finally:
            keyspace.now = now
            engine.propagation.end_unit()
        return replies

    def _execute_change(self, change: list[bytes], replies: list[bytes]) -> None:
        engine = self._engine
        keyspace = engine.keyspace
        db = keyspace.databases[int(change[1])]
        argv = change[3:]
        if change[0] == EVENT:
            keyspace.emit(db, argv[0], keyspace.notify_flags, argv[1])
            return
        command = engine.table.find_logged(argv)
        assert type(command) is Command, argv[0]
        if change[0] == DEFERRED:
            session = self._session
            session.db = db
            session.protocol = 3 if change[2] == b"3" else 2
            replies.append(self._encode(engine.call(session, command, argv)))
            return
        # As on a replica, but with the events of the command instead of those of its effects.
        self._replaying.db = db
        flags, keyspace.notify_flags = keyspace.notify_flags, 0
        keyspace.inhibit_expiry(APPLYING_MASTER_STREAM, True)
        reply = engine.call(self._replaying, command, argv)
        keyspace.inhibit_expiry(APPLYING_MASTER_STREAM, False)
        keyspace.notify_flags = flags
        if type(reply) is Error:
            engine.report_bug(command, ReplyError(reply.text))

    def discard(self, part: TransactionPart) -> None:
        """Delete a part's drafts."""
        drafts = self._drafts.pop(part.txid, None)
        if drafts is not None:
            drafts.discard()


def _serialize(db: Database, key: bytes, value: Value) -> bytes:
    return b"%d:%b" % (db.deadline(key) or 0, dump(db.keyspace.types.codecs, value, False))


def _refuse(text: bytes) -> StepRefused:
    return StepRefused(encode_error(text))
