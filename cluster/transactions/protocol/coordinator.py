"""A router's side of a transaction over several slots. It keeps no state that must outlive it.

**Locks** are first tried at all shards at once. If a lock is not free, the attempt is aborted, and
the next attempt waits for the locks, shard by shard in a fixed order. A lock that turns out to be
needed later is only tried, never waited for, and the next attempt requests it from the start. So no
cycle of waiting transactions can form.

**The commit** begins when all locks are held. One of the changed shards is the *decider*.

1. Shards that were only read release their locks. Their replies prove that they held the locks
   until then. All changed shards except the decider are prepared.
2. The decider commits.
3. The prepared shards commit.

**The time** of a transaction is the latest time at which one of its shards granted its first locks.
Steps that read data wait until this time is known. So no key that was alive at that time has been
deleted by expiry.

A shard can be prepared in the request that takes its first locks, and a transaction within one
shard needs only one request. So MULTI over two shards takes three round trips, and MGET two.

A node may answer a step of a **slow read** with a ticket, and compute the reply in a child process.
The child has a snapshot of the data, so the reply can be claimed after the locks have been
released.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

from mypy_extensions import mypyc_attr

from sentrio.cluster.protocol.checking import CHECKS_INVARIANTS
from sentrio.cluster.transactions.protocol.locks import WHOLE_SHARD, Locks
from sentrio.cluster.transactions.protocol.messages import (
    ADMIT,
    CHECK,
    COMMIT,
    CONTEXT,
    DEFER,
    DONE,
    ENDING_INDEX,
    FIRST_REPLY,
    GIVE,
    KEEP,
    LOCKED,
    LSN_INDEX,
    LSNS,
    MORE,
    OFFLOAD,
    OOM_CONTEXT,
    PERMIT,
    PREPARE,
    QUICK,
    READ,
    REFUSED,
    RELEASE,
    SLOT_COUNT,
    STAGE,
    STEP_CROWDED,
    STEP_TICKET,
    TIME,
    TRY,
    UNAVAILABLE,
    USE,
    WAIT,
    WRITE,
    StepRefused,
    add_step,
    make_request,
    split_response,
)
from sentrio.cluster.transactions.protocol.steps import (
    CLAIM,
    COMMITTING,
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
from sentrio.node.protocol.resp import encode_error

# Errors with which a node refuses every write before executing it.
WRITES_REFUSED: Final = (b"-NOREPLICAS ", b"-MISCONF ")
# Errors with which a node refuses a whole request, and that a retry would not avoid.
REFUSALS: Final = (
    *(b"-NOSYNCREPLICAS ", *WRITES_REFUSED, b"-BUSY "),
    *(b"-" + refusals.REFUSED, b"-" + refusals.NOREPLY),
)
# Errors that prove that a COMMIT was not executed.
NOT_COMMITTED: Final = (*retries.OUTAGES, retries.READ_ONLY)
CLAIM_LOST: Final = (retries.UNCONFIRMED, retries.CLUSTER_DOWN)
UNDECIDED: Final = encode_error(refusals.DECISION_LOST)
INCOMPLETE: Final = encode_error(refusals.COMMIT_INCOMPLETE)


class AttemptFailed(Exception):
    """An attempt has failed without changing anything, and a retry may succeed.

    ``is_conflict`` is True if a lock was not free, and False if a shard was unavailable. ``wire``
    is the error for the client if this is the last attempt, or b"" if the shard has given no
    reason.
    """

    def __init__(self, is_conflict: bool, wire: bytes = b"") -> None:
        super().__init__(is_conflict)
        self.wire = wire
        self.is_conflict = is_conflict


class OutcomeUnknown(Exception):
    """The transaction may have been committed. ``wire`` is the error for the client."""

    def __init__(self, wire: bytes) -> None:
        super().__init__(wire)
        self.wire = wire


@mypyc_attr(allow_interpreted_subclasses=True)
class CoordinatorDriver:
    """The coordinator's interface to its router. Nodes are opaque, hashable objects."""

    def find_master(self, slot: int) -> object:
        """Return the node that serves a slot. Raises AttemptFailed."""
        raise NotImplementedError

    def rank(self, node: object) -> str:
        """Return a node's sort key for the locking order, which is the same at all routers."""
        raise NotImplementedError

    def count_slots(self, node: object) -> int:
        """Return how many slots a node owns."""
        raise NotImplementedError

    def forget(self, node: object, txid: bytes) -> None:
        """Tell the node that logged the commit decision that all shards have committed.

        The node can then drop the decision. The message need not be sent at once.
        """


