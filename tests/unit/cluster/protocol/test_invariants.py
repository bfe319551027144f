"""The costly checks of invariants run in tests alone, and no input can make a check fail."""

from __future__ import annotations

import os
import random
import subprocess
import sys
from contextlib import suppress
from itertools import product

import pytest

from sentrio.cluster.protocol.checking import CHECKS_INVARIANTS
from sentrio.cluster.transactions.protocol import completions
from sentrio.cluster.transactions.protocol import messages as m
from sentrio.cluster.transactions.protocol.locks import WHOLE_SHARD
from sentrio.node.protocol.resp import encode_request
from tests.simulation.cross_slot.world import CrossSlotWorld


def test_the_checks_run_in_tests_and_not_by_default() -> None:
    assert CHECKS_INVARIANTS
    environment = dict(os.environ)
    del environment["SENTRIO_CHECK_INVARIANTS"]
    code = "from sentrio.cluster.protocol import checking; print(checking.CHECKS_INVARIANTS)"
    assert subprocess.check_output([sys.executable, "-Pc", code], env=environment) == b"False\n"


def test_a_tick_finds_a_prepared_part_that_is_not_logged() -> None:
    participant = CrossSlotWorld(1, None).owners[0].participant
    request = m.TransactionRequest(m.make_request(b"t", m.TRY, {0: True}, m.PREPARE, [1], True))
    request.token = participant.token
    participant.receive(request, 1, 0, [])
    participant.prepared.clear()
    with pytest.raises(AssertionError, match="whether it is prepared"):
        participant.tick(0)


@pytest.mark.parametrize("seed", range(3))
def test_no_requests_or_answers_break_a_participant(seed: int) -> None:
    draw = random.Random(seed)
    world = CrossSlotWorld(1, None)
    shard = world.owners[0]
    slots = [*(slot for slot, owner in enumerate(world.owners) if owner is shard), 1]
    for now in range(0, 300_000, 100):
        participant, txid = shard.participant, draw.choice([b"a", b"b", b"c"])
        locks = {
            slot: draw.random() < 0.5
            for slot in draw.sample([*slots, WHOLE_SHARD], draw.randrange(3))
        }
        mode = draw.choice([m.TRY, m.WAIT, m.MORE, m.MORE])
        ending = draw.choice([m.KEEP, m.PREPARE, m.COMMIT, m.RELEASE])
        named = draw.choices(slots, k=1 if ending == m.PREPARE else draw.randrange(3))
        request = m.TransactionRequest(m.make_request(txid, mode, locks, ending, named, True))
        request.token, request.ticket = participant.token, draw.randrange(3)
        world.commit_times.clear()  # IDs are used again
        participant.receive(request, draw.randrange(1, 3), now, [])
        match draw.randrange(12):
            case 0:
                participant.answer(draw.choice(slots), txid)
            case 1:
                answer = draw.choice([m.IS_ABSENT, m.IS_PREPARED, m.IS_COMMITTED])
                participant.learn(draw.choice(slots), txid, answer, now)
            case 2:
                participant.disconnect(1)
            case 3:
                participant.forget(txid)
            case 4:
                participant.note_release(txid)
            case 5 if draw.random() < 0.1:
                shard.fail_over()
        shard.participant.grant()
        shard.participant.tick(now)


@pytest.mark.slow
def test_an_unlogged_prepare_is_fatal_without_the_costly_checks() -> None:
    code = """if True:
        import sys
        from unittest.mock import Mock
        from sentrio.cluster.transactions.protocol import messages as m, participant
        from sentrio.node.system.assertions import on_fatal

        on_fatal.append(sys.exit)
        driver = Mock(may_lock=lambda _: True, read_clock=lambda: 1, prepare=lambda _: None)
        driver.append = lambda _: shard.prepared.clear()
        shard = participant.Participant(driver, 0)
        shard.begin(0)
        request = m.TransactionRequest(m.make_request(b"t", m.TRY, {}, m.PREPARE, [1], True))
        request.token = shard.token
        shard.receive(request, 1, 0, [])
    """
    environment = os.environ | {"SENTRIO_CHECK_INVARIANTS": "0"}
    done = subprocess.run(
        [sys.executable, "-Pc", code], env=environment, capture_output=True, check=False
    )
    assert done.stderr.endswith(b"disagree on whether it is prepared\n")
    assert b"Traceback" not in done.stderr


def test_no_damaged_record_breaks_a_promotion() -> None:
    participant = CrossSlotWorld(1, None).owners[0].participant
    for record in ([b"prepare", b"t", b"0 1", b"5", b"", b"0", b""], [b"outcome", b"t", b"0 1"]):
        for at, word in product(range(len(record)), [b"", b"x", b"-1", b"16384", b"99999", b"*1"]):
            participant.end()
            participant.clear()
            with suppress(ValueError):
                participant.replay(encode_request([*record[:at], word, *record[at + 1 :]]), 0)
            participant.begin(0)
            participant.tick(10_000)
            participant.is_using(1)


def test_no_entries_break_a_completion_table() -> None:
    draw = random.Random(1)
    table = completions.CompletionTable()
    for _ in range(3000):
        name = b"%d-x" % draw.randrange(8)
        one, other = draw.randrange(-1, 9), draw.randrange(-1, 9)
        entries = {
            completions.encode_begin(b"epoch", one, other): 1,
            completions.encode_open(name): 5,
            completions.encode_add(name, one, other, draw.choice([b"", b"1 1 x", b"junk"])): 20,
            completions.encode_close(name): 3,
            completions.encode_drop(name): 3,
            completions.encode_drop(b"no serial"): 1,
            completions.TAKEOVER: 1,
        }
        with suppress(ValueError):
            table.apply(*draw.choices(list(entries), list(entries.values())))
        table.encode()
