"""A shard's side of transactions over several slots.

A transaction's *part* at a shard is **open** at first: it holds locks and collects changes, only in
the master's memory. The master may abort an open part at any time, and a failover always aborts it.
A **prepared** part has its locks and changes in the log.

**A transaction is committed as soon as all its parts have been prepared.** No decision is logged.
A prepared part learns the outcome from the coordinator, or else by asking all participants.

Invariants:

- A shard that has answered "absent" never prepares the transaction afterwards. It aborts an open
  part, and changes its ``token``, so that it refuses a first request that is still on its way.
- A shard remembers that it has committed until all participants, itself included, have fsynced
  their commits on enough copies.
- Shards are addressed by a slot, which does not move while it is locked or its outcome is needed.
  So if the slot's owner has neither, that participant is absent, even if the owner is another
  participant of the same transaction.
- A part executes all its commands as of one time. A key that has expired since cannot be locked.

:mod:`.invariants` asserts the parts of these rules that a single participant can check.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from sentrio.cluster.protocol.checking import CHECKS_INVARIANTS
from sentrio.cluster.transactions.protocol import invariants
from sentrio.cluster.transactions.protocol.locks import (
    SLOT_MASK,
    WHOLE_SHARD,
    Locks,
)
from sentrio.cluster.transactions.protocol.messages import (
    COMMIT,
    DONE,
    IS_ABSENT,
    IS_COMMITTED,
    IS_COMMITTING,
    IS_PREPARED,
    KEEP,
    LOCKED,
    LOGGED_ENDINGS,
    LOST,
    MAX_CLOCK_SKEW_MS,
    MORE,
    NEEDS_COMMIT,
    PREPARE_IF_CHANGED,
    QUEUED,
    READY,
    REFUSED,
    RELEASE,
    STALE,
    UNAVAILABLE,
    UNCHANGED,
    WAIT,
    StepRefused,
    TransactionRequest,
    format_locks,
    format_numbers,
    parse_locks,
    parse_numbers,
)
from sentrio.cluster.transactions.protocol.state import (
    CommitOutcome,
    ParticipantState,
    TransactionPart,
)
from sentrio.node.protocol.resp import MAX_LOGGED_BULK_BYTES, encode_request, take_requests
from sentrio.node.protocol.retries import MIXED_RELEASES
from sentrio.node.system.assertions import fatal

# How long a transaction's coordinator may be silent, or leave a part or an outcome unresolved.
COORDINATOR_TIMEOUT_MS: Final = 1_000
# An open part is aborted after this long without a request, in case a bug has leaked its locks.
MAX_OPEN_MS: Final = 10 * COORDINATOR_TIMEOUT_MS
# A part that stays prepared for this long is *in doubt*: asking the other shards has not ended it.
IN_DOUBT_MS: Final = 2 * COORDINATOR_TIMEOUT_MS
SMOOTHING: Final = 4  # `usual_sync_ms` is an average over about this many parts
RETENTION_MS: Final = 120_000  # how long replies are kept for the coordinator to fetch
MAX_RETAINED_BYTES: Final = 64 * 1024 * 1024  # the limit for outcomes and their replies

# The types of the records in a log entry, and the words that follow them.
PREPARE_RECORD: Final = b"prepare"  # ID, slots, time, shared locks, exclusive locks, changes
ABORT_RECORD: Final = b"end"  # ID
OUTCOME_RECORD: Final = b"outcome"  # ID, slots, replies
FORGET_RECORD: Final = b"forget"  # IDs
# Only in the files of builds with a deciding shard: the decision (ID, time, slots), and records
# that no longer have a meaning.
DECISION_RECORD: Final = b"committed"
RETIRED_RECORDS: Final = (b"lsn", b"seen", b"commit", b"gap", b"loss", b"close")


class ParticipantDriver(Protocol):
    """The participant's interface to its node."""

    def may_lock(self, locks: Locks) -> bool:
        """Return whether the node serves these slots, and is not about to give them away."""

    def read_clock(self) -> int:
        """Return the current time, as used for key expiry, in Unix milliseconds."""

    def has_expired_keys(self, locks: Locks, time: int) -> bool:
        """Return whether a key under these locks may have been deleted by expiry after ``time``."""

    def may_log(self) -> bool:
        """Return whether the node may write to its log now, outside of any client's request."""

    def may_finish(self) -> bool:
        """Return whether prepared parts may end now. They may even while new writes may not."""

    def check_commands(self, part: TransactionPart) -> bool:
        """Return whether the node has all commands in a part's changes. If not, log that."""

    def execute(
        self, part: TransactionPart, steps: list[tuple[bytes, list[bytes]]], replies: list[bytes]
    ) -> bool:
        """Execute a transaction's steps, and append their replies. Raises StepRefused.

        Return False if the coordinator's slot map is out of date, or another attempt is needed.
        """

    def end_steps(self, part: TransactionPart) -> None:
        """Complete the changes of a part that gets no more steps. Raises StepRefused."""

    def prepare(self, part: TransactionPart) -> None:
        """Note that a part is about to be prepared. This may set its ``needs_commit``."""

    def commit(
        self, part: TransactionPart, make_entry: Callable[[list[bytes]], bytes]
    ) -> list[bytes]:
        """Make the part's changes final, and return the replies of its deferred commands.

        ``make_entry`` takes these replies, and returns an entry to log atomically with the changes,
        or b"".
        """

    def discard(self, part: TransactionPart) -> None:
        """Undo the uncommitted writes that ``part`` has made to the dataset."""

    def append(self, entry: bytes) -> None:
        """Append an entry to the shard's log."""

    def is_silent(self, link: int) -> bool:
        """Return whether a coordinator has sent nothing for COORDINATOR_TIMEOUT_MS."""

    def ask(self, questions: list[tuple[int, bytes]]) -> None:
        """Ask the owner of each slot about a transaction, and call :meth:`Participant.learn`."""


