"""What a master tells routers and other shards, and what those replies wait for."""

from __future__ import annotations

from functools import partial
from typing import Final

import pytest

from sentrio.cluster.transactions.protocol import messages
from sentrio.cluster.transactions.protocol.answers import (
    may_reply_early,
    plan_fetch_reply,
    plan_status_reply,
    validate_read,
)
from sentrio.cluster.transactions.protocol.locks import key_lock
from sentrio.cluster.transactions.protocol.messages import (
    COMMIT,
    IS_ABSENT,
    IS_COMMITTED,
    IS_COMMITTING,
    IS_ELSEWHERE,
    IS_PREPARED,
    KEEP,
)
from sentrio.cluster.transactions.protocol.state import (
    CommitOutcome,
    ParticipantState,
    TransactionPart,
)
from sentrio.node.engine.reply_marks import ACCESS_DURABLE, ACCESS_READ, ACCESS_WRITE
from sentrio.node.protocol.slots import key_slot

LINK: Final = 5
TOKEN: Final = 7
ON_DISK: Final = ACCESS_READ | ACCESS_DURABLE


def is_early(participant: ParticipantState, ending: bytes, *steps: bytes, link: int = LINK) -> bool:
    slots = [1, 2] if ending == messages.PREPARE else []
    argv = messages.make_request(b"id", messages.MORE, {}, ending, slots, True)
    return may_reply_early(participant, messages.TransactionRequest([*argv, *steps]), link)


def test_the_last_reply_of_a_part_waits_and_so_does_one_that_is_logged() -> None:
    participant = ParticipantState(TOKEN)
    assert is_early(participant, KEEP)
    assert not is_early(participant, KEEP, b"AS", b"2", b"0", b"2", messages.STAGE, b"1", b"x")
    for ending in (messages.PREPARE, messages.RELEASE, COMMIT):
        assert not is_early(participant, ending)


def test_a_commit_is_answered_early_only_if_locks_hide_all_its_effects() -> None:
    participant = ParticipantState(TOKEN)
    part = participant.parts[b"id"] = TransactionPart(b"id", LINK, 0)
    assert not is_early(participant, COMMIT)
    part.slots = [1, 2]
    assert is_early(participant, COMMIT)
    part.changes = [[b"change"]]
    assert is_early(participant, COMMIT)
    assert not is_early(participant, COMMIT, link=LINK + 1)
    part.needs_commit = True
    assert not is_early(participant, COMMIT)


@pytest.mark.parametrize(
    ("state", "can_sync", "is_writable", "expected"),
    [
        (IS_PREPARED, True, True, (IS_PREPARED, ON_DISK)),
        (IS_PREPARED, True, False, (IS_PREPARED, ON_DISK)),
        (IS_PREPARED, False, True, (IS_ELSEWHERE, ACCESS_READ)),
        (IS_COMMITTED, True, True, (IS_COMMITTED, ON_DISK | ACCESS_WRITE)),
        (IS_COMMITTED, True, False, (IS_COMMITTING, ON_DISK)),
        (IS_COMMITTED, False, True, (IS_COMMITTING, ACCESS_READ)),
        (IS_ABSENT, True, True, (IS_ABSENT, ON_DISK)),
        (IS_ABSENT, False, False, (IS_ABSENT, ACCESS_READ)),
    ],
)
def test_a_status_promises_only_what_the_disks_and_replicas_keep(
    state: str, can_sync: bool, is_writable: bool, expected: tuple[str, int]
) -> None:
    plan = partial(plan_status_reply, can_sync=can_sync, is_writable=is_writable)
    assert plan(state, is_synced=False, is_syncing=False) == expected


def test_a_question_about_a_commit_shares_a_later_sync() -> None:
    plan = partial(plan_status_reply, IS_COMMITTED, can_sync=True, is_syncing=True)
    assert plan(is_synced=False, is_writable=True) == (IS_COMMITTING, ACCESS_READ)
    assert plan(is_synced=True, is_writable=True) == (IS_COMMITTED, ACCESS_READ | ACCESS_WRITE)
    assert plan(is_synced=True, is_writable=False) == (IS_COMMITTING, ACCESS_READ)


@pytest.mark.parametrize(
    ("facts", "expected"),
    [
        ("", (True, ACCESS_WRITE)),
        ("read-only", (False, ACCESS_READ)),
        ("read-only inherited", (True, ACCESS_READ)),
        ("disk-fault", (True, ACCESS_WRITE)),
        ("prepared", (True, ON_DISK | ACCESS_WRITE)),
        ("prepared inherited disk-fault", (False, ACCESS_READ)),
        ("committed inherited", (True, ON_DISK)),
        ("committed inherited disk-fault", (True, ACCESS_READ)),
    ],
)
def test_a_recorded_reply_needs_the_same_copies_as_the_original(
    facts: str, expected: tuple[bool, int]
) -> None:
    participant = ParticipantState(TOKEN)
    if "prepared" in facts:
        participant.prepared[b"id"] = []
    if "committed" in facts:
        participant.outcomes[b"id"] = CommitOutcome([1, 2], [], 0)
    plan = plan_fetch_reply(
        participant,
        is_inherited="inherited" in facts,
        can_sync="disk-fault" not in facts,
        is_writable="read-only" not in facts,
    )
    assert plan == expected


def test_a_read_is_valid_at_the_same_master_without_a_change_or_a_writer() -> None:
    participant = ParticipantState(TOKEN)
    position = participant.stamps.take_position()

    def validate(key: bytes, epoch: int = TOKEN) -> bytes:
        return validate_read(participant, [key], {key_slot(key): False}, epoch, position)

    assert validate(b"free") == messages.UNAVAILABLE
    participant.is_active = True
    participant.locks.acquire(b"id", {key_lock(b"read"): False, key_lock(b"written"): True})
    participant.stamps.note_change(key_slot(b"changed"))
    assert validate(b"free") == validate(b"read") == messages.DONE
    assert validate(b"changed") == validate(b"free", TOKEN - 1) == messages.STALE
    assert validate(b"written") == messages.UNAVAILABLE
