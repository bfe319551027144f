"""The locks, the participant and the coordinator of transactions over several slots."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from sentrio.cluster.transactions.protocol import messages as m
from sentrio.cluster.transactions.protocol.coordinator import (
    AttemptFailed,
    Coordinator,
    KnownLocks,
    OutcomeUnknown,
)
from sentrio.cluster.transactions.protocol.locks import WHOLE_SHARD, Locks, SlotLocks
from sentrio.cluster.transactions.protocol.participant import MAX_OPEN_MS
from sentrio.cluster.transactions.protocol.steps import Round, Rounds
from tests.simulation.cross_slot.router import CONTEXT, NO_REPLY, Router
from tests.simulation.cross_slot.shard import Shard
from tests.simulation.cross_slot.world import CrossSlotWorld


@pytest.mark.parametrize(
    ("held", "wanted", "is_free"),
    [
        ({1: False}, {1: False}, True),
        ({1: False}, {1: True}, False),
        ({1: True}, {2: True, 1: False}, False),
        ({1: False}, {WHOLE_SHARD: False}, True),
        ({1: True}, {WHOLE_SHARD: False}, False),
        ({WHOLE_SHARD: False}, {1: True}, False),
    ],
)
def test_locks_are_taken_all_or_none(held: Locks, wanted: Locks, is_free: bool) -> None:
    locks = SlotLocks()
    assert locks.acquire(b"a", held)
    assert locks.acquire(b"b", wanted) == is_free
    locks.release(b"a")
    assert locks.is_any_held(0b110) == is_free


def test_readers_do_not_overtake_a_waiting_writer_but_a_holder_does() -> None:
    locks = SlotLocks()
    locks.acquire(b"holder", {1: False})
    locks.enqueue(b"writer", {1: True})
    assert not locks.acquire(b"reader", {1: False})
    locks.enqueue(b"reader", {1: False})
    assert locks.grant() == []
    assert locks.acquire(b"holder", {1: True})
    for leaver, successor in ((b"holder", b"writer"), (b"writer", b"reader")):
        locks.release(leaver)
        assert locks.grant() == [successor]


def test_a_reservation_keeps_transactions_out() -> None:
    locks = SlotLocks()
    locks.reserve(1)
    assert not locks.acquire(b"a", {1: False})
    locks.enqueue(b"a", {WHOLE_SHARD: False})
    assert locks.grant() == []
    locks.unreserve(1)
    assert locks.grant() == [b"a"]


@pytest.fixture
def world() -> CrossSlotWorld:
    """Idle shards. Slots 0 and 1 belong to different ones."""
    return CrossSlotWorld(1, None)


def send(shard: Shard, mode: bytes, ending: bytes, slots: Sequence[int] = ()) -> bytes:
    """Return the status of a request of the transaction "t". The first one appends to slot 0."""
    argv = m.make_request(b"t", mode, {} if mode == m.MORE else {0: True}, ending, [*slots], True)
    if mode != m.MORE:
        m.add_step(argv, m.DEFER, [b"RPUSH", b"0", b"t"])
    status = shard.participant.receive(m.TransactionRequest(argv), 1, 0, [])
    shard.replicate()
    return status


@pytest.mark.parametrize("event", ["question", "disconnection", "timeout", "failover"])
def test_only_a_prepared_part_survives(world: CrossSlotWorld, event: str) -> None:
    shard = world.owners[0]
    for ending, slots, status in ((m.KEEP, [], m.LOST), (m.PREPARE, [1], m.DONE)):
        assert send(shard, m.TRY, ending, slots) == m.DONE
        if event == "question":
            shard.participant.answer(b"t")
        elif event == "disconnection":
            shard.participant.disconnect(1)
        elif event == "timeout":
            shard.participant.tick(MAX_OPEN_MS)
        else:
            shard.fail_over()
        assert shard.participant.is_using(1) == (status == m.DONE)
        assert send(shard, m.MORE, m.COMMIT) == status
    assert shard.lists[0] == (b"t",)


def test_a_decision_pins_its_slot_until_no_shard_is_prepared(world: CrossSlotWorld) -> None:
    shard = world.owners[0]
    send(shard, m.TRY, m.COMMIT, [0, 1, 3])
    shard.fail_over()
    for slot, state in ((1, m.IS_ABSENT), (3, m.IS_PREPARED), (3, m.IS_COMMITTED)):
        assert shard.participant.answer(b"t").startswith(m.IS_COMMITTED)
        assert shard.participant.is_using(1)
        shard.participant.learn(slot, b"t", state, 0)
    assert not shard.participant.is_using(1)


def test_a_resolved_decision_in_a_snapshot_does_not_pin_its_slot(world: CrossSlotWorld) -> None:
    participant = world.owners[0].participant
    send(world.owners[0], m.TRY, m.COMMIT, [0, 1])
    participant.learn(1, b"t", m.IS_COMMITTED, 0)
    snapshot = participant.dump()  # before the next tick has forgotten the decision
    participant.clear()
    participant.replay(snapshot, 0)
    assert not participant.is_using(1)


def test_a_prepared_shard_that_gets_the_deciders_slot_does_not_decide(
    world: CrossSlotWorld,
) -> None:
    """The decider has lost its part, so its slot could move. Its requests follow that slot."""
    shard = world.owners[0]
    send(shard, m.TRY, m.PREPARE, [1])
    world.owners[1] = shard
    assert send(shard, m.MORE, m.COMMIT, [1, 0]) == m.LOST
    while shard.participant.parts:
        shard.participant.tick(MAX_OPEN_MS)
        world.timeline.advance(world.timeline.now + 1)
        assert world.timeline.now < 10, "it stays prepared"
    assert shard.lists[0] == ()


@pytest.mark.parametrize("has_learned", [False, True])
def test_a_commit_for_another_part_gets_no_replies(
    world: CrossSlotWorld, has_learned: bool
) -> None:
    """That part has committed by itself, and then its slot 2 has moved here."""

    def commit(slot: int) -> bytes:
        argv = m.make_request(b"t", m.MORE, {slot: False}, m.COMMIT, [], True)
        return shard.participant.receive(m.TransactionRequest(argv), 1, 0, [])

    shard = world.owners[0]
    send(shard, m.TRY, m.PREPARE, [1])
    if has_learned:
        shard.participant.learn(1, b"t", m.IS_COMMITTED, 0)
        shard.replicate()
        shard.fail_over()
    assert [commit(2), commit(0)] == [m.LOST, m.DONE]


def begin(world: CrossSlotWorld, kind: bytes, tokens: dict[object, bytes]) -> Rounds:
    """Return the rounds of a transaction that reads or writes slots 0 and 1."""
    attempt = Coordinator(CONTEXT, Router(world, 1), b"t", KnownLocks(), tokens)
    for slot in (0, 1):
        attempt.lock(slot, kind == m.WRITE)
        argv = [b"RPUSH", b"%d" % slot, b"t"] if kind == m.WRITE else [b"LLEN", b"%d" % slot]
        attempt.defer(attempt.make(kind, argv, slot))
    return attempt.finish()


def deliver(messages: Round) -> list[bytes]:
    """Give messages their replies, and return their endings."""
    for message in messages:
        assert isinstance(message.node, Shard)
        wires: list[bytes] = []
        message.node.receive(message.argv, 1, wires.append, lambda: None)
        message.node.replicate()
        (message.reply,) = wires
    return [message.argv[6] for message in messages]


def test_the_numbers_of_round_trips(world: CrossSlotWorld) -> None:
    tokens: dict[object, bytes] = {}
    reads = [deliver(each) for each in begin(world, m.READ, tokens)]
    assert reads == [[m.KEEP, m.KEEP], [m.RELEASE, m.RELEASE]]
    writes = [deliver(each) for each in begin(world, m.WRITE, tokens)]
    assert writes == [[m.PREPARE, m.KEEP], [m.COMMIT], [m.COMMIT]]


def test_status_query_that_overtakes_the_locks_fails_the_attempt(world: CrossSlotWorld) -> None:
    decider = world.owners[1]
    rounds = begin(world, m.WRITE, {decider: b":%d\r\n" % decider.participant.token})
    assert decider.participant.answer(b"t") == m.IS_ABSENT
    deliver(next(rounds))
    with pytest.raises(AttemptFailed):
        next(rounds)


def test_a_lost_decision_is_not_tried_again(world: CrossSlotWorld) -> None:
    rounds = begin(world, m.WRITE, {})
    assert [deliver(next(rounds)), deliver(next(rounds))] == [[m.KEEP, m.KEEP], [m.PREPARE]]
    next(rounds)[0].reply = NO_REPLY
    with pytest.raises(OutcomeUnknown):
        next(rounds)