class KnownLocks:
    """The locks that a request's attempts have asked for so far.

    ``shards`` has the locks on whole shards. Each shard is identified by any one of its slots.
    """

    __slots__ = ("slots", "shards")

    def __init__(self) -> None:
        self.slots: Locks = {}
        self.shards: Locks = {}


class _Shard:
    """The state of an attempt at one participant."""

    __slots__ = (
        "node",
        "slot",
        "locks",
        "missing",
        "steps",
        "sent",
        "deferred",
        "writes",
        "lsn",
        "is_open",
        "is_started",
        "is_prepared",
    )

    def __init__(self, node: object, slot: int) -> None:
        self.node = node
        self.slot = slot  # a locked slot, by which other participants find this shard
        self.locks: Locks = {}
        self.missing: Locks = {}  # the locks that have not been requested yet
        self.steps: list[Step] = []  # the operations (steps) to send in the next request
        self.sent: list[Step] = []  # the steps whose replies the last request returns
        self.deferred: list[Step] = []  # the steps whose replies come with the commit
        self.writes = 0  # how many steps may change the shard, not counting refused steps
        # The log sequence number of the shard's prepare record or commit decision, once there is
        # one.
        self.lsn = b""
        self.is_open = False  # the shard may hold state for the transaction
        self.is_started = False  # the shard has granted the transaction's first locks
        self.is_prepared = False  # PREPARE has been sent, so the shard may be prepared

    @property
    def is_changed(self) -> bool:
        return self.writes > 0


