"""A master's side of optimistic reads (:mod:`sentrio.cluster.transactions.protocol.optimistic`).

The master keeps nothing for such a read. It declines it wherever the stamps would not show that a
reply is wrong: at a key that is locked for writing, a slot that is leaving, or a deadline on which
the router's time and its own disagree. Like any read, the reply waits for the lease, and for the
commit of its keys' last changes.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sentrio.cluster.protocol.state import State
from sentrio.cluster.transactions.protocol.answers import validate_read
from sentrio.cluster.transactions.protocol.locks import WHOLE_SHARD, Locks, key_lock
from sentrio.cluster.transactions.protocol.messages import (
    CONTEXT,
    MAX_CLOCK_SKEW_MS,
    QUICK,
    READ,
    READ_COMMITTED,
    REFUSED,
    UNAVAILABLE,
    UNCOMMITTED,
    VALIDATE,
    StepRefused,
    encode_response,
)
from sentrio.cluster.transactions.protocol.stamps import SlotStamps
from sentrio.cluster.transactions.protocol.state import ParticipantState
from sentrio.cluster.transactions.shard.expirations import Expirations
from sentrio.cluster.transactions.shard.workspace import Workspace
from sentrio.node.engine.command import READONLY, Command
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.reply_marks import ACCESS_COMMITTED, ACCESS_READ
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import EVENT_KEY_MISS, Database
from sentrio.node.keyspace.observer import KeyspaceObserver
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.slots import key_slot
from sentrio.node.replication.sync.replies import ReplyQueue
from sentrio.node.types.hash.expiry import has_expired_fields

FIRST_READ_STEP: Final = 6
ALL_KEYS: Final[Locks] = {WHOLE_SHARD: False}


class _Stamper(KeyspaceObserver):
    """Stamps the slot of each change. Expiry and eviction are changes of a key too."""

    __slots__ = ("_stamps",)

    def __init__(self, stamps: SlotStamps) -> None:
        super().__init__(observes_keys=True)
        self._stamps = stamps

    def key_changed(self, db: Database, key: bytes) -> None:
        self._stamps.note_change(key_slot(key))

    def key_changed_quietly(self, db: Database, key: bytes) -> None:
        self._stamps.note_change(key_slot(key))

    def flushed(self, databases: list[Database]) -> None:
        self._stamps.note_change(WHOLE_SHARD)

    def swapped(self, first: Database, second: Database) -> None:
        self._stamps.note_change(WHOLE_SHARD)

    def loaded(self) -> None:
        self._stamps.note_change(WHOLE_SHARD)


class ShardReads:
    """Answers CLUSTER TRANSACTION_READ. ``may_lock`` says whether slots are here to stay."""

    def __init__(
        self,
        engine: Engine,
        state: State,
        participant: ParticipantState,
        workspace: Workspace,
        *,
        expirations: Expirations,
        may_lock: Callable[[Locks], bool],
        replies: ReplyQueue,
    ) -> None:
        self._engine = engine
        self._state = state
        self._participant = participant
        self._workspace = workspace
        self._expirations = expirations
        self._may_lock = may_lock
        self._replies = replies
        self._is_stamping = False  # writes pay for stamps only once a router has a position

    def receive(self, link: Session, argv: list[bytes]) -> bytes:
        """Return the encoded reply to a request. Raises ValueError or IndexError."""
        participant = self._participant
        if not self._is_stamping:
            self._is_stamping = True
            self._engine.keyspace.observe(_Stamper(participant.stamps))
        self._expirations.follow_clock()
        replies: list[bytes] = []
        if link.marks.next:
            link.marks.next = ACCESS_COMMITTED  # until it has read an uncommitted key
        try:
            status = self._answer(link, argv, replies)
        except StepRefused as refusal:
            status, replies = REFUSED, [refusal.wire]
        position = participant.stamps.take_position()
        return encode_response(status, participant.token, position, replies)

    def _answer(self, link: Session, argv: list[bytes], replies: list[bytes]) -> bytes:
        mode = argv[2]
        if mode not in (READ, READ_COMMITTED, VALIDATE):
            raise ValueError("the mode is invalid")
        epoch, position, time = _parse(argv[3]), _parse(argv[4]), _parse(argv[5])
        steps = _parse_steps(argv)
        keys = self._list_keys(steps, time)
        if keys is None or (mode != VALIDATE and not self._may_read(keys, time)):
            return UNAVAILABLE
        slots = {key_slot(key): False for key in keys}
        # While `moved` is set, the epoch has yet to change for the slots that have arrived.
        if self._state.moved or not self._may_lock(slots):
            return UNAVAILABLE
        status = validate_read(self._participant, keys, slots, epoch, position)
        if mode == VALIDATE or status == UNAVAILABLE:
            return status
        if mode == READ_COMMITTED and self._replies.needs_disk and self._has_uncommitted(keys):
            return UNCOMMITTED
        self._workspace.use_link(link)
        try:
            self._workspace.read(steps, time, replies)
        finally:
            if link.marks.next and self._has_uncommitted(keys):  # a read may have expired its key
                link.marks.next = ACCESS_READ
        return status

    def _has_uncommitted(self, keys: list[bytes]) -> bool:
        uncommitted = self._engine.uncommitted
        return not uncommitted.is_empty and any(uncommitted.has(key) for key in keys)

    def _list_keys(self, steps: list[tuple[bytes, list[bytes]]], time: int) -> list[bytes] | None:
        """Return the steps' keys, or None if one expires just now, or a step is not a read."""
        keyspace = self._engine.keyspace
        earlier, later = min(time, keyspace.now), max(time, keyspace.now)
        db = keyspace.databases[0]
        keys: list[bytes] = []
        for kind, words in steps:
            if kind == CONTEXT:
                index = _parse(words[0])
                if not 0 <= index < len(keyspace.databases):
                    return None
                db = keyspace.databases[index]
                continue
            command = self._engine.table.find(words)
            if type(command) is not Command or not command.flags & READONLY:
                return None
            for at in [command.only_key] if command.only_key else command.key_positions(words):
                key = words[at]
                deadline = db.deadline(key)
                if deadline is not None and earlier < deadline <= later:
                    return None
                if db.value_indexes and has_expired_fields(db, key, later):
                    return None
                keys.append(key)
        return keys

    def _may_read(self, keys: list[bytes], time: int) -> bool:
        """Return whether these keys can be read as of the router's ``time``."""
        keyspace, expirations = self._engine.keyspace, self._expirations
        # A read that is repeated with locks would report its misses to subscribers twice.
        if keyspace.notify_flags & EVENT_KEY_MISS or abs(time - keyspace.now) > MAX_CLOCK_SKEW_MS:
            return False
        if not expirations.has_any_after(ALL_KEYS, time):
            return True
        return not expirations.has_any_after({key_lock(key): False for key in keys}, time)


def _parse(word: bytes) -> int:
    number = parse_integer(word)
    if number is None:
        raise ValueError(f"{word[:20]!r} is not a number")
    return number


def _parse_steps(argv: list[bytes]) -> list[tuple[bytes, list[bytes]]]:
    steps: list[tuple[bytes, list[bytes]]] = []
    at = FIRST_READ_STEP
    while at < len(argv):
        kind, end = argv[at], at + 2 + _parse(argv[at + 1])
        is_known = kind == CONTEXT or (len(steps) > 0 and kind in (READ, QUICK))
        if not is_known or not at + 2 < end <= len(argv):
            raise ValueError("a step is incomplete, or is not a read with a context")
        steps.append((kind, argv[at + 2 : end]))
        at = end
    return steps
