"""The checks of invariants run in tests alone, and no input can make them fail."""

from __future__ import annotations

import os
import random
import subprocess
import sys
from contextlib import suppress

import pytest

from sentrio.cluster.protocol.checking import CHECKS_INVARIANTS
from sentrio.cluster.transactions.protocol import completions
from sentrio.cluster.transactions.protocol import messages as m
from sentrio.cluster.transactions.protocol.locks import WHOLE_SHARD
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