class Coordinator(Execution):
    """The coordinator of one attempt to run a transaction across shards.

    ``txid`` must be unique to the attempt. ``tokens`` has the last fencing token received from each
    node. After any exception, the caller must send the messages of :meth:`abort`. The callback
    ``before_first_round`` may ask for further locks. It runs only if a plan (the generator that
    executes a command as steps) needs a reply before the commit.

    With ``collects_steps``, a plan that needs a reply yields an empty list instead of messages.
    The caller may run other plans, and must then call :meth:`send_collected` before it resumes any
    of the plans.
    """

    def __init__(
        self,
        context: StepContext,
        driver: CoordinatorDriver,
        txid: bytes,
        known: KnownLocks,
        tokens: dict[object, bytes],
    ) -> None:
        super().__init__(context)
        self.txid = txid
        self.shards: dict[object, _Shard] = {}  # by node
        self.before_first_round: Callable[[], None] | None = None
        self.collects_steps = False
        self._time = 0  # the transaction's time in Unix ms: the latest shard clock seen so far
        self._is_time_fixed = False
        self._driver = driver
        self._known = known
        self._tokens = tokens
        # Each slot's shard is cached, so that a change of the slot map does not affect this attempt
        # at the transaction.
        self._by_slot: dict[int, _Shard] = {}
        self._may_be_committed = False

    # Locks.

    def _find_shard(self, slot: int) -> _Shard:
        shard = self._by_slot.get(slot)
        if shard is None:
            node = self._driver.find_master(slot)
            shard = self.shards.get(node)
            if shard is None:
                shard = self.shards[node] = _Shard(node, slot)
                _want(shard, slot, False)
            self._by_slot[slot] = shard
        return shard

    def group(self, slot: int) -> object:
        return self._find_shard(slot)

    def find_any_slot(self) -> int:
        for shard in self.shards.values():
            return shard.slot
        return self.home_slot

    def list_open_nodes(self) -> list[object]:
        """Return the nodes that may hold state for the transaction."""
        return [shard.node for shard in self.shards.values() if shard.is_open]

    def keep_alive(self) -> Round:
        """Return messages that keep the shards from timing out the undecided transaction.

        The messages need no reply.
        """
        messages: Round = []
        for shard in self.shards.values():
            if shard.is_started and shard.is_open and not self._may_be_committed:
                argv = make_request(self.txid, MORE, {}, KEEP, [], False)
                messages.append(Message(PINNED, shard.node, shard.slot, argv))
        return messages

    def lock(self, slot: int, is_exclusive: bool) -> None:
        _merge(self._known.slots, slot, is_exclusive)
        _want(self._find_shard(slot), slot, is_exclusive)

    def lock_shard(self, slot: int, is_exclusive: bool) -> None:
        _merge(self._known.shards, slot, is_exclusive)
        _want(self._find_shard(slot), WHOLE_SHARD, is_exclusive)

    def conflicts_with(self, locks: Locks) -> bool:
        """Return whether any of ``locks`` conflicts with a slot lock requested so far."""
        own = self._known.slots
        for slot, is_exclusive in locks.items():
            if slot in own and (is_exclusive or own[slot]):
                return True
        return False

    def wait_for_locks(self) -> Rounds:
        """Acquire the locks that earlier attempts asked for, waiting until they are free."""
        for slot, is_exclusive in list(self._known.slots.items()):
            self.lock(slot, is_exclusive)
        for slot, is_exclusive in list(self._known.shards.items()):
            self.lock_shard(slot, is_exclusive)
        for node in sorted(self.shards, key=self._driver.rank):
            shard = self.shards[node]
            message = self._make_message(shard, KEEP, [], WAIT)
            yield [message]
            self._check(shard, message)

    # Steps.

    def run(self, steps: list[Step]) -> Rounds:
        for step in steps:
            self.note_step(step)
        if self.deferred:
            self._advance_deferred(steps)
        return self._run(steps)

    def run_deferred(self) -> Rounds:
        steps, self.deferred = self.deferred, []
        return self._run(steps)

    def _run(self, steps: list[Step]) -> Rounds:
        for step in steps:
            self._assign(step)
        if self.collects_steps:
            yield []
        else:
            yield from self.send_collected()

    def send_collected(self) -> Rounds:
        """Send the queued operations (steps) to their shards, and take the missing locks."""
        if self.before_first_round is not None:
            self.before_first_round()
            self.before_first_round = None
        while True:
            shards = [shard for shard in self.shards.values() if shard.steps or shard.missing]
            if not shards:
                return
            self._try_to_fix_time()
            messages = [self._make_message(each, KEEP, []) for each in shards]
            yield from self._exchange(shards, messages)

    def _try_to_fix_time(self) -> None:
        """Choose the transaction's timestamp, which operations need before they can read data.

        With several shards, it cannot be chosen until the first locks have been granted.
        """
        if not self._is_time_fixed:
            if self._time or not any(shard.missing for shard in self.shards.values()):
                self._is_time_fixed = True
            elif len(self.shards) == 1:
                self._is_time_fixed = True
                self._time = 0  # the shard uses its own clock, and replies with the time

    def _advance_deferred(self, steps: list[Step]) -> None:
        """Queue the deferred operations that must run before ``steps``, to be sent next."""
        slots = {slot for step in steps for slot in step.slots}
        is_global = any(step.is_global for step in [*steps, *self.deferred])
        early: list[Step] = []
        remaining: list[Step] = []
        for step in reversed(self.deferred):
            if is_global or not slots.isdisjoint(step.slots):
                slots.update(step.slots)
                early.append(step)
            else:
                remaining.append(step)
        self.deferred = remaining[::-1]
        for step in reversed(early):
            self._assign(step)

    def _assign(self, step: Step) -> None:
        shard = self._find_shard(step.slots[0])
        shard.steps.append(step)
        shard.writes += step.is_write

    # The commit.

    def commit(self) -> Rounds:
        for step in self.deferred:
            self._assign(step)
        self.deferred = []
        shards = list(self.shards.values())
        changed = [shard for shard in shards if shard.is_changed]
        for shard in changed:
            for step in shard.steps:
                if step.kind in (READ, WRITE):
                    step.kind = DEFER
                    step.may_offload = False
        decider = changed[-1] if changed else None
        if len(shards) > 1 and any(shard.missing for shard in shards):
            yield from self._lock_rest(shards, decider)
        self._try_to_fix_time()
        others = [shard for shard in shards if shard is not decider and not shard.is_prepared]
        if others:
            yield from self._exchange(others, [self._make_vote(each, decider) for each in others])
        if decider is not None:
            yield from self._decide(decider, changed[:-1])

    def _lock_rest(self, shards: list[_Shard], decider: _Shard | None) -> Rounds:
        """Acquire the missing locks, and prepare shards in the same request if that is safe."""
        token = b"" if decider is None or decider.is_open else self._tokens.get(decider.node, b"")
        may_prepare = decider is not None and (decider.is_open or bool(token))
        asked: list[_Shard] = []
        messages: Round = []
        for shard in shards:
            is_ready = self._is_time_fixed or not _needs_time(shard.steps)
            if may_prepare and is_ready and shard.is_changed and shard is not decider:
                asked.append(shard)
                messages.append(self._make_vote(shard, decider))
            elif shard.missing:
                asked.append(shard)
                messages.append(self._make_message(shard, KEEP, []))
        yield from self._exchange(asked, messages)
        if decider is not None and token and any(shard.is_prepared for shard in shards):
            if self._tokens[decider.node] != token:
                # The decider (the shard that logs the commit decision) changes its fencing token
                # whenever it tells another shard that it does not know a transaction. So a prepared
                # shard may have asked before this transaction reached the decider, and then
                # aborted. Committing would be unsafe.
                raise AttemptFailed(True)

    def _make_vote(self, shard: _Shard, decider: _Shard | None) -> Message:
        if decider is None or not shard.is_changed:
            return self._make_message(shard, RELEASE, [])
        shard.is_prepared = True
        return self._make_message(shard, PREPARE, [decider.slot])

    def _decide(self, decider: _Shard, prepared: list[_Shard]) -> Rounds:
        assert self._is_time_fixed
        assert not (prepared and decider.missing), "all locks are held before the commit point"
        for shard in self.shards.values():
            assert shard is decider or shard.is_prepared == shard.is_changed == shard.is_open
        slots = [shard.slot for shard in [decider, *prepared]] if prepared else []
        message = self._make_message(decider, COMMIT, slots)
        if prepared:
            add_step(message.argv, LSNS, [b" ".join([shard.lsn for shard in prepared])])
        self._may_be_committed = True
        yield [message]
        wire = message.reply
        if wire[0] == ERROR and not wire.startswith((*NOT_COMMITTED, *retries.DENIALS, *REFUSALS)):
            raise OutcomeUnknown(UNDECIDED)
        self._may_be_committed = False
        self._check(decider, message)
        self._may_be_committed = True
        if not prepared:
            return
        for shard in prepared:
            # Name a slot that the shard has locked. If the COMMIT reaches another shard of the same
            # transaction by mistake, that shard then rejects it.
            shard.missing = {shard.slot: False}
        messages = [self._make_message(shard, COMMIT, []) for shard in prepared]
        for each in messages:
            add_step(each.argv, LSNS, [decider.lsn])
        yield messages
        for shard, each in zip(prepared, messages, strict=True):
            if not each.reply.startswith(DONE, each.reply.find(b"\n") + 1):
                raise OutcomeUnknown(INCOMPLETE)
            self._check(shard, each)
        if CHECKS_INVARIANTS:
            self._assert_all_ended()
        self._driver.forget(decider.node, self.txid)

    def abort(self) -> Round:
        messages: Round = []
        for shard in self.shards.values():
            # Do not abort a prepared shard if the transaction may have committed. That shard asks
            # the shard that logs the commit decision for the outcome.
            if shard.is_open and not (shard.is_prepared and self._may_be_committed):
                argv = make_request(self.txid, MORE, {}, RELEASE, [], shard.is_prepared)
                messages.append(Message(PINNED, shard.node, shard.slot, argv))
        return messages

    # Messages.

    def _make_message(
        self, shard: _Shard, ending: bytes, slots: list[int], first_mode: bytes = TRY
    ) -> Message:
        if CHECKS_INVARIANTS:
            self._assert_may_send(shard, ending, slots)
        mode = MORE if shard.is_open else first_mode
        is_logged = ending in (PREPARE, COMMIT) or any(step.kind == STAGE for step in shard.steps)
        argv = make_request(self.txid, mode, shard.missing, ending, slots, is_logged)
        if self._is_time_fixed and self._time:
            add_step(argv, TIME, [b"%d" % self._time])
        if WHOLE_SHARD in shard.missing:
            add_step(argv, SLOT_COUNT, [b"%d" % self._driver.count_slots(shard.node)])
        steps = shard.steps
        if self._is_time_fixed or not _needs_time(steps):
            shard.steps = []
        else:
            assert ending == KEEP
            steps = []
        context: list[bytes] = []
        shard.sent = []
        for step in steps:
            words = step.context.words if step.is_checked else step.context.unchecked_words
            if words is not context:
                context = words
                add_step(argv, OOM_CONTEXT if step.context.allows_oom else CONTEXT, words)
            if step.may_offload:
                add_step(argv, QUICK if self.is_shared else OFFLOAD, [step.kind, *step.argv])
            else:
                add_step(argv, step.kind, step.argv)
            if step.kind == DEFER:
                shard.deferred.append(step)
            elif step.kind not in (GIVE, USE):
                shard.sent.append(step)
        if ending == COMMIT:
            shard.sent += shard.deferred
        shard.missing = {}
        shard.is_open = True
        return Message(COMMITTING if ending == COMMIT else PINNED, shard.node, shard.slot, argv)

    def _exchange(self, shards: list[_Shard], messages: Round) -> Rounds:
        if messages:
            yield messages
        failure: Exception | None = None
        for shard, message in zip(shards, messages, strict=True):
            try:
                self._check(shard, message)
            except (StepRefused, AttemptFailed) as error:
                # A script may continue after a node has refused one of its operations (steps), so
                # other failures take priority.
                if failure is None or (
                    isinstance(failure, StepRefused) and not isinstance(error, StepRefused)
                ):
                    failure = error
        if self.may_offload:
            # Fetch the replies of slow reads even after a failure. Otherwise the child processes
            # that hold those replies would keep running.
            yield from self._claim(shards)
        if failure is not None:
            raise failure

    def _claim(self, shards: list[_Shard]) -> Rounds:
        """Fetch the replies of slow reads that child processes have computed.

        The node answered each such step with a ticket, with which its reply can be claimed.
        """
        steps: list[Step] = []
        messages: Round = []
        is_crowded = False
        for shard in shards:
            for step in shard.sent:
                is_crowded |= step.may_offload and step.reply.startswith(STEP_CROWDED)
                if step.may_offload and step.reply.startswith(STEP_TICKET):
                    ticket = step.reply[len(STEP_TICKET) : -2]
                    steps.append(step)
                    messages.append(Message(CLAIM, shard.node, shard.slot, [ticket]))
        if messages:
            yield messages
        for step, message in zip(steps, messages, strict=True):
            step.reply = message.reply
            if step.reply.startswith(CLAIM_LOST):
                raise AttemptFailed(False)
            if step.reply[0] == ERROR:
                raise StepRefused(step.reply)
        if is_crowded:
            raise AttemptFailed(False)

    def _check(self, shard: _Shard, message: Message) -> None:
        """Give the sent operations their replies, or raise the exception for a failed request."""
        wire = message.reply
        if wire[0] == ERROR:
            if wire.startswith(retries.DENIALS):
                raise StepRefused(encode_error(refusals.ROUTER_LACKS_RIGHTS % wire[1:-2]))
            if wire.startswith(WRITES_REFUSED) and message.argv[ENDING_INDEX] == PREPARE:
                # The abort of a prepared part is a write too, and would leave the slots locked.
                shard.is_prepared = False
            if wire.startswith((*REFUSALS, b"-ERR ")):
                raise StepRefused(wire)
            raise AttemptFailed(False)
        items = split_response(wire)
        status = items[0]
        self._tokens[shard.node] = items[1]
        if status in (DONE, REFUSED):
            shard.is_started = True
            if not self._is_time_fixed or not self._time:
                self._time = max(self._time, int(items[2][1:-2]))
        if status == REFUSED:
            # Do not count the writes that did not run. A script may continue after the refusal. If
            # the shard still counted as changed, it would need a commit, which its node might
            # refuse too.
            for step in shard.sent[len(items) - FIRST_REPLY - 1 :]:
                shard.writes -= step.is_write
            raise StepRefused(items[-1])
        if status == UNAVAILABLE:
            raise AttemptFailed(False, b"".join(items[FIRST_REPLY:]))
        if status != DONE:
            raise AttemptFailed(status == LOCKED)
        at = FIRST_REPLY
        for step in shard.sent:
            step.reply = items[at]
            step.origin = message.origin
            at += 1
        ending = message.argv[ENDING_INDEX]
        if ending in (PREPARE, COMMIT):
            shard.lsn = items[LSN_INDEX][1:-2]
        if ending in (RELEASE, COMMIT):
            shard.is_open = False

    # Invariants. Names in capitals refer to bugs that `tests/models/commit.pml` can inject.

    def _assert_may_send(self, shard: _Shard, ending: bytes, slots: list[int]) -> None:
        """Raise AssertionError if a request could make one shard commit and another abort."""
        others = [each for each in self.shards.values() if each is not shard]
        if ending == PREPARE:
            decider = self._by_slot[slots[0]]
            assert decider is not shard, "a part is prepared to ask itself"
            assert decider.is_changed, "the decider will log no decision"
            assert not decider.is_prepared, "the decider waits for another's decision"
            assert slots[0] in decider.locks, "the decider's slot may move"
        elif ending == RELEASE:
            assert not shard.is_changed, "one shard's changes are discarded"
        if ending != COMMIT:
            assert not self._may_be_committed, "a part changes after the commit point"
        elif shard.is_prepared:
            assert self._may_be_committed, "a prepared part commits before the decision"
            for each in others:
                assert each.is_prepared or not each.is_open, "the decider has not confirmed"
        else:
            for each in others:
                assert not each.steps, "a step is left out of the commit"
                assert not each.missing, "a lock is missing at the commit point"
                # Catches the EARLY_FORGET bug of `tests/models/commit.pml`. If the coordinator is
                # lost, the decider checks only the shards named in its decision before it discards
                # that decision.
                assert each.is_prepared == (each.slot in slots), "the decision omits a shard"

    def _assert_all_ended(self) -> None:
        """Raise AssertionError if a shard may still ask whether the transaction has committed.

        This catches the EARLY_FORGET bug of `tests/models/commit.pml`.
        """
        for shard in self.shards.values():
            assert not shard.is_open, "the decider forgets while a shard is prepared"


def _needs_time(steps: list[Step]) -> bool:
    """Return whether any operation reads data before the commit, and so needs a timestamp."""
    return any(step.kind not in (DEFER, CHECK, ADMIT, PERMIT) for step in steps)


def _want(shard: _Shard, slot: int, is_exclusive: bool) -> None:
    if _merge(shard.locks, slot, is_exclusive):
        shard.missing[slot] = is_exclusive


def _merge(locks: Locks, slot: int, is_exclusive: bool) -> bool:
    """Add a lock to ``locks``, or upgrade it to exclusive. Return whether ``locks`` changed."""
    had = locks.get(slot)
    if had is not None and (had or not is_exclusive):
        return False
    locks[slot] = is_exclusive
    return True
