"""A router's side of an optimistic read, which spans shards and takes no locks.

Each reply of a shard carries its *position* (:mod:`.stamps`). A read sends each shard its steps,
with a position that the router has learned *before it sends any of them*. The shard executes the
steps, and says whether their slots have changed since that position.

1. If no shard has changed, all replies were true when the round began.
2. Otherwise, a second round validates the replies against the positions that came with them. They
   were then true when that round began. If only one shard has changed, it need not be asked again:
   the others' replies were true all along, and so also at the instant of its read.
3. If the validation fails, or a shard declines, the caller must repeat the read with locks.

`tests/models/reads.pml` checks these rules. The request is::

    CLUSTER TRANSACTION_READ <READ | READ_COMMITTED | VALIDATE> <epoch> <position> <time> <step> ...

Its reply has the form of :mod:`.messages`, with the position in place of the clock. The fencing
token serves as the epoch, because it changes with the process, its role and its slots.

A reply waits if a key's last change is not committed. READ_COMMITTED is declined instead, so that
one client's hot key does not make the others of its batch wait for a disk.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Generator
from typing import Final

from sentrio.cluster.transactions.protocol.coordinator import (
    FINAL_ERRORS,
    AttemptFailed,
    CoordinatorDriver,
)
from sentrio.cluster.transactions.protocol.messages import (
    CONTEXT,
    DONE,
    FIRST_REPLY,
    QUICK,
    READ,
    READ_COMMITTED,
    REFUSED,
    STALE,
    STEP_CROWDED,
    UNCOMMITTED,
    VALIDATE,
    StepRefused,
    add_step,
    split_response,
)
from sentrio.cluster.transactions.protocol.steps import (
    PINNED,
    Execution,
    Message,
    Round,
    Rounds,
    Step,
    StepContext,
)
from sentrio.node.protocol import refusals, retries
from sentrio.node.protocol.replies import ERROR

NO_POSITION: Final = [b"-1", b"0"]
DECLINING_ERRORS: Final = (*FINAL_ERRORS, *retries.DENIALS)
# A failed read wastes up to two rounds. So for each failure, this many reads of the same slots take
# locks at once, and hot keys cost little more than the two rounds of a read with locks.
SKIPS_PER_FAILURE: Final = 8


class NeedsLocks(Exception):
    """An optimistic read has no result, and must be repeated as a transaction."""


class NeedsSeparation(Exception):
    """The read of several clients has met an uncommitted key, and each must read alone."""


class ReadHistory:
    """What a router's optimistic reads pass on to the next ones."""

    __slots__ = ("positions", "_contended", "_skips")

    def __init__(self) -> None:
        self.positions: dict[object, list[bytes]] = {}  # each node's epoch and position
        self._contended: set[int] = set()  # the slots of failed reads; empty if `_skips` is 0
        self._skips = 0

    def note_failure(self, steps: list[Step]) -> None:
        """Make the next reads of these steps' slots take locks."""
        self._skips += SKIPS_PER_FAILURE
        for step in steps:
            self._contended.update(step.slots)

    def try_to_skip(self, steps: list[Step]) -> bool:
        """Return whether a read should take locks at once, and count it if so."""
        if not self._skips or all(self._contended.isdisjoint(step.slots) for step in steps):
            return False
        self._skips -= 1
        if not self._skips:
            self._contended.clear()
        return True


class _ShardRead:
    """The steps for one shard, also as the ``words`` of a request."""

    __slots__ = ("node", "position", "steps", "words", "_context")

    def __init__(self, node: object, position: list[bytes]) -> None:
        self.node = node
        self.position = position
        self.steps: list[Step] = []
        self.words: list[bytes] = []
        self._context: StepContext | None = None

    def add(self, step: Step) -> None:
        self.steps.append(step)
        if step.context is not self._context:
            self._context = step.context
            add_step(self.words, CONTEXT, step.context.words)
        add_step(self.words, QUICK if step.may_offload else READ, step.argv)

    def make_message(self, mode: bytes, time: bytes) -> Message:
        argv = [b"CLUSTER", b"TRANSACTION_READ", mode, *self.position, time, *self.words]
        return Message(PINNED, self.node, self.steps[0].slots[0], argv)


