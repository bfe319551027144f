"""The locks, the participant and the coordinator of transactions over several slots."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from sentrio.cluster.protocol.slots import slot_tag
from sentrio.cluster.transactions.protocol import messages as m
from sentrio.cluster.transactions.protocol.coordinator import (
    AttemptFailed,
    Coordinator,
    KnownLocks,
    OutcomeUnknown,
)
from sentrio.cluster.transactions.protocol.locks import (
    WHOLE_SHARD,
    Locks,
    LockTable,
    intention_lock,
    key_lock,
)
from sentrio.cluster.transactions.protocol.participant import (
    COORDINATOR_TIMEOUT_MS,
    IN_DOUBT_MS,
    MAX_OPEN_MS,
)
from sentrio.cluster.transactions.protocol.steps import Round
from sentrio.node.protocol import traits
from sentrio.node.protocol.resp import encode_request
from tests.simulation.cross_slot.router import CONTEXT, NO_REPLY, Router
from tests.simulation.cross_slot.shard import Shard, transmit
from tests.simulation.cross_slot.world import CrossSlotWorld

KEY, NEIGHBOR = (key_lock(b"{%b}%d" % (slot_tag(1), number)) for number in range(2))


@pytest.mark.parametrize(
    ("held", "wanted", "is_free"),
    [
        ({1: False}, {1: False}, True),
        ({1: False}, {1: True}, False),
        ({KEY: True}, {KEY: False}, False),
        ({KEY: True}, {NEIGHBOR: True, intention_lock(1): False}, True),
        ({KEY: True}, {1: False}, False),
        ({KEY: False}, {1: False}, True),
        ({1: False}, {KEY: True}, False),
        ({KEY: True}, {WHOLE_SHARD: False}, False),
        ({WHOLE_SHARD: True}, {KEY: False}, False),
        ({1: True}, {2: True, 1: False}, False),
        ({1: False}, {WHOLE_SHARD: False}, True),
        ({1: True}, {WHOLE_SHARD: False}, False),
        ({WHOLE_SHARD: False}, {1: True}, False),
    ],
)
def test_locks_are_taken_all_or_none(held: Locks, wanted: Locks, is_free: bool) -> None:
    locks = LockTable()
    assert locks.acquire(b"a", held)
    assert locks.acquire(b"b", wanted) == is_free
    locks.release(b"a")
    assert locks.is_any_held(0b110) == is_free


def test_readers_do_not_overtake_a_waiting_writer_but_a_holder_does() -> None:
    locks = LockTable()
    locks.acquire(b"holder", {1: False})
    locks.enqueue(b"writer", {1: True}, 1)
    assert not locks.acquire(b"reader", {1: False})
    locks.enqueue(b"reader", {1: False}, 2)
    assert locks.grant() == []
    assert locks.acquire(b"holder", {1: True})
    for leaver, successor in ((b"holder", b"writer"), (b"writer", b"reader")):
        locks.release(leaver)
        assert locks.grant() == [successor]


def test_an_earlier_ticket_goes_first_until_the_locks_are_taken() -> None:
    locks = LockTable()
    for txid, ticket in ((b"late", 3), (b"early", 2)):
        locks.enqueue(txid, {KEY: True}, ticket)
        assert locks.waiting[txid].is_granted
    assert not locks.has_holders()
    assert not locks.acquire(b"late", {KEY: True})
    assert locks.acquire(b"early", {KEY: True})
    locks.enqueue(b"earliest", {KEY: True}, 1)
    assert not locks.acquire(b"earliest", {KEY: True})
    locks.release(b"early")
    assert locks.grant() == [b"earliest"]


def test_a_reservation_keeps_transactions_out() -> None:
    locks = LockTable()
    locks.reserve(1)
    assert not locks.acquire(b"a", {1: False})
    locks.enqueue(b"a", {WHOLE_SHARD: False}, 1)
    assert locks.grant() == []
    locks.unreserve(1)
    assert locks.grant() == [b"a"]


@pytest.fixture
def world() -> CrossSlotWorld:
    """Idle shards. Slots 0 and 1 belong to different ones."""
    return CrossSlotWorld(1, None)


def send(
    shard: Shard, mode: bytes, ending: bytes, slots: Sequence[int] = (), link: int = 1
) -> bytes:
    """Return the status of a request of the transaction "t". The first one appends to slot 0."""
    argv = m.make_request(b"t", mode, {} if mode == m.MORE else {0: True}, ending, [*slots], True)
    if mode != m.MORE:
        m.add_step(argv, m.TOKEN, [b"%d" % shard.participant.token])
        m.add_step(argv, m.WRITE, [b"RPUSH", b"0", b"t"])
    status = shard.participant.receive(transmit(argv), link, 0, [])
    shard.replicate()
    return status


@pytest.mark.parametrize("ending", [m.COMMIT, m.RELEASE])
@pytest.mark.parametrize("earlier", [None, m.KEEP, m.PREPARE])
def test_a_part_ends_as_its_coordinator_says(world, earlier, ending):
    shard = world.owners[0]
    if earlier:
        assert send(shard, m.TRY, earlier, [0, 1] if earlier == m.PREPARE else []) == m.DONE
    assert send(shard, m.MORE if earlier else m.TRY, ending, [0]) == m.DONE
    assert not shard.participant.parts
    shard.fail_over()
    assert shard.lists[0] == ((b"t",) if ending == m.COMMIT else ())


@pytest.mark.parametrize("needs_commit", [False, True])
@pytest.mark.parametrize("has_changes", [False, True])
def test_readers_wait_only_for_a_part_that_may_be_acknowledged(world, has_changes, needs_commit):
    shard = world.owners[0]
    participant = shard.participant
    shard.prepare = lambda part: setattr(part, "needs_commit", needs_commit)
    argv = m.make_request(b"t", m.TRY, {0: True}, m.PREPARE, [0, 1], True)
    m.add_step(argv, m.TOKEN, [b"%d" % participant.token])
    if has_changes:
        m.add_step(argv, m.WRITE, [b"RPUSH", b"0", b"t"])
    status = participant.receive(transmit(argv), 1, 0, [])
    assert status == (m.NEEDS_COMMIT if needs_commit else m.DONE)
    is_awaited = participant.find_unapplied(participant.serial) is not None
    assert is_awaited == (has_changes and not needs_commit)


@pytest.mark.parametrize("event", ["question", "disconnection", "timeout", "failover"])
def test_only_a_prepared_part_survives(world: CrossSlotWorld, event: str) -> None:
    shard = world.owners[0]
    for ending, slots, status in ((m.KEEP, [], m.LOST), (m.PREPARE, [0, 1], m.DONE)):
        assert send(shard, m.TRY, ending, slots) == m.DONE
        if event == "question":
            shard.participant.answer(0, b"t")
        elif event == "disconnection":
            shard.participant.disconnect(1)
        elif event == "timeout":
            shard.participant.tick(MAX_OPEN_MS)
        else:
            shard.fail_over()
        assert shard.participant.is_using(1) == (status == m.DONE)
        assert send(shard, m.MORE, m.COMMIT, [0]) == status
    assert shard.lists[0] == (b"t",)


@pytest.mark.parametrize("began", [1, 8191, 86_400_000])
@pytest.mark.parametrize("is_prepared", [False, True])
def test_the_timeouts_of_a_part_count_from_its_request(world, began, is_prepared):
    participant = world.owners[0].participant
    ending, slots = (m.PREPARE, [0, 1]) if is_prepared else (m.KEEP, [])
    argv = m.make_request(b"t", m.TRY, {0: True}, ending, slots, True)
    m.add_step(argv, m.TOKEN, [b"%d" % participant.token])
    m.add_step(argv, m.WRITE, [b"RPUSH", b"0", b"t"])
    assert participant.receive(transmit(argv), 1, began, []) == m.DONE
    for age in (1, IN_DOUBT_MS - 1, IN_DOUBT_MS, MAX_OPEN_MS - 1, MAX_OPEN_MS):
        participant.tick(began + age)
        assert bool(participant.list_in_doubt(began + age)) == (is_prepared and age >= IN_DOUBT_MS)
        assert (b"t" in participant.parts) == (is_prepared or age < MAX_OPEN_MS)


def test_a_part_outlives_the_connections_of_other_coordinators(world: CrossSlotWorld) -> None:
    shard = world.owners[0]
    send(shard, m.TRY, m.KEEP, link=2)
    for other in (1, 3):
        shard.participant.disconnect(other)
    assert send(shard, m.MORE, m.COMMIT, [0], link=2) == m.DONE


def test_a_transaction_that_has_queued_for_its_locks_can_take_them(world: CrossSlotWorld) -> None:
    shard = world.owners[0]
    argv = m.make_request(b"t", m.WAIT, {0: True}, m.KEEP, [], True)
    assert shard.participant.receive(transmit(argv), 1, 0, []) == m.READY
    assert send(shard, m.TRY, m.KEEP) == m.DONE


def test_a_successor_resolves_a_part_without_waiting_for_its_coordinator(
    world: CrossSlotWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    shard, questions = world.owners[0], []
    send(shard, m.TRY, m.PREPARE, [0, 1])
    shard.fail_over()
    monkeypatch.setattr(shard, "ask", lambda *question: questions.append(question))
    shard.participant.tick(world.now_ms)
    assert len(questions) == 1


def test_a_participant_sleeps_until_it_has_to_ask_about_an_outcome(world: CrossSlotWorld) -> None:
    shard = world.owners[0]
    send(shard, m.TRY, m.PREPARE, [0, 1])
    send(shard, m.MORE, m.COMMIT, [0])
    since = shard.participant.outcomes[b"t"].since
    assert shard.participant.idle_time(since + 10) == COORDINATOR_TIMEOUT_MS - 10


@pytest.mark.parametrize("last", [0, 3], ids=["own", "other"])
def test_an_outcome_pins_its_slot_until_all_commits_are_durable(
    world: CrossSlotWorld, last: int
) -> None:
    shard = world.owners[0]
    send(shard, m.TRY, m.PREPARE, [0, 1, 3])
    send(shard, m.MORE, m.COMMIT, [0])
    shard.fail_over()
    answers = [(1, m.IS_ABSENT), (3, m.IS_PREPARED), (3 - last, m.IS_COMMITTED)]
    for slot, state in (*answers, (last, m.IS_COMMITTING), (last, m.IS_COMMITTED)):
        assert shard.participant.answer(0, b"t") == m.IS_COMMITTED
        assert shard.participant.is_using(1)
        assert not shard.participant.is_using(0b1110)
        shard.participant.learn(slot, b"t", state, 0)
    assert not shard.participant.is_using(1)


def test_a_shard_that_gets_the_slot_of_another_part_does_not_speak_for_it(
    world: CrossSlotWorld,
) -> None:
    shard = world.owners[0]
    send(shard, m.TRY, m.PREPARE, [0, 1])
    world.owners[1] = shard
    assert send(shard, m.MORE, m.COMMIT, [1]) == m.LOST
    resolve(world)
    assert shard.lists[0] == ()


@pytest.mark.parametrize("is_decided", [False, True])
def test_the_records_of_builds_with_a_deciding_shard_are_resolved(
    world: CrossSlotWorld, is_decided: bool
) -> None:
    change = encode_request([m.DEFER, b"RPUSH", b"0", b"t"])
    prepared = [b"prepare", b"t", b"1", b"1000", b"", b"0", change, b"5fe1:7"]
    decided = [b"committed", b"t", b"1000", b"1 0", b""] if is_decided else [b"seen", b"5fe1:6"]
    for shard, record in zip(world.owners, [prepared, decided], strict=False):
        shard.append(encode_request(record))
        shard.replicate()
        shard.fail_over()
    resolve(world)
    assert world.owners[0].lists[0] == (b"t",) * is_decided


def test_the_replies_of_a_resolved_part_wait_for_a_late_coordinator(world: CrossSlotWorld) -> None:
    shard = world.owners[0]
    argv = m.make_request(b"t", m.TRY, {0: True}, m.PREPARE, [0, 1], True)
    m.add_step(argv, m.TOKEN, [b"%d" % shard.participant.token])
    m.add_step(argv, m.DEFER, [b"RPUSH", b"0", b"t"])
    shard.participant.receive(transmit(argv), 1, 0, [])
    shard.participant.learn(1, b"t", m.IS_COMMITTED, 0)
    shard.replicate()
    shard.fail_over()
    for slot in (0, 1):
        shard.participant.learn(slot, b"t", m.IS_COMMITTED, world.now_ms)
    shard.participant.tick(world.now_ms)
    replies: list[bytes] = []
    commit = transmit(m.make_request(b"t", m.MORE, {}, m.COMMIT, [0], True))
    assert shard.participant.receive(commit, 1, world.now_ms, replies) == m.DONE
    assert replies == [b":0\r\n"]


@pytest.mark.parametrize("record", [b"end", b"end t more", b"outcome t"])
def test_a_malformed_record_is_refused(world: CrossSlotWorld, record: bytes) -> None:
    with pytest.raises(ValueError, match="unknown or incomplete"):
        world.owners[0].participant.replay(encode_request(record.split()), 0)


def resolve(world: CrossSlotWorld) -> None:
    """Let the shards end their parts without a coordinator."""
    while any(shard.participant.parts for shard in world.shards):
        for shard in world.shards:
            shard.participant.tick(MAX_OPEN_MS)
        world.timeline.advance(world.timeline.now + 1)
        assert world.timeline.now < 30, "a part stays prepared"


def begin(world: CrossSlotWorld, *names: bytes) -> Coordinator:
    """Return a transaction with a command for slot 0, and one for slot 1."""
    router = Router(world, 1)
    router.tokens = {shard: b"%d" % shard.participant.token for shard in world.shards}
    attempt = Coordinator(CONTEXT, router, b"t", KnownLocks())
    for slot, name in enumerate(names):
        attempt.lock(slot, name != b"LLEN")
        kind = m.READ if name == b"LLEN" else m.WRITE
        step = attempt.make(kind, [name, b"%d" % slot, b"t"], slot)
        step.traits = traits.ALWAYS_WRITES if name == b"RPUSH" else 0
        attempt.defer(step)
    return attempt


def deliver(messages: Round) -> list[bytes]:
    """Give messages their replies, and return their endings."""
    for message in messages:
        assert isinstance(message.node, Shard)
        wires: list[bytes] = []
        message.node.receive(message.argv, 1, wires.append, lambda: None)
        message.node.replicate()
        (message.reply,) = wires
    return [message.argv[6] for message in messages]


@pytest.mark.parametrize(
    ("names", "endings", "is_durable"),
    [
        (b"LLEN LLEN", [[m.KEEP] * 2, [m.RELEASE] * 2], False),
        (b"RPUSH RPUSH", [[m.PREPARE] * 2], True),
        (b"LLEN RPUSH", [[m.PREPARE] * 2], False),
        (b"RPUSHX RPUSHX", [[m.PREPARE_IF_CHANGED] * 2], True),
        (b"LLEN RPUSHX", [[m.PREPARE_IF_CHANGED] * 2, [m.PREPARE]], False),
    ],
)
def test_the_round_trips_before_the_reply(
    world: CrossSlotWorld, names: bytes, endings: list[list[bytes]], is_durable: bool
) -> None:
    for messages, expected in zip(begin(world, *names.split()).finish(), endings, strict=True):
        assert deliver(messages) == expected
        assert all((m.DURABLE in message.argv) == is_durable for message in messages)


def test_the_token_changes_when_a_node_is_promoted_or_gains_slots(world: CrossSlotWorld) -> None:
    participant = world.owners[0].participant
    first = participant.token
    participant.end()
    participant.begin(0)
    second = participant.token
    participant.note_new_slots()
    assert len({first, second, participant.token}) == 3


def test_status_query_that_overtakes_the_prepare_fails_the_attempt(world: CrossSlotWorld) -> None:
    attempt = begin(world, b"RPUSH", b"RPUSH")
    rounds = attempt.finish()
    assert world.owners[1].participant.answer(1, b"t") == m.IS_ABSENT
    deliver(next(rounds))
    with pytest.raises(AttemptFailed):
        next(rounds)
    assert deliver(attempt.abort()) == [m.RELEASE] * 2


@pytest.mark.parametrize("has_arrived", [False, True])
def test_a_lost_reply_leaves_the_outcome_to_the_shards(
    world: CrossSlotWorld, has_arrived: bool
) -> None:
    attempt = begin(world, b"RPUSH", b"RPUSH")
    rounds = attempt.finish()
    messages = next(rounds)
    deliver(messages[: 1 + has_arrived])
    messages[1].reply = NO_REPLY
    with pytest.raises(OutcomeUnknown):
        next(rounds)
    assert attempt.abort() == []
    resolve(world)
    assert [world.owners[slot].lists[slot] for slot in (0, 1)] == [(b"t",) * has_arrived] * 2


def answer_write(attempt: Coordinator, status: bytes, clock: int, reply: bytes) -> None:
    """Send one write for slot 0, and answer it in place of the shard."""
    attempt.lock(0, True)
    for (message,) in attempt.run([attempt.make(m.WRITE, [b"RPUSH", b"0", b"t"], 0)]):
        message.reply = m.encode_response(status, 1, clock, [reply])


def test_a_refused_write_needs_no_commit(world: CrossSlotWorld) -> None:
    attempt = begin(world)
    with pytest.raises(m.StepRefused):
        answer_write(attempt, m.REFUSED, world.clock, b"-OOM\r\n")
    assert [message.argv[6] for message in next(attempt.commit())] == [m.RELEASE]


def test_a_node_counts_as_skewed_only_until_its_clock_is_corrected(world: CrossSlotWorld) -> None:
    world.timeline.advance(world.timeline.now + 10)
    router = Router(world, 1)
    for skew, skewed in ((m.MAX_CLOCK_SKEW_MS + 1, {world.owners[0]}), (0, set())):
        attempt = Coordinator(CONTEXT, router, b"t", KnownLocks())
        answer_write(attempt, m.DONE, world.clock + skew, b":1\r\n")
        assert router.skewed == skewed
