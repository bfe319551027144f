"""A shard's side of transactions over several slots.

A transaction's *part* at a shard is **open** at first: it holds locks and collects changes, only in
the master's memory. The master may abort an open part at any time, and a failover always aborts it.

One of the shards that the transaction changes is the *decider*. The other changed shards are
**prepared**: their locks and changes are in the log. The transaction commits when the decider
executes its own changes, and logs the decision with them. A prepared part never ends without the
decision. It learns the decision from the coordinator, or else by asking the decider.

Invariants:

- The decider commits only an open part, and aborts an open part when another shard asks about it.
  So it answers "absent" only for a transaction that can never commit, and need not log aborts. The
  exception is a recovery transaction (:mod:`.rollback`). It stays open, and the other shard has to
  ask again.
- If another shard asks before the request that opens the part has arrived, the decider changes its
  ``token``. The coordinator notices the changed token, and aborts.
- A decision is kept until no shard is prepared for it any more.
- Shards are addressed by a slot, which does not move while it is locked or has a decision. So if a
  prepared shard owns the decider's slot, the decider has lost its part without committing.
- A part that has committed without the coordinator frees its slots, and a freed slot may move to
  another prepared shard. So the coordinator's COMMIT names a slot that the part must have held.
- All parts execute their commands as of the same time. The coordinator chooses that time, and the
  decision records it. A slot in which a key has expired since then cannot be locked any more.

:mod:`.invariants` asserts the parts of these rules that a single participant can check.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from sentrio.cluster.protocol.checking import CHECKS_INVARIANTS
from sentrio.cluster.transactions.protocol import invariants
from sentrio.cluster.transactions.protocol.locks import (
    RECOVERY_PREFIX,
    WHOLE_SHARD,
    Locks,
)
from sentrio.cluster.transactions.protocol.messages import (
    COMMIT,
    DONE,
    IS_ABSENT,
    IS_COMMITTED,
    IS_PREPARED,
    IS_UNDECIDED,
    KEEP,
    LOCKED,
    LOST,
    MORE,
    PREPARE,
    QUEUED,
    REFUSED,
    RELEASE,
    UNAVAILABLE,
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

# How long a transaction's coordinator may be silent, or leave a shard's prepared changes or its
# commit decision unresolved.
COORDINATOR_TIMEOUT_MS: Final = 1_000
# A transaction that is not prepared is aborted after this long without a request. The timeout frees
# the locks of a recovery transaction (:mod:`.rollback`) whose coordinator has died, and any locks
# leaked by a bug.
MAX_OPEN_MS: Final = 10 * COORDINATOR_TIMEOUT_MS
RETENTION_MS: Final = 120_000  # how long replies are kept for the coordinator to fetch
MAX_RETAINED_BYTES: Final = 64 * 1024 * 1024  # the limit for unfetched replies and decisions

# The record types. Each record in a log entry begins with one of these words.
PREPARE_RECORD: Final = b"prepare"
END_RECORD: Final = b"end"
OUTCOME_RECORD: Final = b"committed"
FORGET_RECORD: Final = b"forget"
DECISION_LSN_RECORD: Final = b"lsn"  # follows the outcome that it belongs to

# The first word of an entry of `TransactionPart.changes` that is not a command. From its fourth
# word on, the entry is a record of `Dependencies`, which the commit applies and logs.
RECORD_CHANGE: Final = b"record"


class ParticipantDriver(Protocol):
    """The participant's interface to its node."""

    def may_lock(self, locks: Locks) -> bool:
        """Return whether the node serves these slots, and is not about to give them away."""

    def read_clock(self) -> int:
        """Return the current time, as used for key expiry, in Unix milliseconds."""

    def has_expired_keys(self, locks: Locks, time: int) -> bool:
        """Return whether a key in these slots may have been deleted by expiry after ``time``."""

    def may_log(self) -> bool:
        """Return whether the node may write to its log now, outside of any client's request."""

    def execute(
        self, part: TransactionPart, steps: list[tuple[bytes, list[bytes]]], replies: list[bytes]
    ) -> bool:
        """Execute a transaction's operations (steps), and append their replies. Raises StepRefused.

        Return False if the coordinator's slot map is out of date, or another attempt is needed.
        """

    def commit(
        self, part: TransactionPart, make_entry: Callable[[list[bytes]], bytes]
    ) -> list[bytes]:
        """Execute the part's changes, and return the replies of its deferred commands.

        ``make_entry`` takes these replies, and returns an entry to log atomically with the changes,
        or b"".
        """

    def discard(self, part: TransactionPart) -> None:
        """Undo the uncommitted writes that ``part`` has made to the dataset.

        ``part.changes`` is kept, so the transaction can still commit.
        """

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

    # Becoming and ceasing to be the master.

    def begin(self, now: int) -> None:
        """Start acting as the master: restore the prepared transactions and their locks."""
        self.is_active = True
        self.token += 1
        for txid, record in self.prepared.items():
            part = self.parts[txid] = TransactionPart(txid, 0, now)
            part.is_started = True
            part.decider, part.time, part.size = int(record[2]), int(record[3]), len(record[6])
            take_requests(record[6], MAX_LOGGED_BULK_BYTES, part.changes)
            self.locks.acquire(txid, parse_locks(record[4], record[5]))

    def end(self) -> None:
        """Stop acting as the master: drop all transactions and locks, but keep the logged state."""
        self.is_active = False
        for part in list(self.parts.values()):
            self._remove(part)

    def note_new_slots(self) -> None:
        """Change the fencing token, because the node has gained slots.

        The slots' previous owner may have told another shard that a transaction will never commit.
        The new token makes that transaction's coordinator abort instead of committing here.
        """
        self.token += 1

    # Requests of coordinators.

    def receive(
        self, request: TransactionRequest, link: int, now: int, replies: list[bytes]
    ) -> bytes:
        """Process a coordinator's request, append its steps' replies, and return the status.

        A step is one operation that this shard executes for the transaction.
        """
        if not CHECKS_INVARIANTS:
            return self._receive(request, link, now, replies)
        was_prepared = request.txid in self.prepared
        status = self._receive(request, link, now, replies)
        invariants.check_request(self, request, was_prepared, status)
        return status

    def _receive(
        self, request: TransactionRequest, link: int, now: int, replies: list[bytes]
    ) -> bytes:
        if not self.is_active:
            return UNAVAILABLE
        part = self.parts.get(request.txid)
        if request.time and request.locks and self._is_too_late(request, part):
            return LOCKED
        if request.mode != MORE:
            status = self._open(request, part, link, now)
            if status != DONE:
                return status
            part = self.parts[request.txid]
        elif part is None:
            return self._recall(request, replies)
        elif not part.is_started:
            self._abort(part)
            return LOST
        elif part.decider >= 0:
            part.heard = now
            return self._end_prepared(part, request, replies)
        elif request.locks:
            if not self._driver.may_lock(request.locks):
                return UNAVAILABLE
            if not self.locks.acquire(part.txid, request.locks):
                return LOCKED
        part.is_started = True
        part.heard = now
        if request.time:
            part.time = request.time
        elif request.locks or not part.time:
            part.time = self._driver.read_clock()
        try:
            if request.steps and not self._driver.execute(part, request.steps, replies):
                return UNAVAILABLE
        except StepRefused as refusal:
            if refusal.wire.startswith(MIXED_RELEASES):  # the whole transaction is tried again
                replies[:] = [refusal.wire]
                return UNAVAILABLE
            replies.append(refusal.wire)
            return REFUSED
        if request.ending == RELEASE:
            self._abort(part)
        elif request.ending == PREPARE:
            self._prepare(part, request.slots[0], now)
        elif request.ending == COMMIT:
            part.lsns = request.lsns
            replies += self._commit(part, request.slots, False, now)
        return DONE

    def _is_too_late(self, request: TransactionRequest, part: TransactionPart | None) -> bool:
        """Return whether a key in the slots to lock may have expired after ``request.time``.

        The transaction could then no longer see the data as of that time.
        """
        if part is None:
            if request.mode == MORE:
                return False
        elif part.decider >= 0 or WHOLE_SHARD in self.locks.held.get(part.txid, ()):
            return False
        return self._driver.has_expired_keys(request.locks, request.time)

    def _open(
        self, request: TransactionRequest, part: TransactionPart | None, link: int, now: int
    ) -> bytes:
        if part is not None and part.is_started:
            return UNAVAILABLE  # the coordinator mistakes this node for two different shards
        if self.locks.is_closed and not request.txid.startswith(RECOVERY_PREFIX):
            return UNAVAILABLE
        if self.retained > 2 * MAX_RETAINED_BYTES or not self._driver.may_lock(request.locks):
            return UNAVAILABLE
        if part is not None:
            if part.txid in self.locks.waiting:
                return QUEUED
            return DONE if self.locks.held[part.txid] == request.locks else UNAVAILABLE
        is_free = self.locks.acquire(request.txid, request.locks)
        if not is_free and request.mode != WAIT:
            return LOCKED
        self.parts[request.txid] = TransactionPart(request.txid, link, now)
        if is_free:
            return DONE
        self.locks.enqueue(request.txid, request.locks)
        return QUEUED

    def _recall(self, request: TransactionRequest, replies: list[bytes]) -> bytes:
        """Answer a late COMMIT for a transaction that this shard has already committed.

        That happens if this shard has learned the outcome by asking the deciding shard.
        """
        outcome = self.outcomes.get(request.txid)
        if outcome is None or outcome.slots or request.ending != COMMIT:
            return LOST
        if any(slot not in outcome.held for slot in request.locks):
            return LOST
        outcome.is_obsolete = True
        replies += outcome.replies
        return DONE

    def _end_prepared(
        self, part: TransactionPart, request: TransactionRequest, replies: list[bytes]
    ) -> bytes:
        if any(slot not in self.locks.held[part.txid] for slot in request.locks):
            return LOST
        # Only the deciding shard's COMMIT has slots.
        if request.ending == COMMIT and not request.slots:
            part.time = request.time or part.time
            part.lsns = request.lsns
            replies += self._commit(part, [], False, part.since)
        elif request.ending == RELEASE:
            self._abort(part)
        elif request.ending != KEEP or request.steps:
            return LOST
        return DONE

    def grant(self, now: int) -> list[TransactionPart]:
        """Grant locks to waiting transactions where possible, and return those transactions.

        The caller must notify their coordinators.
        """
        parts = [self.parts[txid] for txid in self.locks.grant()]
        for part in parts:
            part.since = part.heard = now
        return parts

    def forget(self, txid: bytes) -> None:
        """Note that all shards have committed a transaction that this shard has decided."""
        outcome = self.outcomes.get(txid)
        if outcome is not None:
            outcome.is_obsolete = True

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
            if part.decider < 0:
                self._abort(part)
        if obligations is not None:
            invariants.check_obligations(self, obligations)

    # Preparing, committing and aborting a part.

    def _prepare(self, part: TransactionPart, decider: int, now: int) -> None:
        assert part.is_started
        assert part.decider < 0
        assert part.txid in self.locks.held
        self._driver.discard(part)
        part.decider = decider
        part.since = now
        shared, exclusive = format_locks(self.locks.held[part.txid])
        changes = b"".join([encode_request(change) for change in part.changes])
        numbers = [b"%d" % decider, b"%d" % part.time]
        record = [PREPARE_RECORD, part.txid, *numbers, shared, exclusive, changes]
        self.prepared[part.txid] = record
        entry = encode_request(record)
        self._driver.append(entry)

    def _commit(
        self, part: TransactionPart, slots: list[int], keeps_replies: bool, now: int
    ) -> list[bytes]:
        assert part.is_started
        assert part.txid not in self.locks.waiting
        assert (part.decider >= 0) == (part.txid in self.prepared)
        assert not (slots and part.decider >= 0), "a prepared part cannot decide"
        held = list(self.locks.held[part.txid]) if keeps_replies else []
        records: list[list[bytes]] = []
        if part.changes and part.changes[-1][0] == RECORD_CHANGE:
            records.append(part.changes.pop())

        def make_entry(replies: list[bytes]) -> bytes:
            entry = b""
            if self.prepared.pop(part.txid, None) is not None:
                entry = encode_request([END_RECORD, part.txid])
            if slots or keeps_replies:
                kept = replies if keeps_replies else []
                outcome = CommitOutcome(slots, held, kept, part.time, now)
                self._keep(part.txid, outcome)
                entry += _encode_outcome(part.txid, outcome)
            return entry

        # Release the locks first, so that the commit can serve clients that are blocked on its
        # keys.
        self._remove(part)
        self.committed += 1
        return self._driver.commit(part, make_entry)

    def _abort(self, part: TransactionPart) -> None:
        assert (part.decider >= 0) == (part.txid in self.prepared)
        self._remove(part)
        if part.changes:
            self.aborted += 1
        if self.prepared.pop(part.txid, None) is not None:
            self._driver.append(encode_request([END_RECORD, part.txid]))

    def _remove(self, part: TransactionPart) -> None:
        del self.parts[part.txid]
        self.locks.release(part.txid)
        self._driver.discard(part)

    def _keep(self, txid: bytes, outcome: CommitOutcome) -> None:
        self._drop(txid)
        self.outcomes[txid] = outcome
        self.retained += outcome.size

    def _drop(self, txid: bytes) -> None:
        outcome = self.outcomes.pop(txid, None)
        if outcome is not None:
            self.retained -= outcome.size

    # Resolving transactions without the coordinator.

    def tick(self, now: int) -> None:
        """Abort abandoned transactions, ask about unresolved ones, and drop obsolete outcomes."""
        if not self.is_active:
            return
        obligations = invariants.list_obligations(self) if CHECKS_INVARIANTS else None
        questions: list[tuple[int, bytes]] = []
        for part in list(self.parts.values()):
            if part.decider >= 0:
                if not part.link or now - part.heard >= COORDINATOR_TIMEOUT_MS:
                    questions.append((part.decider, part.txid))
            elif (
                part.is_released
                or now - part.heard >= MAX_OPEN_MS
                # The transaction that rolls back incomplete commits after a power cut is exempt
                # from the silence check, because its coordinator can be silent for seconds while it
                # restores a large key.
                or (self._driver.is_silent(part.link) and not part.txid.startswith(RECOVERY_PREFIX))
            ):
                self._abort(part)
        excess = self.retained - MAX_RETAINED_BYTES
        obsolete: list[bytes] = []
        for txid, outcome in self.outcomes.items():
            if not outcome.slots and (excess > 0 or now - outcome.since >= RETENTION_MS):
                outcome.is_obsolete = True
            if outcome.is_obsolete:
                obsolete.append(txid)
                excess -= outcome.size
            elif now - outcome.since >= COORDINATOR_TIMEOUT_MS:
                questions += [(slot, txid) for slot in outcome.slots[1:]]
        if obsolete and self._driver.may_log():
            for txid in obsolete:
                self._drop(txid)
            self._driver.append(encode_request([FORGET_RECORD, *obsolete]))
        if obligations is not None:
            invariants.check_obligations(self, obligations)
        if questions:
            self._driver.ask(questions)

    def answer(self, txid: bytes) -> str:
        """Return the state of a transaction for another shard. IS_ABSENT means it cannot commit.

        Like the reply to a read, the answer must not be sent before the log is committed.
        """
        if txid in self.prepared:
            return IS_PREPARED
        if txid in self.outcomes:
            outcome = self.outcomes[txid]
            return f"{IS_COMMITTED} {outcome.time} {outcome.lsn.decode()}".rstrip()
        part, token = self.parts.get(txid), self.token
        if part is not None:
            if txid.startswith(RECOVERY_PREFIX):
                # Do not abort the transaction that rolls back incomplete commits after a power cut.
                # Preparing large keys can take more than a second, so an already prepared shard
                # would ask in every attempt, and no attempt would ever commit. Waiting is safe,
                # because this node is also the coordinator.
                return IS_UNDECIDED
            self._abort(part)
        self.token += 1
        if CHECKS_INVARIANTS:
            invariants.check_absent(self, txid, token)
        return IS_ABSENT

    def learn(self, slot: int, txid: bytes, answer: str, now: int) -> None:
        """Process what the owner of a slot has answered about a transaction."""
        state, time, lsn = [*answer.split(" "), "", ""][:3]
        if state not in (IS_COMMITTED, IS_ABSENT, IS_PREPARED):
            return
        outcome = self.outcomes.get(txid)
        if outcome is not None and state != IS_PREPARED and slot in outcome.slots[1:]:
            outcome.slots.remove(slot)
            outcome.is_obsolete |= len(outcome.slots) == 1
        part = self.parts.get(txid)
        if part is not None and part.decider == slot and self._driver.may_log():
            self.resolved += 1
            if state == IS_COMMITTED:
                part.time = int(time or 0) or part.time
                part.lsns = lsn.encode()
                self._commit(part, [], True, now)
            else:
                self._abort(part)

    def is_using(self, slots: int) -> bool:
        """Return whether a lock or a decision keeps any of these slots, as bits, from moving."""
        return self.locks.is_any_held(slots) or any(
            outcome.slots and not outcome.is_obsolete and slots >> outcome.slots[0] & 1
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
            if kind == PREPARE_RECORD and len(record) >= 7 and (record[2] + record[3]).isdigit():
                self.prepared[record[1]] = record
            elif kind == END_RECORD and len(record) == 2:
                self.prepared.pop(record[1], None)
            elif kind == OUTCOME_RECORD and len(record) >= 5:
                slots, held = parse_numbers(record[3]), parse_numbers(record[4])
                self._keep(record[1], CommitOutcome(slots, held, record[5:], int(record[2]), now))
            elif kind == FORGET_RECORD:
                for txid in record[1:]:
                    self._drop(txid)
            elif kind == DECISION_LSN_RECORD and len(record) == 3 and record[1] in self.outcomes:
                self.outcomes[record[1]].lsn = record[2]


def _encode_outcome(txid: bytes, outcome: CommitOutcome) -> bytes:
    slots, held = format_numbers(outcome.slots), format_numbers(outcome.held)
    time = b"%d" % outcome.time
    entry = encode_request([OUTCOME_RECORD, txid, time, slots, held, *outcome.replies])
    if outcome.lsn:
        entry += encode_request([DECISION_LSN_RECORD, txid, outcome.lsn])
    return entry
