"""A router, reduced to the attempts of its coordinators and a slot map that may be outdated."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.cluster.transactions.protocol.coordinator import (
    AttemptFailed,
    Coordinator,
    CoordinatorDriver,
    KnownLocks,
    OutcomeUnknown,
)
from sentrio.cluster.transactions.protocol.locks import SLOT_BITS
from sentrio.cluster.transactions.protocol.messages import IS_COMMITTED, QUEUED, READ, WRITE
from sentrio.cluster.transactions.protocol.steps import (
    COMMITTING,
    Message,
    Round,
    Rounds,
    StepContext,
)
from sentrio.node.protocol import traits
from tests.simulation.cross_slot.shard import Shard
from tests.simulation.timeline import Action
from tests.workload.ledger import Outcome
from tests.workload.serializability import Transaction

if TYPE_CHECKING:
    from tests.simulation.cross_slot.world import CrossSlotWorld

CONTEXT: Final = StepContext(0, 2, b"", b"")
NO_REPLY: Final = b"-UNCONFIRMED The connection was lost.\r\n"
REPLY_TIMEOUT_SECONDS: Final = 2.0
MAX_ATTEMPTS: Final = 8


class Router(CoordinatorDriver):
    """The driver of coordinators. ``link`` stands for its connections."""

    def __init__(self, world: CrossSlotWorld, link: int) -> None:
        super().__init__()
        self.link = link
        self.is_alive = True
        self._world = world
        self._owners = list(world.owners)

    # The coordinators' driver.

    def find_master(self, slot: int) -> object:
        return self._owners[slot]

    def draw_ticket(self) -> int:
        return self._world.now_ms + self._world.draw.randrange(1, 200)

    def count_slots(self, node: object) -> int:
        return sum(owner is node for owner in self._owners)

    def read_clock(self) -> int:
        return self._world.clock

    def is_responsive(self, node: object) -> bool:
        return True

    def complete(self, txid: bytes, commits: Round) -> None:
        world, states = self._world, []
        shards = [message.node for message in commits if isinstance(message.node, Shard)]

        def learn(state: str) -> None:
            states.append(state)
            if states.count(IS_COMMITTED) == len(shards):
                for shard in shards:
                    world.send(partial(shard.participant.forget, txid))

        for shard, message in zip(shards, commits, strict=True):
            self._send(
                message, partial(world.send, partial(shard.answer, message.slot, txid, learn))
            )

    # Requests.

    def submit(self, transaction: Transaction, keys: list[bytes], on_end: Action) -> None:
        """Execute a transaction that uses these keys. ``on_end`` is not called if this dies."""
        self._advance(self._run(transaction, keys, on_end))

    def _run(self, transaction: Transaction, keys: list[bytes], on_end: Action) -> Rounds:
        world = self._world
        known = KnownLocks()
        known.has_read_only_shard = world.draw.random() < 0.1
        has_conflicted = is_slow = False
        outcome = Outcome.REFUSED
        for number in range(MAX_ATTEMPTS):
            txid = b"%bx%d" % (transaction.token, number)
            attempt = Coordinator(CONTEXT, self, txid, known)
            attempt.locks_first = is_slow
            try:
                if has_conflicted:
                    yield from attempt.wait_for_locks()
                yield from self._follow_plan(attempt, transaction, keys)
                outcome = Outcome.ACKNOWLEDGED
            except AttemptFailed as failure:
                has_conflicted |= failure.is_conflict
                is_slow |= attempt.was_late
                self._owners = list(world.owners)
                world.counts["conflicts" if failure.is_conflict else "failed attempts"] += 1
            except OutcomeUnknown:
                outcome = Outcome.UNKNOWN
            if outcome is not Outcome.ACKNOWLEDGED:
                for message in attempt.abort():
                    self._send(message, lambda: None)
            if outcome is not Outcome.REFUSED:
                break
        transaction.outcome, transaction.answered_at = outcome, world.timeline.now
        on_end()

    def _follow_plan(self, attempt: Coordinator, each: Transaction, keys: list[bytes]) -> Rounds:
        """Act as MULTI does, or as a script that learns its keys one by one."""
        draw = self._world.draw
        steps = {}
        if draw.random() < 0.05:
            attempt.lock_shard(int(keys[0]), draw.random() < 0.5)
        for key in keys:
            slot, is_write = int(key), key in each.appends
            lock = slot if draw.random() < 0.2 else slot | 2 << SLOT_BITS
            if each.source == "script":
                attempt.lock(lock, False)
                steps[key] = attempt.make(READ, [b"LLEN", key], slot)
                yield from attempt.run([steps[key]])
            attempt.lock(lock, is_write)
            # The coordinator does not know that RPUSHX has an effect.
            argv = (
                [draw.choice([b"RPUSH", b"RPUSHX"]), key, each.token]
                if is_write
                else [b"LLEN", key]
            )
            step = attempt.make(WRITE if is_write else READ, argv, slot)
            step.traits = traits.ALWAYS_WRITES if argv[0] == b"RPUSH" else 0
            if steps.setdefault(key, step) is step or is_write:
                attempt.defer(step)
            if each.source == "script" and draw.random() < 0.5:
                yield from attempt.run_awaited()
        yield from attempt.finish()
        each.found = {key: int(step.reply[1:]) for key, step in steps.items()}

    # Messages.

    def _advance(self, rounds: Rounds) -> None:
        messages = next(rounds, []) if self.is_alive else []

        def resume() -> None:
            if all(message.reply for message in messages):
                self._advance(rounds)

        for message in messages:
            self._send(message, resume)

    def _send(self, message: Message, on_reply: Action) -> None:
        world = self._world
        shard = world.owners[message.slot] if message.delivery == COMMITTING else message.node
        assert isinstance(shard, Shard)

        def take(wire: bytes) -> None:
            if not message.reply and not wire.startswith(QUEUED, 4):
                message.reply = wire
                on_reply()

        def reply(wire: bytes) -> None:
            world.send(partial(take, wire))

        def post() -> None:
            if self.is_alive and not message.reply:
                on_grant = partial(world.send, post)
                world.send(partial(shard.receive, message.argv, self.link, reply, on_grant))

        post()
        world.timeline.after(REPLY_TIMEOUT_SECONDS, partial(take, NO_REPLY))