class Participant(ParticipantState):
    """One node's side of the commit protocol. ``now`` is in milliseconds of a monotonic clock.

    A replica only follows the log (:meth:`replay`). On a master, ``is_active`` is set.
    """

    def __init__(self, driver: ParticipantDriver, token: int) -> None:
        super().__init__(token)
        self.committed = self.aborted = self.resolved = 0  # counters of parts
        self._driver = driver
        self._asked_again_at = 0

    # Becoming and ceasing to be the master.

    def begin(self, now: int) -> None:
        """Start acting as the master: restore the prepared transactions and their locks."""
        self.is_active = True
        self.token += 1
        for outcome in self.outcomes.values():
            outcome.offset = -1  # the log may have been replaced since this node was last a master
        for txid, record in self.prepared.items():
            part = self.parts[txid] = TransactionPart(txid, 0, now)
            part.is_started = True
            part.time, part.size = int(record[3]), len(record[6])
            take_requests(record[6], MAX_LOGGED_BULK_BYTES, part.changes)
            self.locks.restore(txid, parse_locks(record[4], record[5]))
            self._mark_prepared(part, parse_numbers(record[2]))

    def end(self) -> None:
        """Stop acting as the master: drop all transactions and locks, but keep the logged state."""
        self.is_active = False
        for part in list(self.parts.values()):
            self._remove(part)
            self._driver.discard(part)

    def note_new_slots(self) -> None:
        """Change the fencing token, because the node has gained slots.

        The slots' previous owner may have told another shard that a transaction is absent.
        """
        self.token += 1

    # Requests of coordinators.

    def receive(
        self, request: TransactionRequest, link: int, now: int, replies: list[bytes]
    ) -> bytes:
        """Process a coordinator's request, append its steps' replies, and return the status."""
        was_prepared = request.txid in self.prepared
        status = self._receive(request, link, now, replies)
        invariants.check_request(self, request, was_prepared, status)
        if CHECKS_INVARIANTS:
            invariants.check_locks(self, request, status)
        return status

    def _receive(
        self, request: TransactionRequest, link: int, now: int, replies: list[bytes]
    ) -> bytes:
        if not self.is_active:
            return UNAVAILABLE
        part = self.parts.get(request.txid)
        if part is None and request.mode == MORE:
            return self._recall(request, replies)
        if part is not None and part.slots:
            part.heard = now
            # A part that outlives its connection may have been prepared with other modules.
            if link != part.link and request.ending == COMMIT:
                if not self._driver.check_commands(part):
                    return UNAVAILABLE
            return self._end_prepared(part, request, replies)
        if self._is_stale(request, part):
            return STALE
        if request.mode != MORE or part is None:
            status = self._open(request, part, link, now)
            if status in (READY, QUEUED):
                replies.append(b":%d\r\n" % self.locks.last_ticket)
            if status != DONE:
                return status
            part = self.parts[request.txid]
        elif not part.is_started:
            self._abort(part)
            return LOST
        elif request.locks:
            if not self._driver.may_lock(request.locks):
                return UNAVAILABLE
            if not self.locks.acquire(part.txid, request.locks):
                return LOCKED
        part.is_started = True
        part.heard = now
        part.grace_ms = max(part.grace_ms, request.grace_ms)
        part.time = request.time or part.time or self._driver.read_clock()
        return self._execute(part, request, now, replies)

    def _execute(
        self, part: TransactionPart, request: TransactionRequest, now: int, replies: list[bytes]
    ) -> bytes:
        try:
            if request.steps and not self._driver.execute(part, request.steps, replies):
                return UNAVAILABLE
            if part.changes and request.ending in LOGGED_ENDINGS:
                self._driver.end_steps(part)
        except StepRefused as refusal:
            if refusal.wire.startswith(MIXED_RELEASES):  # the whole transaction is tried again
                replies[:] = [refusal.wire]
                return UNAVAILABLE
            replies.append(refusal.wire)
            return REFUSED
        if request.ending == RELEASE:
            self._abort(part)
        elif request.ending == COMMIT:
            replies += self._commit(part, False, now)
        elif request.ending == PREPARE_IF_CHANGED and not part.changes:
            return UNCHANGED
        elif request.prepares:
            self._prepare(part, request, now)
            return NEEDS_COMMIT if part.needs_commit else DONE
        return DONE

    def _is_stale(self, request: TransactionRequest, part: TransactionPart | None) -> bool:
        """Return whether the request's token, clock or time cannot be accepted any more."""
        if request.mode != MORE:
            if request.prepares and request.token != self.token:
                return True
            if request.time and abs(request.clock - self._driver.read_clock()) > MAX_CLOCK_SKEW_MS:
                return True
        elif part is not None and request.time != part.time:
            # A slow reply can hide from the coordinator that its clock is ahead.
            if request.clock - self._driver.read_clock() > MAX_CLOCK_SKEW_MS:
                return True
        time = request.time or (0 if part is None else part.time)
        if not time or not request.locks or WHOLE_SHARD in self.locks.held.get(request.txid, ()):
            return False
        return self._driver.has_expired_keys(request.locks, time)

    def _open(
        self, request: TransactionRequest, part: TransactionPart | None, link: int, now: int
    ) -> bytes:
        if part is not None and part.is_started:
            return UNAVAILABLE  # the coordinator mistakes this node for two different shards
        if self.retained > 2 * MAX_RETAINED_BYTES or not self._driver.may_lock(request.locks):
            return UNAVAILABLE
        txid = request.txid
        if txid in self.prepared:
            return UNAVAILABLE  # a command has raised an exception in the commit with this ID
        if request.mode != WAIT:
            if not self.locks.acquire(txid, request.locks):
                return LOCKED
            self.parts[txid] = TransactionPart(txid, link, now)
            return DONE
        if part is None:
            part = self.parts[txid] = TransactionPart(txid, link, now)
            part.grace_ms = request.grace_ms
            self.locks.enqueue(txid, request.locks, request.ticket)
        return READY if self.locks.waiting[txid].is_granted else QUEUED

    def _recall(self, request: TransactionRequest, replies: list[bytes]) -> bytes:
        """Answer a late COMMIT for a transaction that this shard has already committed.

        That happens if this shard has learned the outcome by asking the other shards.
        """
        outcome = self.outcomes.get(request.txid)
        if outcome is None or request.ending != COMMIT or request.slots != outcome.slots[:1]:
            return LOST
        replies += outcome.replies
        outcome.replies = []
        return DONE

    def _end_prepared(
        self, part: TransactionPart, request: TransactionRequest, replies: list[bytes]
    ) -> bytes:
        if request.mode != MORE or request.steps or request.locks:
            return LOST
        if request.ending == COMMIT and request.slots == part.slots[:1]:
            if part.needs_sync:
                self.usual_sync_ms += (part.heard - part.since - self.usual_sync_ms) / SMOOTHING
            replies += self._commit(part, False, part.heard)
        elif request.ending == RELEASE:
            self._abort(part)
        elif request.ending == KEEP:
            # A coordinator that has sent a keep-alive answers its clients only after the COMMIT.
            part.serial = 0
        else:
            return LOST
        return DONE

    def find_unapplied(self, serial: int, after: int = 0) -> TransactionPart | None:
        """Return a part that was prepared by ``serial``, and whose clients may have their replies.

        Whatever sees data without passing the locks must wait for such a part, or it would miss an
        acknowledged write. Parts up to the serial ``after`` do not count.
        """
        for part in self.parts.values():
            if after < part.serial <= serial:
                return part
        return None

    def list_in_doubt(self, now: int) -> list[TransactionPart]:
        """Return the parts that have been prepared for at least IN_DOUBT_MS."""
        parts = self.parts.values()
        return [part for part in parts if part.slots and now - part.since >= IN_DOUBT_MS]

    def grant(self) -> list[TransactionPart]:
        """Return the waiting parts whose turn has come. The caller notifies their coordinators."""
        return [self.parts[txid] for txid in self.locks.grant()]

    def forget(self, txid: bytes) -> None:
        """Note that all shards have fsynced their commits of a transaction."""
        outcome = self.outcomes.get(txid)
        if outcome is not None:
            del outcome.slots[1:]
            outcome.is_durable = True

    def note_release(self, txid: bytes) -> None:
        """Note a RELEASE, so that the next tick aborts the transaction unless it is prepared.

        The coordinator never resends a RELEASE, so it must take effect even if the node refuses the
        request.
        """
        part = self.parts.get(txid)
        if part is not None:
            part.is_released = True

    def disconnect(self, link: int) -> None:
        """Note that a coordinator's connection has closed."""
        obligations = invariants.list_obligations(self) if CHECKS_INVARIANTS else None
        for part in [part for part in self.parts.values() if part.link == link]:
            part.link = 0
            if not part.slots:
                self._abort(part)
        if obligations is not None:
            invariants.check_obligations(self, obligations)

    # Preparing, committing and aborting a part.

    def _prepare(self, part: TransactionPart, request: TransactionRequest, now: int) -> None:
        assert part.is_started, fatal("a part is prepared without its locks")
        assert not part.slots, fatal("a part is prepared twice")
        part.since, part.needs_sync = now, request.is_durable
        self._driver.prepare(part)
        self._mark_prepared(part, request.slots)
        locks = self.locks.held[part.txid]
        shared, exclusive = request.lock_texts if locks == request.locks else format_locks(locks)
        changes = b"".join([encode_request(change) for change in part.changes])
        numbers = [format_numbers(part.slots), b"%d" % part.time]
        record = [PREPARE_RECORD, part.txid, *numbers, shared, exclusive, changes]
        self.prepared[part.txid] = record
        self._driver.append(encode_request(record))

    def _mark_prepared(self, part: TransactionPart, slots: list[int]) -> None:
        part.slots = slots
        # The shard asks itself too, since only an answer proves that its own part is on disk.
        part.unknown = slots.copy()
        if part.changes and not part.needs_commit:
            self.serial += 1
            part.serial = self.serial

    def _commit(self, part: TransactionPart, keeps_replies: bool, now: int) -> list[bytes]:
        assert part.is_started, fatal("a part commits without its locks")
        invariants.check_part(self, part)

        def make_entry(replies: list[bytes]) -> bytes:
            if self.prepared.pop(part.txid, None) is None:
                return b""
            outcome = CommitOutcome(part.slots, replies if keeps_replies else [], now)
            self._keep(part.txid, outcome)
            return _encode_outcome(part.txid, outcome)

        self.stamps.note_commit(self.locks.held[part.txid])
        # Release the locks first, so that the commit can serve clients that are blocked on its
        # keys.
        self._remove(part)
        self.committed += 1
        return self._driver.commit(part, make_entry)

    def _abort(self, part: TransactionPart) -> None:
        invariants.check_part(self, part)
        self._remove(part)
        self._driver.discard(part)
        if part.changes:
            self.aborted += 1
        if self.prepared.pop(part.txid, None) is not None:
            self._driver.append(encode_request([ABORT_RECORD, part.txid]))

    def _remove(self, part: TransactionPart) -> None:
        del self.parts[part.txid]
        self.locks.release(part.txid)

    def _keep(self, txid: bytes, outcome: CommitOutcome) -> None:
        self._drop(txid)
        self.outcomes[txid] = outcome
        self.retained += outcome.size

    def _drop(self, txid: bytes) -> None:
        outcome = self.outcomes.pop(txid, None)
        if outcome is not None:
            self.retained -= outcome.size

    # Resolving transactions without the coordinator.

    def idle_time(self, now: int) -> int:
        """Return how many milliseconds the next :meth:`tick` may wait if no request arrives."""
        if self.parts or self.retained > MAX_RETAINED_BYTES:
            return 0
        oldest = now
        for outcome in self.outcomes.values():
            if outcome.is_needed:
                oldest = min(oldest, outcome.since)
            elif not outcome.replies:
                return 0
        return max(0, oldest + COORDINATOR_TIMEOUT_MS - now)

    def tick(self, now: int) -> None:
        """Abort abandoned transactions, ask about unresolved ones, and drop obsolete outcomes."""
        if not self.is_active:
            return
        obligations = invariants.list_obligations(self) if CHECKS_INVARIANTS else None
        questions: list[tuple[int, bytes]] = []
        for part in list(self.parts.values()):
            idle_ms = now - part.heard - part.grace_ms
            if part.slots:
                if not part.link or idle_ms >= COORDINATOR_TIMEOUT_MS:
                    questions += [(slot, part.txid) for slot in part.unknown]
            elif (
                part.is_released
                or idle_ms >= MAX_OPEN_MS
                or (idle_ms >= COORDINATOR_TIMEOUT_MS and self._driver.is_silent(part.link))
            ):
                self._abort(part)
        excess = self.retained - MAX_RETAINED_BYTES
        obsolete: list[bytes] = []
        for txid, outcome in self.outcomes.items():
            if outcome.is_needed:
                if now - outcome.since >= COORDINATOR_TIMEOUT_MS:
                    unconfirmed = outcome.slots[1:] if outcome.is_durable else outcome.slots
                    questions += [(slot, txid) for slot in unconfirmed]
            elif not outcome.replies or excess > 0 or now - outcome.since >= RETENTION_MS:
                obsolete.append(txid)
                excess -= outcome.size
        if obsolete and self._driver.may_log():
            for txid in obsolete:
                self._drop(txid)
            self._driver.append(encode_request([FORGET_RECORD, *obsolete]))
        if obligations is not None:
            invariants.check_obligations(self, obligations)
        # A shard that has answered "prepared" may since have learned the outcome, which this one
        # then need not hear from a shard that is down.
        if questions and now - self._asked_again_at >= COORDINATOR_TIMEOUT_MS:
            self._asked_again_at = now
            for part in self.list_in_doubt(now):
                answered = [slot for slot in part.slots[1:] if slot not in part.unknown]
                questions += [(slot, part.txid) for slot in answered]
        if questions:
            self._driver.ask(questions)

    def answer(self, slot: int, txid: bytes) -> str:
        """Return the state of the part that ``slot`` addresses. After IS_ABSENT, it cannot prepare.

        No answer may be sent before the log is replicated. IS_PREPARED and IS_COMMITTED also need
        an fsync.
        """
        if txid in self.outcomes:
            return IS_COMMITTED
        part, token = self.parts.get(txid), self.token
        if part is not None:
            if not part.slots:
                self._abort(part)
            elif any(lock & SLOT_MASK == slot for lock in self.locks.held[txid]):
                return IS_PREPARED
        self.token += 1
        invariants.check_absent(self, txid, token)
        return IS_ABSENT

    def learn(self, slot: int, txid: bytes, state: str, now: int) -> None:
        """Process what the owner of a slot has answered about a transaction."""
        if state not in (IS_COMMITTED, IS_COMMITTING, IS_ABSENT, IS_PREPARED):
            return
        part = self.parts.get(txid)
        if part is not None and slot in part.slots and self._driver.may_finish():
            if state != IS_ABSENT and not self._driver.check_commands(part):
                return
            if slot in part.unknown:
                part.unknown.remove(slot)
            if state == IS_ABSENT:
                self._abort(part)
            elif state != IS_PREPARED or not part.unknown:
                self._commit(part, True, now)
            self.resolved += txid not in self.parts
        outcome = self.outcomes.get(txid)
        if outcome is not None and state in (IS_COMMITTED, IS_ABSENT):
            if slot in outcome.slots[1:]:
                outcome.slots.remove(slot)
            elif slot in outcome.slots:
                outcome.is_durable = True

    def is_using(self, slots: int) -> bool:
        """Return whether a lock or an outcome keeps any of these slots, as bits, from moving."""
        return self.locks.is_any_held(slots) or any(
            outcome.is_needed and slots >> outcome.slots[0] & 1
            for outcome in self.outcomes.values()
        )

    # Snapshots and log replay.

    def dump(self) -> bytes:
        """Return a log entry that recreates the whole logged state."""
        records = [encode_request(record) for record in self.prepared.values()]
        records += [_encode_outcome(txid, outcome) for txid, outcome in self.outcomes.items()]
        return b"".join(records)

    def clear(self) -> None:
        """Forget the logged state, because the data are replaced."""
        self.prepared = {}
        self.outcomes = {}
        self.retained = 0

    def replay(self, entry: bytes, now: int) -> None:
        """Apply an entry of the log. Raises ValueError."""
        records: list[list[bytes]] = []
        take_requests(entry, MAX_LOGGED_BULK_BYTES, records)
        for record in records:
            kind = record[0]
            if kind == PREPARE_RECORD and len(record) >= 7 and record[3].isdigit():
                # A malformed record must fail here, and not halfway through a promotion.
                _parse_participants(record[2])
                parse_locks(record[4], record[5])
                self.prepared[record[1]] = record
            elif kind == ABORT_RECORD and len(record) == 2:
                self.prepared.pop(record[1], None)
            elif kind == OUTCOME_RECORD and len(record) >= 3:
                self.prepared.pop(record[1], None)
                self._keep(
                    record[1], CommitOutcome(_parse_participants(record[2]), record[3:], now)
                )
            elif kind == FORGET_RECORD:
                for txid in record[1:]:
                    self._drop(txid)
            elif kind == DECISION_RECORD and len(record) >= 4:
                self._keep(record[1], CommitOutcome(parse_numbers(record[3]), [], now))
            elif kind not in RETIRED_RECORDS:
                raise ValueError(f"the record {kind!r} is unknown or incomplete")


def _parse_participants(text: bytes) -> list[int]:
    """Return a slot of each participant that a record names. Raises ValueError."""
    slots = parse_numbers(text)
    if not slots or any(slot >= WHOLE_SHARD for slot in slots):
        raise ValueError("the participants of a transaction are invalid")
    return slots


def _encode_outcome(txid: bytes, outcome: CommitOutcome) -> bytes:
    return encode_request([OUTCOME_RECORD, txid, format_numbers(outcome.slots), *outcome.replies])
