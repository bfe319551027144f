"""The world ``cross-slot`` must find each of these deliberate bugs.

The machines are compiled in a real installation, so their drivers take the safeguards away.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import pytest

from sentrio.cluster.transactions.protocol.messages import (
    DONE,
    IS_ABSENT,
    KEEP,
    LOST,
    RELEASE,
    WAIT,
    TransactionRequest,
)
from tests.plugins.suites import long
from tests.simulation.cross_slot.shard import Shard
from tests.simulation.cross_slot.world import CrossSlotWorld
from tests.simulation.timeline import Action
from tests.workload.platform import Broken

MAX_SEEDS: Final = 300
ANSWER: Final = Shard.answer
RECEIVE: Final = Shard.receive
TORN: Final = "not atomic"


def keep_token(shard: Shard, slot: int, txid: bytes, learn: Callable[[str], None]) -> None:
    """A shard prepares although a question has overtaken the request."""
    token = shard.participant.token
    ANSWER(shard, slot, txid, learn)
    shard.participant.token = token


def trust_readers(
    shard: Shard, argv: list[bytes], link: int, reply: Callable[[bytes], None], on_grant: Action
) -> None:
    """A shard that was only read need not have kept its locks."""
    request = TransactionRequest(argv)

    def answer(wire: bytes) -> None:
        if request.ending == RELEASE and not request.steps:
            reply(wire.replace(LOST, DONE))
        elif request.ending == KEEP and request.steps:
            # A lost part and a late reply are allowed, but would rarely come together by chance.
            shard.participant.note_release(request.txid)
            shard._world.timeline.after(0.5, partial(reply, wire))
        else:
            reply(wire)

    RECEIVE(shard, argv, link, answer, on_grant)


def abort_alone(shard: Shard, questions: list[tuple[int, bytes]]) -> None:
    """A prepared part aborts after a timeout."""
    for slot, txid in questions:
        shard.participant.learn(slot, txid, IS_ABSENT, 0)


def move_with_outcome(shard: Shard, slot: int) -> bool:
    """A slot moves although prepared shards will ask its owner."""
    return not shard.participant.locks.is_any_held(1 << slot)


def queue_by_arrival(shard: Shard, argv: list[bytes], *rest: Any) -> None:
    """Shards do not agree on the order of the waiting transactions."""
    if argv[3] == WAIT:
        argv = [*argv[:-1], b"%d" % (shard.participant.locks.last_ticket + 1)]
    RECEIVE(shard, argv, *rest)


def reply_at_once(shard: Shard, send: Callable[[], None]) -> None:
    """Replies do not wait for the replica."""
    send()


def never_ask(shard: Shard, questions: list[tuple[int, bytes]]) -> None:
    """Prepared parts wait for their coordinator."""


# With the first seed that has shown each bug. If the world changes, later ones are tried.
BUGS: Final = [
    (Shard, "answer", keep_token, "not atomic|is lost", 164),
    (Shard, "receive", trust_readers, "not strictly serializable", 61),
    (Shard, "ask", abort_alone, TORN, 1),
    (Shard, "may_give_away", move_with_outcome, TORN, 19),
    (Shard, "hold", reply_at_once, "not atomic|is lost", 2),
    (Shard, "ask", never_ask, "is left with", 1),
    (Shard, "receive", queue_by_arrival, "deadlock", 23),
]


@pytest.mark.parametrize(
    "case", [long(BUGS[0]), *BUGS[1:]], ids=[case[2].__name__ for case in BUGS]
)
def test_a_bug_is_found(
    monkeypatch: pytest.MonkeyPatch, case: tuple[type, str, object, str, int]
) -> None:
    owner, name, bug, complaint, first = case

    def run_seeds() -> None:
        for seed in range(first, first + MAX_SEEDS):
            CrossSlotWorld.run_seed(seed, None)

    monkeypatch.setattr(owner, name, bug)
    with pytest.raises(Broken, match=complaint):
        run_seeds()
