"""Lets open transactions see their own changes, at a cost proportional to what they touch.

A write whose reply is needed before the commit runs on the real key, under an undo log. The key
is locked, so no other request sees the change. The commands that the write would have logged,
and the events that it would have emitted, become the *changes* of this shard's part of the
transaction.

The list of changes is authoritative, and the in-place writes are only a cache of it. The writes are
undone whenever something needs the committed data of the whole shard, as a new snapshot does. The
part's next step, or its commit, then applies its changes again.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sentrio.cluster.transactions.protocol.state import TransactionPart
from sentrio.cluster.transactions.shard.events import encode_event
from sentrio.cluster.transactions.shard.scratch import make_session
from sentrio.node.engine.command import Command
from sentrio.node.engine.command_log import FILE_ONLY, MESSAGE, REPLICAS_ONLY
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.session import Session
from sentrio.node.engine.strategy import Strategy
from sentrio.node.engine.tentative import HELD_MESSAGE_BYTES
from sentrio.node.engine.undo import keep_written_keys
from sentrio.node.keyspace.database import APPLYING_MASTER_STREAM, Database
from sentrio.node.keyspace.observer import KeyspaceEvent
from sentrio.node.keyspace.undo_records import UndoLog
from sentrio.node.protocol import traits
from sentrio.node.protocol.resp import Error, Reply, ReplyError
from sentrio.node.services.keys.commands import parse_flush_mode
from sentrio.node.structures.collection import Collection

# A change is a list of words: one of these kinds, a database, a protocol, and a request or event.
DEFERRED: Final = b"command"  # a client's command that runs at the commit, and has a reply
EFFECT: Final = b"effect"  # a single-slot command that a write would have logged
EVENT: Final = b"event"  # a key and an event that a command has emitted
PUBLICATION: Final = b"message"  # a PUBLISH or SPUBLISH whose reply has already been given
METADATA: Final = b"metadata"  # the chunks of a revision of the modules' metadata
BOUNDARY: Final = b"boundary"  # a marker between two requests, where blocked clients are served
WAITS: Final = b"waits"  # the last marker, with the IDs of the waits that the part has data for

WORD_BYTES: Final = 48  # the memory overhead of each argument
# A prepared part's messages are logged, so that a successor can publish them. At the peak, they are
# in the part, its record, the log's buffers and the replicas' buffers: so many times in all.
MESSAGE_COPIES: Final = 8
# If applying a part's changes again has taken more than MIN_REDO_NS, the part may run undisturbed
# for PROGRESS_FACTOR times as long. So reads such as SCAN slow it down by only a constant factor.
MIN_REDO_NS: Final = 1_000_000
PROGRESS_FACTOR: Final = 4


def add_change(
    part: TransactionPart, kind: bytes, db: int, protocol: int, words: list[bytes]
) -> None:
    """Append a change to this shard's part of a transaction, and count the change's memory."""
    for word in words:
        part.size += len(word) + WORD_BYTES
    if kind not in (EFFECT, EVENT, BOUNDARY, WAITS):
        part.needs_commit = True
    part.changes.append([kind, b"%d" % db if db else b"0", b"3" if protocol == 3 else b"2", *words])


def add_message(part: TransactionPart, argv: list[bytes]) -> None:
    """Append a PUBLISH or SPUBLISH to a part, and count it in ``published``.

    The first message counts without its text, so that one message of any size may be published.
    """
    _, channel, text = argv
    if part.published:
        part.published += MESSAGE_COPIES * (len(channel) + len(text))
        last = part.changes[-1][-1]
        text = last if text == last else text  # a script often sends one text to many channels
    part.published += HELD_MESSAGE_BYTES
    add_change(part, PUBLICATION, 0, 2, [argv[0], channel, text])


def add_event(part: TransactionPart, event: KeyspaceEvent) -> None:
    """Append a keyspace event to this shard's part of a transaction."""
    add_change(part, EVENT, event.db.index, 2, [event.key, *encode_event(event)])


class _Applied:
    """The uncommitted changes of one transaction that have been applied to the keyspace.

    They are the first ``count`` of :attr:`TransactionPart.changes`, and ``undo`` can revert them.
    """

    __slots__ = ("undo", "count", "is_dirty", "kept_until_ns")

    def __init__(self, undo: UndoLog) -> None:
        self.undo = undo
        self.count = 0
        self.is_dirty = False  # something may have changed, even if it is not logged
        self.kept_until_ns = 0


