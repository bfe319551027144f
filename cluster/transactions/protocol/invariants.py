"""The invariants of the commit protocol that one participant can check by itself.

`tests/models/commit.pml` shows why they matter: together they keep one shard from applying a
transaction that another has discarded. Names in capitals refer to bugs that the model can inject.
The coordinator checks its own invariants in its ``_assert_`` methods.

The checks that take constant time are fatal, and always run before a request's changes and reply
leave the process. The others run only with ``CHECKS_INVARIANTS``.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from sentrio.cluster.transactions.protocol.messages import (
    COMMIT,
    DONE,
    NEEDS_COMMIT,
    QUEUED,
    RELEASE,
    TransactionRequest,
    parse_locks,
    parse_numbers,
)
from sentrio.cluster.transactions.protocol.state import ParticipantState, TransactionPart
from sentrio.node.system.assertions import fatal


def check_state(participant: ParticipantState) -> None:
    """Raise AssertionError if a node's transaction state between two events is impossible."""
    parts, locks = participant.parts, participant.locks
    assert participant.is_active or not parts, "a replica has a part"
    for part in parts.values():
        check_part(participant, part)
    assert len(parts) == len(locks.held) + len(locks.waiting), "a lock outlives its part"
    if participant.is_active:
        for txid in participant.prepared:
            assert txid in parts, "the master has not restored a prepared part"
    retained = sum([outcome.size for outcome in participant.outcomes.values()])
    assert participant.retained == retained, "outcomes are miscounted"
    locks.check()


def check_part(participant: ParticipantState, part: TransactionPart) -> None:
    """Assert that a part agrees with the lock table and the log."""
    locks = participant.locks
    is_waiting = part.txid in locks.waiting
    assert is_waiting != (part.txid in locks.held), fatal("a part must either hold locks or wait")
    assert not (is_waiting and part.is_started), fatal("a part has run without its locks")
    is_logged = part.txid in participant.prepared
    assert is_logged == bool(part.slots), fatal(
        "the log and a part disagree on whether it is prepared"
    )


def check_request(
    participant: ParticipantState, request: TransactionRequest, was_prepared: bool, status: bytes
) -> None:
    """Assert that the status returned for a request agrees with the actual state."""
    txid = request.txid
    part = participant.parts.get(txid)
    record = participant.prepared.get(txid)
    if part is not None:
        check_part(participant, part)
    else:
        assert txid not in participant.locks.held, fatal("a part has ended and kept its locks")
    if was_prepared and record is None:
        assert status == DONE, fatal("a request has failed, and ended a prepared part")
        assert request.ending in (COMMIT, RELEASE), fatal(
            "a prepared part has ended without a decision"
        )
    if status == QUEUED:
        assert txid in participant.locks.waiting, fatal("a coordinator waits for a grant in vain")
    if status not in (DONE, NEEDS_COMMIT):
        assert was_prepared or record is None, fatal(
            "a coordinator would abort a committed transaction"
        )
        return
    if request.ending in (COMMIT, RELEASE):
        assert part is None, fatal("a part outlives its end")
        assert record is None, fatal("a successor would restore a part that has ended")
        if request.ending == COMMIT and was_prepared:
            assert txid in participant.outcomes, fatal("the outcome is not kept")
    elif request.prepares:
        # Catches the UNLOGGED_PREPARE bug of `tests/models/commit.pml`.
        assert record is not None, fatal("a part is confirmed as prepared, but not logged")


def check_locks(participant: ParticipantState, request: TransactionRequest, status: bytes) -> None:
    """Raise AssertionError if a part, or its record, lacks what a request's status confirms."""
    if status not in (DONE, NEEDS_COMMIT) or request.ending in (COMMIT, RELEASE):
        return
    held = participant.locks.held[request.txid]
    for lock, is_exclusive in request.locks.items():
        assert lock in held, "a lock is confirmed, but not held"
        assert held[lock] or not is_exclusive, "an exclusive lock is shared"
    if request.prepares:
        record = participant.prepared[request.txid]
        assert parse_numbers(record[2]) == request.slots, "a successor would ask other shards"
        assert parse_locks(record[4], record[5]) == held, "a successor would restore other locks"


def check_absent(participant: ParticipantState, txid: bytes, old_token: int) -> None:
    """Assert that a transaction that is reported as absent can no longer commit."""
    # Catches the QUERY_KEEPS_LOCKS bug of `tests/models/commit.pml`.
    is_open = txid in participant.parts and txid not in participant.prepared
    assert not is_open, fatal("an absent transaction may still commit")
    assert txid not in participant.outcomes, fatal("a committed transaction is reported as absent")
    assert participant.token != old_token, fatal("a late request could open an absent transaction")


def list_obligations(participant: ParticipantState) -> set[bytes]:
    """Return the IDs of prepared transactions, and of outcomes that shards may still ask for."""
    obligations = set(participant.prepared)
    for txid, outcome in participant.outcomes.items():
        if outcome.is_needed:
            obligations.add(txid)
    return obligations


def check_obligations(participant: ParticipantState, earlier: set[bytes]) -> None:
    """Assert that no timeout or disconnect has dropped a prepared transaction or an outcome.

    ``earlier`` is the result of :func:`list_obligations` before the event.
    """
    # Catches the EARLY_FORGET and UNLOGGED_PREPARE bugs of `tests/models/commit.pml`.
    assert earlier <= list_obligations(participant), "an outcome or a prepared part has timed out"
    check_state(participant)
