"""Makes ordinary requests wait while a transaction has locked their keys."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from typing import Final

from sentrio.cluster.member.routing import Redirector
from sentrio.cluster.member.slot_moves.grant_guard import list_requests
from sentrio.cluster.transactions.protocol.locks import WHOLE_SHARD, find_lock_slot, key_lock
from sentrio.cluster.transactions.protocol.messages import (
    CALLED,
    ENDING_INDEX,
    FIRST_STEP,
    MODE_INDEX,
    RELEASE,
    TRY,
    WAIT,
)
from sentrio.cluster.transactions.protocol.participant import (
    COORDINATOR_TIMEOUT_MS,
    IN_DOUBT_MS,
    Participant,
)
from sentrio.cluster.transactions.protocol.state import TransactionPart
from sentrio.cluster.transactions.shard.in_place import InPlaceWrites
from sentrio.cluster.transactions.shard.long_scripts import LongScripts
from sentrio.node.engine.blocking import Wait
from sentrio.node.engine.command import (
    FOLLOWS_LINKS,
    MODULE,
    NO_MANDATORY_KEYS,
    READONLY,
    TOUCHES_ARBITRARY_KEYS,
    WRITE,
    Command,
)
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.session import Session
from sentrio.node.engine.strategy import Strategy
from sentrio.node.protocol import traits
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.resp import NO_REPLY, Error, Reply
from sentrio.node.protocol.slots import SLOTS, key_slot
from sentrio.node.replication.sync.replies import ReplyQueue

# A lock is usually held for a millisecond. After this long, its holder waits for something slow.
LONG_WAIT_NS: Final = 50_000_000
# While parts that need an fsync usually stay prepared for longer, no router's request awaits one.
MAX_USUAL_WAIT_MS: Final = 10
# The limit grows by this many of the node's round trips to its replicas. Overload slows those down
# as much as the parts, and a refusal would then hold the connection up for longer than a lock does.
REFUSAL_ROUND_TRIPS: Final = 4
MAX_INFO_DELAY_MS: Final = 250
# A turn lapses if its router has not resent the request for this long.
TURN_TIMEOUT_NS: Final = COORDINATOR_TIMEOUT_MS * 1_000_000
MAX_WAIT_NS: Final = 3_000_000_000  # shorter than the timeout after which redis-py resends
IS_LOCKED: Final = Error(
    b"TRYAGAIN The slot is locked by a transaction over several slots. If this lasts, a shard of "
    b"that transaction has no master, and `sentrio status` names it."
)


class _HeldLock:
    """A request needs ``lock``, and a transaction holds a lock that conflicts with it."""

    __slots__ = ("lock", "is_exclusive")

    def __init__(self, lock: int, is_exclusive: bool) -> None:
        self.lock = lock
        self.is_exclusive = is_exclusive  # whether the request needs it exclusively


class _Awaited(Enum):
    """What a request may wait for, other than a lock."""

    COMMITS = auto()  # the ends of the parts that were prepared when the request arrived
    PROGRESS = auto()  # a large transaction's turn, before its writes may be undone again
    LISTINGS = auto()  # the ends of the parts that a waiting KEYS or DBSIZE would not see


_Reason = _HeldLock | _Awaited
"""Why a request cannot run now."""


class _Reservation:
    """A request that has been waiting since ``began_ns``. A lock in ``reason`` is reserved."""

    __slots__ = ("reason", "began_ns", "serial", "wait", "is_stale")

    def __init__(self, reason: _Reason, began_ns: int, serial: int, wait: Wait) -> None:
        self.reason = reason
        self.began_ns = began_ns
        self.serial = serial  # the participant's, when the request arrived
        self.wait = wait
        self.is_stale = False  # at the last tick, the request was no longer postponed


class _Turn:
    """The place of a router's request that was refused, and that the router will resend.

    ``locks`` has each lock that the request has met, and all of them are reserved.
    """

    __slots__ = ("reason", "serial", "began_ns", "heard_ns", "locks", "is_called")

    def __init__(self, reason: _Reason, serial: int, now_ns: int) -> None:
        self.reason = reason
        self.serial = serial  # the participant's, when the turn began
        self.began_ns = self.heard_ns = now_ns
        self.locks: list[int] = []
        self.is_called = False  # the router has been told to resend the request


class LockGuard:
    """Postpones requests that conflict with the locks of transactions.

    The guard must be installed while locks are held. ``is_due`` is set when :meth:`resume` should
    be called.

    A request is refused after MAX_WAIT_NS. A router's request is refused after only LONG_WAIT_NS,
    or at once if a slow disk is in its way, because other clients' requests wait behind it on the
    same connection. The router resends it, and the request keeps its *turn* meanwhile
    (`cluster/router/upstream/turns.py`). Nothing waits in turn for a part that is in doubt.
    """

    def __init__(
        self,
        engine: Engine,
        redirector: Redirector,
        participant: Participant,
        in_place: InPlaceWrites,
        long_scripts: LongScripts,
        replies: ReplyQueue,
    ) -> None:
        self.waiting: dict[Session, _Reservation] = {}
        self.turns: dict[tuple[Session, int], _Turn] = {}  # by connection and number
        self.is_due = False
        # Each takes a request that registers a wait, and its keys. True lets it pass their locks.
        self.wait_checks: list[Callable[[list[bytes], list[bytes]], bool]] = []
        self._listings: dict[Session | _Turn, int] = {}  # the serials of waiting SNAPSHOT commands
        # The routers whose next request has let others go first, as it may once.
        self._yielded: dict[Session, Wait] = {}
        self._engine = engine
        self._redirector = redirector
        self._participant = participant
        self._locks = participant.locks
        self._in_place = in_place
        self._long_scripts = long_scripts
        self._replies = replies

    def guard(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Postpone or refuse a request that conflicts with a lock."""
        if len(argv) == FIRST_STEP and command.traits & traits.RELEASES_LOCKS:
            # RELEASE tells the node to release a transaction's locks, and is never resent. Record
            # it now, because a later pre-command check may refuse the request, for example with
            # BUSY.
            if argv[ENDING_INDEX] == RELEASE:
                self._participant.note_release(argv[2])
        if self._may_conflict(command):
            for each, words in list_requests(session, command, argv):
                reason = self._admit(session, each, words)
                if reason is not None:
                    if each.traits & traits.STATISTICS and self._replies.has_slow_commits:
                        return self._yield(session, command, argv)
                    reply = self._postpone(session, command, argv, reason)
                    if each.traits & traits.SNAPSHOT and reply is NO_REPLY:
                        self._listings[session] = self.waiting[session].serial
                    return reply
            if command.traits & traits.RUNS_QUEUE:
                watched = self._find_watch_conflict(session)
                if watched is not None:
                    return self._postpone(session, command, argv, watched)
        if self.waiting and self._should_yield(session, command, argv):
            return self._yield(session, command, argv)
        if self.waiting or self._yielded:
            self.forget(session)
        if self.turns and _is_last_command(session, command):
            self._end_turn(_name_turn(session))
        return None

    def _should_yield(self, session: Session, command: Command, argv: list[bytes]) -> bool:
        """Return whether a transaction asks for a free lock that a waiting request has reserved.

        That is usual for a hot key, whose next transaction arrives with the previous one's commit.
        """
        if not command.traits & traits.IGNORES_LOCKS or len(argv) < FIRST_STEP:
            return False
        if argv[MODE_INDEX] not in (TRY, WAIT) or session in self._yielded:
            return False
        if session.retry is None or self._engine.suspension.is_active:
            return False
        wanted = set(b" ".join(argv[MODE_INDEX + 1 : ENDING_INDEX]).split())
        for reservation in self.waiting.values():
            reason = reservation.reason
            if isinstance(reason, _HeldLock) and b"%d" % reason.lock in wanted:
                if not self._locks.find_holder(reason.lock, True):
                    return True
        return False

    def _yield(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Run a request right after the waiting ones, and after those that have arrived with it."""
        self.resume()
        self._yielded[session] = self._engine.blocking.postpone(session, command, argv)
        self.is_due = True
        return NO_REPLY

    def _may_conflict(self, command: Command) -> bool:
        if command.traits & (traits.CHANGES_SLOT | traits.RUNS_QUEUE):
            return len(self._participant.parts) > 0 or len(self._participant.outcomes) > 0
        return self._locks.has_holders() and not command.traits & traits.IGNORES_LOCKS

    def _admit(self, session: Session, command: Command, argv: list[bytes]) -> _Reason | None:
        """Return why a command must wait, or else undo the uncommitted writes that it would see."""
        if command.traits & traits.CHANGES_SLOT:
            return self._find_slot_conflict(command, argv[2])
        if (
            not self._locks.has_holders()
            or command.traits & traits.IGNORES_LOCKS
            or command.has_shard_channels
        ):
            return None
        keys = self._redirector.list_keys(command, argv)
        if keys:
            if command.traits & traits.REGISTERS_WAIT:
                if any(check(argv, keys) for check in self.wait_checks):
                    return None
            return self._find_key_conflict(session, command, keys)
        if command.traits & traits.SNAPSHOT:
            session.marked_requests = 0  # writes have not been kept in order since the mark
        reason = self._find_keyless_conflict(session, command)
        if reason is None and _reads_without_locks(command):
            self._in_place.undo_all()
        return reason

    # Why a request must wait. These methods change nothing.

    def _find_slot_conflict(self, command: Command, word: bytes) -> _HeldLock | None:
        slot = parse_integer(word)
        if slot is None or not 0 <= slot < SLOTS or not self._participant.is_using(1 << slot):
            return None
        return _HeldLock(slot, not command.flags & READONLY)

    def _find_key_conflict(
        self, session: Session, command: Command, keys: list[bytes]
    ) -> _Reason | None:
        is_exclusive = not command.flags & READONLY
        needs_slot = _may_use_whole_slot(session, command)
        # A module's function may use the keys that its own transaction has locked.
        writer = self._in_place.writer
        for key in keys:
            if needs_slot:
                if self._locks.find_holder(key_slot(key), is_exclusive, writer):
                    return _HeldLock(key_slot(key), is_exclusive)
            elif self._locks.find_key_holder(key, is_exclusive, writer):
                return _HeldLock(key_lock(key), is_exclusive)
        return _Awaited.LISTINGS if is_exclusive and self._would_overtake(session) else None

    def _find_keyless_conflict(self, session: Session, command: Command) -> _Reason | None:
        if command.traits & traits.STATISTICS:
            return _Awaited.COMMITS if self._should_delay_info(session) else None
        # A script that declares no keys may use any key, so it must wait for all locks. A router's
        # script need not wait, because it is rolled back if it uses a locked key.
        if command.flags & NO_MANDATORY_KEYS and session.is_proxy:
            return None
        is_exclusive = not command.flags & READONLY
        if command.flags & (NO_MANDATORY_KEYS | WRITE):
            holder = self._locks.find_holder(WHOLE_SHARD, is_exclusive)
            return _HeldLock(WHOLE_SHARD, is_exclusive) if holder else None
        if self._awaits_metadata(command):
            return _HeldLock(WHOLE_SHARD, is_exclusive)
        sees_data = _reads_without_locks(command)
        if (sees_data or command.traits & traits.SYNCS) and self._find_unapplied(session):
            if command.flags & READONLY or not self._awaits_only_in_doubt(session):
                return _Awaited.COMMITS
        # A router's INFO follows CLUSTER COVERAGE, and counts only the committed keys.
        if (sees_data or command.traits & traits.PRECEDES_COUNT) and session.wake is not None:
            if not self._in_place.may_undo():
                return _Awaited.PROGRESS
        return None

    def _find_unapplied(self, session: Session) -> TransactionPart | None:
        """Return a part that may have been acknowledged before a client's request arrived."""
        if session.wake is None and not self._engine.tentative.is_open:
            return None  # a script or a module is calling, and cannot wait
        return self._participant.find_unapplied(self._find_arrival(session))

    def _awaits_only_in_doubt(self, session: Session) -> bool:
        """Return whether all parts that a request would wait for are in doubt.

        Only reads go on waiting then. An operator needs the other commands to end the outage, and
        snapshots and replicas get the prepared parts anyway.
        """
        participant = self._participant
        newest = 0
        for part in participant.list_in_doubt(self._engine.ended_ns // 1_000_000):
            newest = max(newest, part.serial)
        return participant.find_unapplied(self._find_arrival(session), newest) is None

    def _find_arrival(self, session: Session) -> int:
        """Return the participant's serial at a time when a client's request had already arrived."""
        turn = self.turns.get(_name_turn(session)) if self.turns else None
        if turn is not None:
            return turn.serial
        earlier = self.waiting.get(session)
        if earlier is not None:
            return earlier.serial
        return session.mark if session.marked_requests else self._participant.serial

    def _would_overtake(self, session: Session) -> bool:
        """Return whether a waiting listing could see a write without its client's previous one."""
        if not self._listings or (session.wake is None and not self._engine.tentative.is_open):
            return False
        return self._find_unlisted(self._find_arrival(session)) is not None

    def _find_unlisted(self, serial: int) -> TransactionPart | None:
        """Return a part that was prepared by ``serial``, but too late for a waiting listing."""
        if not self._listings:
            return None
        return self._participant.find_unapplied(serial, min(self._listings.values()))

    def _should_delay_info(self, session: Session) -> bool:
        """Return whether the INFO of a router's client waits, to count acknowledged keys.

        It waits only for young parts, so that it answers during an outage. With slow disks, it only
        yields to the commits that have arrived, which a router sends before it acknowledges them.
        """
        if session in self._yielded:
            return False
        impersonation = session.impersonation
        if impersonation is None or not impersonation.name or self._engine.suspension.is_active:
            return False
        part = self._find_unapplied(session)
        now_ms = self._engine.ended_ns // 1_000_000
        return part is not None and now_ms - part.since <= MAX_INFO_DELAY_MS

    def _find_watch_conflict(self, session: Session) -> _HeldLock | None:
        """Return the lock of a watched key that a prepared part may have changed."""
        for watch in session.watched.watches:
            part = self._participant.parts.get(self._locks.find_holder(key_lock(watch.key), False))
            if part is not None and part.slots:
                return _HeldLock(key_lock(watch.key), False)
        return None

    def _awaits_metadata(self, command: Command) -> bool:
        """Return whether a keyless read must wait, because the modules' metadata may be changing.

        Undoing the change for the read would make a module build its indexes again. And another
        node must not rely on a revision that the transaction may replace.
        """
        if not command.flags & MODULE and not command.traits & traits.READS_METADATA:
            return False
        return self._locks.is_shard_exclusive() and not self._in_place.writer

    def _may_wait(self, session: Session, reason: _Reason) -> bool:
        """Return whether a request may wait, or go on waiting, rather than be refused."""
        now_ns = self._engine.ended_ns
        earlier = self.waiting.get(session)
        waited_ns = 0 if earlier is None else now_ns - earlier.began_ns
        if not session.is_proxy:
            return waited_ns <= MAX_WAIT_NS
        if reason is _Awaited.PROGRESS:
            return False
        holder = self._find_obstacle(reason, self._find_arrival(session))
        if holder is None:
            return waited_ns <= LONG_WAIT_NS
        if self._replies.has_slow_commits and holder.slots:
            return False
        limit_ms = MAX_USUAL_WAIT_MS + REFUSAL_ROUND_TRIPS * self._replies.usual_wait_ms
        if holder.needs_sync and self._participant.usual_sync_ms > limit_ms:
            return False
        return max(now_ns - holder.since * 1_000_000, waited_ns) <= LONG_WAIT_NS

    def _find_obstacle(self, reason: _Reason, serial: int) -> TransactionPart | None:
        """Return a part for which a request that has arrived by ``serial`` must still wait."""
        if isinstance(reason, _HeldLock):
            holder = self._locks.find_holder(reason.lock, reason.is_exclusive)
            return self._participant.parts.get(holder)
        if reason is _Awaited.LISTINGS:
            return self._find_unlisted(serial)
        return self._participant.find_unapplied(serial)

    # Postponing and resuming requests.

    def _postpone(
        self, session: Session, command: Command, argv: list[bytes], reason: _Reason
    ) -> Reply:
        if not session.marked_requests:
            # The queued requests have arrived by now too. Under load, each would otherwise wait for
            # a newer part.
            session.marked_requests = session.backlog_length
            session.mark = self._participant.serial
        if session.wake is None or not self._may_wait(session, reason):
            self._keep_turn(session, command, argv, reason)
            return self._refuse(session, command, reason)
        now_ns = self._engine.ended_ns
        earlier = self.waiting.get(session)
        began_ns = now_ns if earlier is None else earlier.began_ns
        serial = self._find_arrival(session)
        # Keep an existing reservation for the same lock. Renewing it would set `is_due`, and the
        # request would be retried in an endless loop.
        if earlier is None or not _is_same(earlier.reason, reason):
            self.forget(session)
            if isinstance(reason, _HeldLock):
                self._locks.reserve(reason.lock)
        wait = self._engine.blocking.postpone(session, command, argv)
        wait.is_paused = now_ns - began_ns > LONG_WAIT_NS
        self.waiting[session] = _Reservation(reason, began_ns, serial, wait)
        return NO_REPLY

    def _refuse(self, session: Session, command: Command, reason: _Reason) -> Reply:
        self.forget(session)
        error = IS_LOCKED
        if isinstance(reason, _HeldLock):
            error = self._long_scripts.find_refusal({reason.lock: reason.is_exclusive}) or IS_LOCKED
        return self._redirector.refuse(session, command, error)

    def forget(self, session: Session) -> None:
        """Drop a client's reservation, if it has one."""
        self._yielded.pop(session, None)
        reservation = self.waiting.pop(session, None)
        if reservation is not None:
            self._listings.pop(session, None)
            if isinstance(reservation.reason, _HeldLock):
                self._locks.unreserve(reservation.reason.lock)
                self._note_wait(reservation.reason.lock, reservation.began_ns)
            self.is_due = True

    def _note_wait(self, lock: int, began_ns: int) -> None:
        now_ns = self._engine.ended_ns
        self._engine.times.note_lock_wait(now_ns - began_ns, now_ns, find_lock_slot(lock))

    def resume(self) -> None:
        """Retry the requests whose locks have been released.

        Each lock stays reserved until its request runs.
        """
        self.is_due = False
        for reservation in list(self.waiting.values()):
            if self._find_obstacle(reservation.reason, reservation.serial) is None:
                self._retry(reservation.wait)
        for wait in self._yielded.values():
            self._retry(wait)
        if self.turns:
            self._call_turns()

    def tick(self) -> None:
        """Retry all waiting requests, and drop the reservations of those that no longer wait."""
        for session, reservation in list(self.waiting.items()):
            if not self._retry(reservation.wait):
                if reservation.is_stale:
                    self.forget(session)
                reservation.is_stale = True
        for name, turn in list(self.turns.items()):
            if self._engine.ended_ns - turn.heard_ns > TURN_TIMEOUT_NS:
                self._end_turn(name)

    def _retry(self, wait: Wait) -> bool:
        session = wait.session
        if session.blocked is not wait or session.retry is None:
            return False
        self._engine.blocking.cancel(wait)
        session.retry(wait.argv)
        return True

    # The turns of routers' requests.

    def _keep_turn(
        self, session: Session, command: Command, argv: list[bytes], reason: _Reason
    ) -> None:
        """Begin or renew the turn of a request that is being refused, if it has a number."""
        name, now_ns = _name_turn(session), self._engine.ended_ns
        if not name[1] or session.wake is None:
            return
        holder = self._find_obstacle(reason, self._find_arrival(session))
        if holder is not None and now_ns // 1_000_000 - holder.since >= IN_DOUBT_MS:
            self._end_turn(name)  # its other locks would spread the outage
            return
        turn = self.turns.get(name)
        if turn is None:
            turn = self.turns[name] = _Turn(reason, self._participant.serial, now_ns)
            for each, _ in list_requests(session, command, argv):
                if each.traits & traits.SNAPSHOT:
                    self._listings[turn] = turn.serial
        turn.reason, turn.heard_ns, turn.is_called = reason, now_ns, False
        if isinstance(reason, _HeldLock) and reason.lock not in turn.locks:
            turn.locks.append(reason.lock)
            self._locks.reserve(reason.lock)

    def _call_turns(self) -> None:
        """Tell the routers which of their requests can run now."""
        numbers: dict[Session, list[bytes]] = {}
        for (link, number), turn in self.turns.items():
            if not turn.is_called and self._find_obstacle(turn.reason, turn.serial) is None:
                turn.is_called = True
                numbers.setdefault(link, []).append(b"%d" % number)
        for link, words in numbers.items():
            push(link, b"%b%b\r\n" % (CALLED, b" ".join(words)))

    def _end_turn(self, name: tuple[Session, int]) -> None:
        turn = self.turns.pop(name, None)
        if turn is not None:
            self._listings.pop(turn, None)
            for lock in turn.locks:
                self._locks.unreserve(lock)
            if turn.locks:
                self._note_wait(turn.locks[-1], turn.began_ns)
            self.is_due = True

    def disconnect(self, session: Session) -> None:
        """Drop the reservation and the turns of a connection that has closed."""
        self.forget(session)
        for name in [name for name in self.turns if name[0] is session]:
            self._end_turn(name)


def push(link: Session, wire: bytes) -> None:
    """Send a router a message that promises nothing, so it need not wait for the replicas."""
    link.out.append(wire)
    if link.wake is not None:
        link.wake()


def _name_turn(session: Session) -> tuple[Session, int]:
    impersonation = session.impersonation
    return session, 0 if impersonation is None else impersonation.turn


def _is_last_command(session: Session, command: Command) -> bool:
    """Return whether a command completes a router's request, which may be a whole transaction."""
    if session.transaction is not None:
        return command.traits & traits.RUNS_QUEUE != 0
    return not command.traits & (traits.KEEPS_ASKING | traits.PRECEDES_COUNT)


def _is_same(one: _Reason, other: _Reason) -> bool:
    if isinstance(one, _HeldLock) and isinstance(other, _HeldLock):
        return one.lock == other.lock
    return one is other


def _reads_without_locks(command: Command) -> bool:
    """Return whether a command that names no keys sees data, although it waits for no lock."""
    if command.flags & (NO_MANDATORY_KEYS | WRITE) or command.traits & traits.STATISTICS:
        return False
    return command.flags & READONLY != 0 or command.traits & traits.INSPECTS != 0


def _may_use_whole_slot(session: Session, command: Command) -> bool:
    """Return whether a command may use other keys in the slots of those that it names."""
    if command.flags & NO_MANDATORY_KEYS:
        return not session.is_proxy  # a router's script is rolled back at a locked key
    has_more_keys = command.flags & (FOLLOWS_LINKS | TOUCHES_ARBITRARY_KEYS) != 0
    return has_more_keys or command.strategy is Strategy.SORT