class InPlaceWrites:
    """The uncommitted changes of transactions in one node's keyspace.

    ``writer`` is the ID of the transaction that is executing a write, or b"". That transaction's
    keys may expire during the write. The callbacks in ``on_metadata`` apply a METADATA change.
    """

    def __init__(self, engine: Engine) -> None:
        self.writer = b""
        self.on_metadata: list[Callable[[bytes], None]] = []
        self._engine = engine
        self._applied: dict[bytes, _Applied] = {}  # by transaction ID
        self._replaying = make_session(engine)
        # ID 0 marks a session that replays commands which were already accepted, as in AOF loading.
        self._replaying.id = 0

    def write(
        self, part: TransactionPart, session: Session, command: Command, argv: list[bytes]
    ) -> Reply:
        """Execute a write on the real keys, add its changes to ``part``, and return its reply."""
        engine = self._engine
        self.catch_up(part)
        applied = self._begin(part)
        dirty = engine.keyspace.dirty
        self.writer = part.txid
        try:
            if not engine.keyspace.expiring:
                _delete_expired_keys(session.db, command, argv)
            reply = engine.call(session, command, argv)
        finally:
            applied.is_dirty = applied.is_dirty or engine.keyspace.dirty != dirty
            self.writer = b""
            effects = self._end(applied)
        self._add_changes(part, applied, effects)
        return reply

    def run(self, part: TransactionPart, function: Callable[[], Reply]) -> Reply:
        """Call a function that may read and write any locked key, as :meth:`write` does.

        The function must not raise an exception.
        """
        self.catch_up(part)
        applied = self._begin(part)
        applied.is_dirty = True
        self.writer = part.txid
        try:
            reply = function()
        finally:
            self.writer = b""
            effects = self._end(applied)
        self._add_changes(part, applied, effects)
        return reply

    def _add_changes(
        self, part: TransactionPart, applied: _Applied, effects: list[tuple[int, list[bytes]]]
    ) -> None:
        engine = self._engine
        for db, effect in effects:
            if db != MESSAGE:
                add_change(part, EFFECT, db & ~(REPLICAS_ONLY | FILE_ONLY), 2, effect)
        if engine.tentative.messages:
            for earlier, _, message in engine.tentative.messages:
                for held in earlier:
                    add_event(part, held)
                add_message(part, message)
            engine.tentative.messages = []
        for held in applied.undo.take_events():
            add_event(part, held)
        applied.count = len(part.changes)

    def try_write(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Execute a write, undo it at once, and return its reply.

        The transaction's earlier uncommitted changes are not undone.
        """
        engine = self._engine
        values = [session.db.stored(argv[at]) for at in command.key_positions(argv)]
        journals = [(each, each.journal) for each in values if isinstance(each, Collection)]
        trial = _Applied(UndoLog(engine.keyspace))
        self._resume(trial)
        try:
            return engine.call(session, command, argv)
        finally:
            self._end(trial)
            engine.tentative.messages = []
            trial.undo.roll_back()
            for value, journal in journals:
                value.journal = journal

    def catch_up(self, part: TransactionPart) -> None:
        """Apply a transaction's remaining changes to the keys, for its next step to see."""
        applied = self._applied.get(part.txid)
        if len(part.changes) == (0 if applied is None else applied.count):
            return
        keyspace, clock = self._engine.keyspace, self._engine.clock
        began_ns = clock.monotonic_ns()
        applied = self._begin(part)
        applied.is_dirty = True
        try:
            for change in part.changes[applied.count :]:
                db = keyspace.databases[int(change[1])]
                if change[0] == EFFECT:
                    self.replay(db, change[3:])
                elif change[0] == METADATA:
                    self.store_metadata(change)
                elif change[0] == DEFERRED:
                    self._flush_early(db, change[3:])
        finally:
            self._end(applied)
        applied.count = len(part.changes)
        now_ns = clock.monotonic_ns()
        if now_ns - began_ns > MIN_REDO_NS:
            applied.kept_until_ns = now_ns + PROGRESS_FACTOR * (now_ns - began_ns)

    def take_ready(self, part: TransactionPart) -> list[tuple[Database, bytes]]:
        """Return the keys with blocked clients that a part has written since the last call."""
        applied = self._applied.get(part.txid)
        return [] if applied is None else applied.undo.take_ready()

    def _flush_early(self, db: Database, argv: list[bytes]) -> None:
        """If a deferred command is a valid flush, let the later steps see its effect."""
        command = self._engine.table.find_logged(argv)
        if type(command) is Command and command.strategy is Strategy.FLUSH:
            if parse_flush_mode(argv) is not None:
                is_total = command.traits & traits.OTHER_DATABASES
                db.keyspace.flush(db.keyspace.databases if is_total else [db])

    def may_undo(self) -> bool:
        """Return whether a request that can wait may call :meth:`undo_all` now."""
        now_ns = self._engine.ended_ns
        return all(applied.kept_until_ns <= now_ns for applied in self._applied.values())

    def store_metadata(self, change: list[bytes]) -> None:
        """Apply and log a METADATA change."""
        for store in self.on_metadata:
            store(b"".join(change[3:]))

    def replay(self, db: Database, argv: list[bytes]) -> bool:
        """Execute a logged command as a replica would, without events. Return True on success."""
        engine, session = self._engine, self._replaying
        keyspace = engine.keyspace
        command = engine.table.find_logged(argv)
        assert type(command) is Command, argv[0]
        session.db = db
        session.running = command
        flags, keyspace.notify_flags = keyspace.notify_flags, 0
        keyspace.inhibit_expiry(APPLYING_MASTER_STREAM, True)
        try:
            keep_written_keys(db, command, argv)
            is_done = type(command.handler(session, argv)) is not Error
        except ReplyError as error:
            engine.report_bug(command, error)
            is_done = False
        finally:
            keyspace.inhibit_expiry(APPLYING_MASTER_STREAM, False)
            keyspace.notify_flags = flags
        if keyspace.pending:
            engine.propagation.settle(session, argv)
        session.running = None
        return is_done

    def commit(self, part: TransactionPart) -> int:
        """Make a part's writes final, and return how many of its changes they cover.

        The caller must log those changes, and execute the others.
        """
        if part.needs_commit and any(each[0] in (DEFERRED, METADATA) for each in part.changes):
            self.undo(part.txid)  # these changes must run now, and so must all after them
        applied = self._applied.pop(part.txid, None)
        if applied is None:
            return 0
        applied.undo.commit()
        return applied.count

    def undo(self, txid: bytes) -> None:
        """Undo the uncommitted changes that one transaction has applied to the keys."""
        applied = self._applied.pop(txid, None)
        if applied is None:
            return
        if applied.count or applied.is_dirty:
            try:
                applied.undo.roll_back()
            except Exception:
                self._engine.fail_stop.stop("the rollback of a transaction has failed halfway")
                raise
        else:
            # A rollback would invalidate the unchanged keys. A blocked command whose attempt has
            # found nothing would thereby wake itself.
            applied.undo.commit()

    def undo_all(self) -> None:
        """Undo all uncommitted changes, except those of a transaction that is writing now."""
        for txid in list(self._applied):
            if txid != self.writer:
                self.undo(txid)

    def measure(self) -> int:
        """Return the bytes of the undo logs."""
        return sum([applied.undo.size for applied in self._applied.values()])

    def _begin(self, part: TransactionPart) -> _Applied:
        applied = self._applied.get(part.txid)
        if applied is None:
            applied = self._applied[part.txid] = _Applied(UndoLog(self._engine.keyspace))
        self._resume(applied)
        return applied

    def _resume(self, applied: _Applied) -> None:
        engine = self._engine
        if not engine.command_log.readers:
            # Without a reader of the log, commands would not record their effects.
            engine.command_log.readers.append(_ignore)
        engine.propagation.begin_unit()
        applied.undo.resume()

    def _end(self, applied: _Applied) -> list[tuple[int, list[bytes]]]:
        """Suspend the undo log, and return the commands held back from the log since `_resume`."""
        engine = self._engine
        applied.undo.suspend()
        effects = engine.propagation.clear_unit()
        engine.propagation.end_unit()
        engine.command_log.detach(_ignore)
        return effects


def _delete_expired_keys(db: Database, command: Command, argv: list[bytes]) -> None:
    """Delete the command's keys that have expired, while normal expiry is suspended.

    The command treats these keys as missing. Without the deletions, the commands that it logs would
    be replayed on the keys' old values.
    """
    try:
        positions = command.key_positions(argv)
    except ValueError:
        return  # the handler reports the error
    for at in positions:
        if db.is_expired(argv[at]):
            db.expire(argv[at])


def _ignore(wire: bytes) -> None:
    """Discard logged commands. This is a placeholder reader of the command log."""