class OptimisticRead(Execution):
    """Executes plans that only defer READ steps with keys. Raises NeedsLocks if one needs a reply.

    ``counted`` has the nodes whose statistics have counted the steps. ``has_several_clients`` makes
    :meth:`commit` raise NeedsSeparation where it would wait for a disk.
    """

    def __init__(
        self, context: StepContext, driver: CoordinatorDriver, history: ReadHistory
    ) -> None:
        super().__init__(context)
        self.counted: list[object] = []
        self.has_several_clients = False
        self._driver = driver
        self._history = history

    def group(self, slot: int) -> object:
        return self._driver.find_master(slot)

    def lock(self, lock: int, is_exclusive: bool) -> None:
        assert not is_exclusive, "an optimistic read has a write"

    def list_shards(self) -> list[int]:
        raise NeedsLocks

    def lock_shard(self, slot: int, is_exclusive: bool) -> None:
        raise NeedsLocks

    def run(self, steps: list[Step]) -> Rounds:
        raise NeedsLocks

    def run_deferred(self) -> Rounds:
        raise NeedsLocks

    def commit(self) -> Rounds:
        """Give the steps their replies. Raises NeedsLocks, AttemptFailed or StepRefused."""
        shards = self._divide()
        time = b"%d" % self._driver.read_clock()
        mode = READ_COMMITTED if self.has_several_clients else READ
        changed = yield from self._exchange(shards, mode, time)
        if len(changed) == 1:
            shards.remove(changed[0])
        if changed and shards:
            changed = yield from self._exchange(shards, VALIDATE, time)
            if changed:
                self._history.note_failure(self.deferred)
                raise NeedsLocks

    def _divide(self) -> list[_ShardRead]:
        driver, history = self._driver, self._history
        if history.try_to_skip(self.deferred):
            raise NeedsLocks
        shards: dict[object, _ShardRead] = {}
        for step in self.deferred:
            node = driver.find_master(step.slots[0])
            shard = shards.get(node)
            if shard is None:
                if node in driver.skewed:
                    raise NeedsLocks
                shard = shards[node] = _ShardRead(node, history.positions.get(node, NO_POSITION))
            shard.add(step)
        return list(shards.values())

    def _exchange(
        self, shards: list[_ShardRead], mode: bytes, time: bytes
    ) -> Generator[Round, None, list[_ShardRead]]:
        """Run a round, and return the shards that have changed."""
        messages = [shard.make_message(mode, time) for shard in shards]
        yield messages
        changed: list[_ShardRead] = []
        is_declined = is_lost = is_uncommitted = False
        for at, shard in enumerate(shards):
            wire = messages[at].reply
            if wire[0] != ERROR:
                status = self._take_reply(shard, split_response(wire))
                if status == STALE:
                    changed.append(shard)
                elif status == UNCOMMITTED:
                    is_uncommitted = True
                elif status != DONE:
                    is_declined = True
            elif wire.startswith(b"-" + refusals.REFUSED):
                raise StepRefused(wire)  # a read that has hung its master must not be repeated
            elif wire.startswith(DECLINING_ERRORS):
                is_declined = True  # the transaction explains the error, if it gets it too
            else:
                is_lost = True
        if is_lost:
            raise AttemptFailed(False)
        if is_uncommitted:
            raise NeedsSeparation
        if is_declined:
            self._history.note_failure(self.deferred)
            raise NeedsLocks
        return changed

    def _take_reply(self, shard: _ShardRead, items: list[bytes]) -> bytes:
        """Return a shard's status, or STEP_CROWDED for a slow read. Raises StepRefused."""
        if items[0] == REFUSED:
            raise StepRefused(items[-1])
        token = self._driver.tokens[shard.node] = items[1][1:-2]
        shard.position = self._history.positions[shard.node] = [token, items[2][1:-2]]
        if len(items) > FIRST_REPLY:
            self.counted.append(shard.node)
            for at, step in enumerate(shard.steps):
                step.reply = items[FIRST_REPLY + at]
                if step.may_offload and step.reply.startswith(STEP_CROWDED):
                    return STEP_CROWDED
        return items[0]
