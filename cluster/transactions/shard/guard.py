"""Makes ordinary requests wait while a transaction has locked their slots."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.cluster.member.migration.grant_guard import list_requests
from sentrio.cluster.member.routing import SHARD_CHANNEL_COMMANDS, Redirector
from sentrio.cluster.transactions.protocol.locks import WHOLE_SHARD
from sentrio.cluster.transactions.protocol.messages import ENDING_INDEX, FIRST_STEP, RELEASE
from sentrio.cluster.transactions.protocol.participant import Participant
from sentrio.cluster.transactions.shard.in_place import InPlaceWrites
from sentrio.node.engine.blocking import Wait
from sentrio.node.engine.command import MODULE, NO_MANDATORY_KEYS, READONLY, WRITE, Command
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.session import Session
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.resp import NO_REPLY, Error, Reply
from sentrio.node.protocol.slots import SLOTS

# A lock is usually held for a millisecond. After this long, its holder has probably hit a failure.
LONG_WAIT_NS: Final = 50_000_000
MAX_WAIT_NS: Final = 3_000_000_000  # shorter than the timeout after which redis-py resends
IS_LOCKED: Final = Error(
    b"TRYAGAIN The slot is locked by a transaction over several slots. If this lasts, a shard of "
    b"that transaction has no master."
)
IS_CLOSED: Final = Error(
    b"TRYAGAIN The shard has lost its last writes, and waits for the other masters to check its "
    b"transactions. See sync_last_rollback in INFO."
)
SLOT_COMMANDS: Final = (b"cluster|setslot", b"cluster|flushslot")
UNLOCKED_COMMANDS: Final = frozenset(
    (
        *(b"cluster|transaction", b"cluster|transaction_ro", b"cluster|transaction_status"),
        *(b"cluster|transaction_recovery", *SHARD_CHANNEL_COMMANDS),
    )
)
# Commands that see data, although they neither name keys nor are flagged as reads.
INSPECTING_COMMANDS: Final = frozenset(
    (
        *(b"debug", b"module|dump"),
        *(b"cluster|countkeysinslot", b"cluster|getkeysinslot", b"cluster|slot-stats"),
    )
)


class _Reservation:
    """A request that has been waiting since ``began_ns`` for a lock on ``slot`` to be released."""

    __slots__ = ("slot", "is_exclusive", "began_ns", "wait", "is_stale")

    def __init__(self, slot: int, is_exclusive: bool, began_ns: int, wait: Wait) -> None:
        self.slot = slot
        self.is_exclusive = is_exclusive
        self.began_ns = began_ns
        self.wait = wait
        self.is_stale = False  # at the last tick, the request was no longer postponed


class LockGuard:
    """Postpones requests that conflict with the slot locks of transactions.

    The guard must be installed while locks are held. ``is_due`` is set when :meth:`resume` should
    be called.

    A request is refused after MAX_WAIT_NS. A router's request is refused after only LONG_WAIT_NS,
    because other clients' requests wait behind it on the same connection. The router then resends
    it.
    """

    def __init__(
        self,
        engine: Engine,
        redirector: Redirector,
        participant: Participant,
        in_place: InPlaceWrites,
    ) -> None:
        self.waiting: dict[Session, _Reservation] = {}
        self.is_due = False
        self._engine = engine
        self._redirector = redirector
        self._participant = participant
        self._locks = participant.locks
        self._in_place = in_place

    def guard(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Postpone or refuse a request that conflicts with a lock."""
        if len(argv) == FIRST_STEP and command.name == b"cluster|transaction_ro":
            # RELEASE tells the node to release a transaction's locks, and is never resent. Record
            # it now, because a later pre-command check may refuse the request, for example with
            # BUSY.
            if argv[ENDING_INDEX] == RELEASE:
                self._participant.note_release(argv[2])
        if self._participant.parts or self._participant.outcomes or self._locks.is_closed:
            for each, words in list_requests(session, command, argv):
                slot = self._find_conflict(session, each, words)
                if slot >= 0:
                    return self._postpone(session, command, argv, slot, not each.flags & READONLY)
        if self.waiting:
            self.forget(session)
        return None

    def _find_conflict(self, session: Session, command: Command, argv: list[bytes]) -> int:
        """Return the slot (or WHOLE_SHARD) that a command must wait for, or -1 if it may run."""
        name = command.name
        if name in SLOT_COMMANDS:
            number = parse_integer(argv[2])
            if number is None or not 0 <= number < SLOTS:
                return -1
            return number if self._participant.is_using(1 << number) else -1
        if not self._locks.has_holders() or name in UNLOCKED_COMMANDS:
            return -1
        is_exclusive = not command.flags & READONLY
        slots = self._redirector.list_slots(command, argv)
        for slot in slots:
            # A module's function may use the keys that its own transaction has locked.
            if self._locks.find_holder(slot, is_exclusive, self._in_place.writer):
                return slot
        if slots:
            return -1
        if command.flags & NO_MANDATORY_KEYS:
            # A script that declares no keys may use any key, so it must wait for all locks. A
            # router's script need not wait, because it is rolled back if it uses a locked slot.
            if session.is_proxy:
                return -1
        elif not command.flags & WRITE:
            if self._awaits_metadata(command):
                return WHOLE_SHARD
            if command.flags & READONLY or name in INSPECTING_COMMANDS:
                self._engine.keyspace.hide_uncommitted()
            return -1
        return WHOLE_SHARD if self._locks.find_holder(WHOLE_SHARD, is_exclusive) else -1

    def _awaits_metadata(self, command: Command) -> bool:
        """Return whether a keyless read must wait, because the modules' metadata may be changing.

        Undoing the change for the read would make a module build its indexes again. And another
        node must not rely on a revision that the transaction may replace.
        """
        if not command.flags & MODULE and command.name != b"cluster|module_ro":
            return False
        return self._locks.is_shard_exclusive() and not self._in_place.writer

    def _postpone(
        self, session: Session, command: Command, argv: list[bytes], slot: int, is_exclusive: bool
    ) -> Reply:
        now_ns = self._engine.ended_ns
        earlier = self.waiting.get(session)
        began_ns = now_ns if earlier is None else earlier.began_ns
        if session.wake is None or now_ns - began_ns > self._find_limit(session, slot):
            self.forget(session)
            error = IS_CLOSED if self._locks.is_closed else IS_LOCKED
            return self._redirector.refuse(session, command, error)
        # Keep an existing reservation for the same slot. Renewing it would set `is_due`, and the
        # request would be retried in an endless loop.
        if earlier is None or earlier.slot != slot:
            self.forget(session)
            self._locks.reserve(slot)
        wait = self._engine.blocking.postpone(session, command, argv)
        wait.is_paused = now_ns - began_ns > LONG_WAIT_NS
        self.waiting[session] = _Reservation(slot, is_exclusive, began_ns, wait)
        return NO_REPLY

    def _find_limit(self, session: Session, slot: int) -> int:
        if not session.is_proxy:
            return MAX_WAIT_NS
        holder = self._participant.parts.get(self._locks.find_holder(slot, True))
        age_ns = 0 if holder is None else self._engine.ended_ns - holder.since * 1_000_000
        return -1 if age_ns > LONG_WAIT_NS else LONG_WAIT_NS

    def forget(self, session: Session) -> None:
        """Drop a client's slot reservation, if it has one."""
        reservation = self.waiting.pop(session, None)
        if reservation is not None:
            self._locks.unreserve(reservation.slot)
            self.is_due = True

    def resume(self) -> None:
        """Retry the requests whose slots are no longer locked.

        Each slot stays reserved until its request runs.
        """
        self.is_due = False
        for reservation in list(self.waiting.values()):
            if not self._locks.find_holder(reservation.slot, reservation.is_exclusive):
                self._retry(reservation.wait)

    def tick(self) -> None:
        """Retry all waiting requests, and drop the reservations of those that no longer wait."""
        for session, reservation in list(self.waiting.items()):
            if not self._retry(reservation.wait):
                if reservation.is_stale:
                    self.forget(session)
                reservation.is_stale = True

    def _retry(self, wait: Wait) -> bool:
        session = wait.session
        if session.blocked is not wait or session.retry is None:
            return False
        self._engine.blocking.cancel(wait)
        session.retry(wait.argv)
        return True
