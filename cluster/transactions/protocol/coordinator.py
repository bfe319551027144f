"""A router's side of a transaction over several slots. It keeps no state that must outlive it.

**Locks** are first tried at all shards at once. If a lock is not free, the attempt is aborted, and
the next attempt first waits for its turn in the queues of all its shards, holding nothing. A lock
that turns out to be needed later is only tried, and the next attempt queues for it too. The queues
only make an attempt likely to succeed, so no guarantee depends on them.

**The commit** sends each shard one request, with its remaining locks and steps, that prepares it.
Once all shards are prepared, the transaction is committed, and its clients can be answered while
the COMMITs are on their way. The coordinator may therefore abort only if it knows that some shard
is not prepared. These are Sinfonia's minitransactions, or CockroachDB's parallel commits.

A transaction that changes nothing logs nothing. Instead, the replies to its RELEASEs prove that all
shards held their locks together. So MULTI over several shards takes one round trip, and a read two,
unless it does without locks (:mod:`.optimistic`).

**The time** of a transaction is the coordinator's. A shard whose clock is further from it than
MAX_CLOCK_SKEW_MS refuses the first request, and uses its own time from then on. A shard cannot
tell a late request from a wrong clock, so an attempt that may be slow first takes its locks without
a time. The replies show the shards' clocks, and no later request is refused for being late.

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
from sentrio.cluster.transactions.protocol.locks import (
    SLOT_MASK,
    WHOLE_SHARD,
    Locks,
    add_lock,
    intention_lock,
    share_a_lock,
)
from sentrio.cluster.transactions.protocol.messages import (
    COMMIT,
    CONTEXT,
    COUNTED,
    DEFER,
    DONE,
    DURABLE,
    ENDING_INDEX,
    EXPORT,
    FIRST_REPLY,
    GIVE,
    GRACE,
    KEEP,
    LOCKED,
    LOGGED_ENDINGS,
    LOST,
    MAX_CLOCK_SKEW_MS,
    MORE,
    NEEDS_COMMIT,
    NEEDS_LINKS,
    NEEDS_ROUTER,
    OFFLOAD,
    OOM_CONTEXT,
    PREPARE,
    PREPARE_IF_CHANGED,
    QUEUED,
    QUICK,
    RANKS,
    READY,
    REFUSED,
    RELEASE,
    ROOM,
    SCRIPT,
    SLOT_COUNT,
    STAGE,
    STALE,
    STEP_CROWDED,
    STEP_TICKET,
    TICKET,
    TIME,
    TOKEN,
    TRY,
    UNAVAILABLE,
    UNCHANGED,
    USE,
    WAIT,
    WRITE,
    StepRefused,
    add_step,
    format_numbers,
    make_request,
    split_response,
)
from sentrio.cluster.transactions.protocol.shortcuts import (
    DELEGATION,
    IGNORING_LINKS,
    ShortcutFailed,
)
from sentrio.cluster.transactions.protocol.steps import (
    CLAIM,
    COMMITTING,
    PINNED,
    PREPARING,
    Execution,
    Message,
    Round,
    Rounds,
    ScriptState,
    Step,
    StepContext,
)
from sentrio.node.protocol import refusals, retries, traits
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import encode_error
from sentrio.node.system.assertions import fatal

# Errors with which a node refuses every write before executing it.
WRITES_REFUSED: Final = (b"-NOSYNCREPLICAS ", b"-NOREPLICAS ", b"-MISCONF ", retries.WRITES_PAUSED)
# Errors with which a node refuses a whole request, and that a retry would not avoid.
REFUSALS: Final = (*WRITES_REFUSED, retries.BUSY, b"-" + refusals.REFUSED)
FINAL_ERRORS: Final = (*REFUSALS, b"-ERR ", b"-" + refusals.NOREPLY)
# Errors that prove that a request was not executed.
NOT_EXECUTED: Final = (*retries.NOT_EXECUTED, *retries.DENIALS, *REFUSALS)
REFUSED_SHORTCUTS: Final = {NEEDS_LINKS: IGNORING_LINKS, NEEDS_ROUTER: DELEGATION}
CLAIM_LOST: Final = (retries.UNCONFIRMED, retries.CLUSTER_DOWN)
UNDECIDED: Final = encode_error(refusals.DECISION_LOST)
INCOMPLETE: Final = encode_error(refusals.COMMIT_INCOMPLETE)


class AttemptFailed(Exception):
    """An attempt has failed without changing anything, and a retry may succeed.

    ``is_conflict`` is True if a lock was not free or the attempt was too slow, and False if a shard
    was unavailable. ``wire`` is the error for the client if this is the last attempt, or b"" if the
    shard has given no reason.
    """

    def __init__(self, is_conflict: bool, wire: bytes = b"") -> None:
        super().__init__(is_conflict)
        self.wire = wire
        self.is_conflict = is_conflict


class ShardDown(AttemptFailed):
    """An attempt needs a shard that has been without a master for too long to wait for it."""

    def __init__(self) -> None:
        super().__init__(False)


class WritesPaused(AttemptFailed):
    """An attempt has failed, because CLIENT PAUSE has stopped the writes of ``node``."""

    def __init__(self, node: object) -> None:
        super().__init__(False)
        self.node = node


class OutcomeUnknown(Exception):
    """The transaction may have been committed. ``wire`` is the error for the client."""

    def __init__(self, wire: bytes) -> None:
        super().__init__(wire)
        self.wire = wire


@mypyc_attr(allow_interpreted_subclasses=True)
class CoordinatorDriver:
    """The coordinator's interface to its router. Nodes are opaque, hashable objects.

    ``tokens`` has each node's last fencing token, and ``skewed`` the nodes whose clocks disagree.
    """

    def __init__(self) -> None:
        self.tokens: dict[object, bytes] = {}
        self.skewed: set[object] = set()

    def draw_ticket(self) -> int:
        """Return a positive number that puts a transaction behind those that are waiting."""
        raise NotImplementedError

    def read_clock(self) -> int:
        """Return the time in Unix milliseconds."""
        raise NotImplementedError

    def is_responsive(self, node: object) -> bool:
        """Return whether a node is likely to answer the next request."""
        raise NotImplementedError

    def find_master(self, slot: int) -> object:
        """Return the node that serves a slot. Raises AttemptFailed."""
        raise NotImplementedError

    def count_slots(self, node: object) -> int:
        """Return how many slots a node owns."""
        raise NotImplementedError

    def complete(self, txid: bytes, commits: Round) -> None:
        """Send the COMMITs that have no reply, and have the shards forget the outcome afterwards.

        They may forget it only when all have answered TRANSACTION_STATUS with "committed".
        """
        raise NotImplementedError


class KnownLocks:
    """The locks that a request's failed attempts have asked for.

    ``shards`` has the locks on whole shards. Each shard is identified by any one of its slots.
    ``has_read_only_shard`` is set if a shard that is only read has refused to log its locks.
    All attempts queue with the same ``ticket``, so that none starves. It is 0 until one has queued.
    ``counted`` has the nodes at which a failed optimistic read has already run the steps.
    """

    __slots__ = ("slots", "shards", "has_read_only_shard", "ticket", "counted")

    def __init__(self) -> None:
        self.slots: Locks = {}
        self.shards: Locks = {}
        self.has_read_only_shard = False
        self.ticket = 0
        self.counted: list[object] = []


class _Shard:
    """The state of an attempt at one participant."""

    __slots__ = (
        "node",
        "slot",
        "whole",
        "missing",
        "steps",
        "sent",
        "deferred",
        "writes",
        "is_skewed",
        "is_queued",
        "is_open",
        "is_started",
        "is_prepared",
    )

    def __init__(self, node: object, slot: int) -> None:
        self.node = node
        self.slot = slot  # a locked slot, by which other participants find this shard
        self.whole: Locks = {}  # the lock on the whole shard, if it is wanted
        self.missing: Locks = {}  # the locks that have not been requested yet
        self.steps: list[Step] = []  # the steps to send in the next request
        self.sent: list[Step] = []  # the steps whose replies the last request returns
        self.deferred: list[Step] = []  # the steps whose replies come with the commit
        self.writes = 0  # how many steps may change the shard, not counting refused steps
        self.is_skewed = False  # the shard uses its own time
        self.is_queued = False  # WAIT is the only request so far
        self.is_open = False  # the shard may hold state for the transaction
        self.is_started = False  # the shard has granted the transaction's first locks
        self.is_prepared = False  # PREPARE has been sent, and is not known to have failed

    @property
    def is_changed(self) -> bool:
        return self.writes > 0


class Coordinator(Execution):
    """The coordinator of one attempt to run a transaction across shards.

    ``txid`` must be unique to the attempt.
    After any exception, the caller must send the messages of :meth:`abort`. The listeners in
    ``on_first_round`` may ask for further locks. They run only if a plan needs a reply before the
    commit.

    With ``collects_steps``, a plan that needs a reply yields an empty list instead of messages.
    The caller may run other plans, and must then call :meth:`send_collected` before it resumes any
    of the plans.

    ``was_late`` is set if a shard has refused the attempt's time or token, or has timed it out. The
    next attempt should then have ``locks_first`` set, and a longer ``grace_ms``.
    """

    def __init__(
        self,
        context: StepContext,
        driver: CoordinatorDriver,
        txid: bytes,
        known: KnownLocks,
    ) -> None:
        super().__init__(context)
        self.txid = txid
        self.shards: dict[object, _Shard] = {}  # by node
        self.on_first_round: list[Callable[[], None]] = []
        self.collects_steps = self.locks_first = self.was_late = False
        self.room = 0  # the client's output limit in bytes, or 0
        self._time = 0  # the transaction's time in Unix ms, once a request has needed it
        self._sent_at = 0  # the clock when the current round began; 0 between rounds
        self._driver = driver
        self._known = known
        self._locks: Locks = {}  # the keys and slots that this attempt wants
        # Each slot's shard is cached, so that a change of the slot map does not affect this attempt
        # at the transaction.
        self._by_slot: dict[int, _Shard] = {}
        self._written: dict[ScriptState, _Shard] = {}  # the first shard that each request writes on
        # The request that has first written each key, by its hash, until `_is_durable` is set.
        self._writers: dict[int, ScriptState] = {}
        self._participants: list[_Shard] = []  # the shards that have been asked to prepare
        self._is_durable = False  # a request writes on several shards, or reads another's write
        self._has_effect = False  # some step is certain to change its shard
        self._awaits_commit = False  # the clients are answered only after the COMMITs

    # Locks.

    def _enlist_shard(self, slot: int) -> _Shard:
        """Return the shard of a slot, and make it a participant unless it is one."""
        shard = self._by_slot.get(slot)
        if shard is None:
            node = self._driver.find_master(slot)
            shard = self.shards.get(node)
            if shard is None:
                shard = self.shards[node] = _Shard(node, slot)
                shard.is_skewed = node in self._driver.skewed
                shard.missing[intention_lock(slot)] = False
            self._by_slot[slot] = shard
        return shard

    def group(self, slot: int) -> object:
        return self._enlist_shard(slot)

    def find_any_slot(self) -> int:
        for shard in self.shards.values():
            return shard.slot
        return self.home_slot

    def is_skewed(self, slot: int) -> bool:
        return self._enlist_shard(slot).is_skewed

    def list_shards(self) -> list[int]:
        return [shard.slot for shard in self.shards.values()]

    def list_open_nodes(self) -> list[object]:
        """Return the nodes that may hold state for the transaction."""
        return [shard.node for shard in self.shards.values() if shard.is_open]

    def keep_alive(self) -> Round:
        """Return messages that keep the shards from timing out the undecided transaction.

        The messages need no reply. They also tell prepared shards that no client has been answered,
        so that one shard's outage does not hold up SCAN or DBSIZE on the others.
        """
        self._awaits_commit = True
        messages: Round = []
        for shard in self.shards.values():
            if shard.is_open and (shard.is_started or shard.is_prepared):
                argv = make_request(self.txid, MORE, {}, KEEP, [], False)
                messages.append(Message(PINNED, shard.node, shard.slot, argv))
        return messages

    def lock(self, lock: int, is_exclusive: bool) -> None:
        if add_lock(self._locks, lock, is_exclusive):
            self._enlist_shard(lock & SLOT_MASK).missing[lock] = is_exclusive

    def lock_shard(self, slot: int, is_exclusive: bool) -> None:
        add_lock(self._known.shards, slot, is_exclusive)
        shard = self._enlist_shard(slot)
        if add_lock(shard.whole, WHOLE_SHARD, is_exclusive):
            shard.missing[WHOLE_SHARD] = is_exclusive

    def conflicts_with(self, locks: Locks) -> bool:
        """Return whether any of ``locks`` has been requested so far in a conflicting mode."""
        return share_a_lock(self._locks, locks)

    def wait_for_locks(self) -> Rounds:
        """Queue for the locks of this and the earlier attempts, until it is this one's turn.

        The caller holds back a reply with the status QUEUED until the shard has pushed GRANTED.
        """
        for lock, is_exclusive in self._known.slots.items():
            self.lock(lock, is_exclusive)
        for slot, is_exclusive in list(self._known.shards.items()):
            self.lock_shard(slot, is_exclusive)
        driver, known = self._driver, self._known
        known.ticket = known.ticket or driver.draw_ticket()
        self._sent_at = driver.read_clock()
        shards = list(self.shards.values())
        messages: Round = []
        for shard in shards:
            shard.is_open = shard.is_queued = True
            argv = make_request(self.txid, WAIT, shard.missing, KEEP, [], False)
            add_step(argv, TICKET, [b"%d" % known.ticket])
            self._add_grace(argv)
            messages.append(Message(PINNED, shard.node, shard.slot, argv))
        return self._exchange(shards, messages)

    def _lock_and_choose_time(self) -> Rounds:
        """Take the locks so far without a time, which a delay or an expiry could make stale."""
        shards = list(self.shards.values())
        messages = [self._make_lock_message(shard) for shard in shards]
        self.locks_first = False
        yield from self._exchange(shards, messages)
        latest = 0
        for shard, message in zip(shards, messages, strict=True):
            shard.is_skewed = shard.node in self._driver.skewed
            if not shard.is_skewed:
                latest = max(latest, int(split_response(message.reply)[2][1:-2]))
        # No locked key has been deleted by expiry after this time.
        self._time = max(latest, self._driver.read_clock())

    # Steps.

    def note_step(self, step: Step) -> None:
        super().note_step(step)
        if step.is_write:
            self._has_effect = self._has_effect or _is_unconditional(step)
            if not (self._is_durable or step.is_request) and (step.has_keys or step.kind != WRITE):
                shard = self._enlist_shard(step.slots[0])
                self._is_durable = self._written.setdefault(self.script_state, shard) is not shard
        if not self._is_durable and (step.is_write or self._writers):
            self._note_dependencies(step)

    def _note_dependencies(self, step: Step) -> None:
        """Make the batch durable if one of its requests reads what another has written.

        Otherwise, a shard that loses its PREPARE in a power cut could make a healthy shard abort a
        write that a client has read. Any word may be a key, and a false match only costs an fsync.
        """
        self._is_durable = step.is_global and not step.is_write
        for word in step.argv[1:2] if step.is_request else step.argv:
            name = hash(word)
            if step.is_write and not step.only_expires:
                self._writers.setdefault(name, self.script_state)
            elif (writer := self._writers.get(name)) is not None:
                self._is_durable |= step.is_request or writer is not self.script_state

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
        """Send the queued steps to their shards, and take the missing locks."""
        while self.on_first_round:
            self.on_first_round.pop()()
        while True:
            shards = [shard for shard in self.shards.values() if shard.steps or shard.missing]
            if not shards:
                return
            if self.locks_first:
                yield from self._lock_and_choose_time()
                continue
            messages = [self._make_message(each, KEEP, []) for each in shards]
            yield from self._exchange(shards, messages)

    def _advance_deferred(self, steps: list[Step]) -> None:
        """Queue the deferred steps that must run before ``steps``, to be sent next."""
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
        shard = self._enlist_shard(step.slots[0])
        shard.steps.append(step)
        shard.writes += step.is_write

    # The commit.

    def commit(self) -> Rounds:
        for step in self.deferred:
            self._assign(step)
        self.deferred = []
        if self.locks_first:
            yield from self._lock_and_choose_time()
        shards = list(self.shards.values())
        changed = [shard for shard in shards if shard.is_changed]
        for shard in changed:
            for step in shard.steps:
                if step.reads_committed:
                    step.kind = DEFER
        if len(shards) > 1 and (not changed or self._known.has_read_only_shard):
            yield from self._lock_rest(shards)
            yield from self._release([shard for shard in shards if not shard.is_changed])
            shards = changed
        if not changed:
            yield from self._release(shards)
        elif len(shards) == 1:
            yield from self._commit_alone(shards[0])
        else:
            yield from self._commit_together(shards)

    def _lock_rest(self, shards: list[_Shard]) -> Rounds:
        """Acquire the missing locks, without executing steps."""
        asked = [shard for shard in shards if shard.missing]
        return self._exchange(asked, [self._make_lock_message(shard) for shard in asked])

    def _release(self, shards: list[_Shard]) -> Rounds:
        return self._exchange(shards, [self._make_message(each, RELEASE, []) for each in shards])

    def _commit_alone(self, shard: _Shard) -> Rounds:
        message = self._make_message(shard, COMMIT, [])
        yield [message]
        if _is_uncertain(message.reply):
            raise OutcomeUnknown(UNDECIDED)
        self._check(shard, message)

    def _commit_together(self, shards: list[_Shard]) -> Rounds:
        driver = self._driver
        # If a shard never answers its PREPARE, the others keep their locks until it has failed
        # over. So a silent shard must first answer a request that can be aborted.
        if not all(
            each.node in driver.tokens and driver.is_responsive(each.node) for each in shards
        ):
            yield from self._lock_rest(shards)
        yield from self._prepare(shards, PREPARE if self._has_effect else PREPARE_IF_CHANGED)
        if not any(shard.is_prepared for shard in shards):
            self._is_durable = False
            yield from self._release(shards)
            return
        if not all(shard.is_prepared for shard in shards):
            yield from self._prepare(shards, PREPARE)
        commits = [self._make_message(shard, COMMIT, [shard.slot]) for shard in shards]
        if self._awaits_commit:
            yield commits
        driver.complete(self.txid, commits)
        if self._awaits_commit:
            for shard, message in zip(shards, commits, strict=True):
                _take_deferred(shard, message)

    def _prepare(self, shards: list[_Shard], ending: bytes) -> Rounds:
        """Ask those of the participants to prepare that have not done so."""
        asked = [shard for shard in shards if not shard.is_prepared]
        messages: Round = []
        for shard in asked:
            others = [each.slot for each in shards if each is not shard]
            messages.append(self._make_message(shard, ending, [shard.slot, *others]))
            shard.is_prepared = True
        self._participants = shards
        try:
            yield from self._exchange(asked, messages)
        except StepRefused, AttemptFailed, ShortcutFailed:
            if self._may_be_committed():
                raise OutcomeUnknown(UNDECIDED) from None
            raise

    def _may_be_committed(self) -> bool:
        return len(self._participants) > 0 and all(each.is_prepared for each in self._participants)

    def abort(self) -> Round:
        for lock, is_exclusive in self._locks.items():
            add_lock(self._known.slots, lock, is_exclusive)
        messages: Round = []
        # If all shards may be prepared, they find the outcome by asking each other.
        if not self._may_be_committed():
            for shard in self.shards.values():
                if shard.is_open:
                    argv = make_request(self.txid, MORE, {}, RELEASE, [], shard.is_prepared)
                    messages.append(Message(PINNED, shard.node, shard.slot, argv))
        return messages

    # Messages.

    def _make_lock_message(self, shard: _Shard) -> Message:
        steps, shard.steps = shard.steps, []
        message = self._make_message(shard, KEEP, [])
        shard.steps = steps
        return message

    def _make_message(self, shard: _Shard, ending: bytes, slots: list[int]) -> Message:
        if ending == COMMIT and slots:
            assert shard.is_prepared, fatal("a transaction commits before all parts are prepared")
        else:
            assert not shard.is_prepared, fatal("a part changes after the commit point")
        if CHECKS_INVARIANTS:
            self._assert_may_send(shard, ending, slots)
        mode = MORE if shard.is_open and not shard.is_queued else TRY
        prepares = ending in (PREPARE, PREPARE_IF_CHANGED)
        is_logged = ending in LOGGED_ENDINGS or any(step.kind == STAGE for step in shard.steps)
        argv = make_request(self.txid, mode, shard.missing, ending, slots, is_logged)
        self._sent_at = self._sent_at or self._driver.read_clock()
        if not (self.locks_first or shard.is_skewed) and (shard.steps or shard.missing):
            self._time = self._time or self._sent_at
            add_step(argv, TIME, [b"%d" % self._time, b"%d" % self._sent_at])
        # While its writes are stopped, a node accepts a decided COMMIT only if that has no steps.
        if not shard.is_prepared:
            self._add_grace(argv)
        if prepares and mode == TRY:
            add_step(argv, TOKEN, [self._driver.tokens[shard.node]])
        if self._is_durable and (prepares or ending == RELEASE):
            add_step(argv, DURABLE, [])
        # The router cannot discard a reply that has a vote, so the shard must apply the limit.
        if self.room and shard.steps and ending in LOGGED_ENDINGS and not self.is_private:
            add_step(argv, ROOM, [b"%d" % self.room])
        if WHOLE_SHARD in shard.missing:
            add_step(argv, SLOT_COUNT, [b"%d" % self._driver.count_slots(shard.node)])
        is_writing_batch = self.is_shared and not self.may_offload
        is_only_request = ending == COMMIT and not shard.is_started
        if shard.steps and (is_writing_batch or (shard.is_changed and not is_only_request)):
            add_step(argv, RANKS, [format_numbers([step.rank for step in shard.steps])])
        if shard.steps and shard.node in self._known.counted:
            add_step(argv, COUNTED, [b""])
        self._add_steps(argv, shard)
        shard.missing = {}
        shard.is_open, shard.is_queued = True, False
        delivery = COMMITTING if ending == COMMIT else PREPARING if prepares else PINNED
        return Message(delivery, shard.node, shard.slot, argv)

    def _add_grace(self, argv: list[bytes]) -> None:
        if self.grace_ms:
            add_step(argv, GRACE, [b"%d" % self.grace_ms])

    def _add_steps(self, argv: list[bytes], shard: _Shard) -> None:
        steps, shard.steps = shard.steps, []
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

    def _exchange(self, shards: list[_Shard], messages: Round) -> Rounds:
        if messages:
            yield messages
        failure: Exception | None = None
        for shard, message in zip(shards, messages, strict=True):
            try:
                self._check(shard, message)
            except (StepRefused, AttemptFailed, ShortcutFailed) as error:
                # A script may continue after a node has refused one of its steps, so other failures
                # take priority.
                if failure is None or (
                    isinstance(failure, StepRefused) and not isinstance(error, StepRefused)
                ):
                    failure = error
        self._sent_at = 0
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
        """Give the sent steps their replies, or raise the exception for a failed request."""
        wire = message.reply
        if wire[0] == ERROR:
            shard.is_prepared = shard.is_prepared and _is_uncertain(wire)
            if wire.startswith(retries.DENIALS):
                raise StepRefused(encode_error(refusals.ROUTER_LACKS_RIGHTS % wire[1:-2]))
            if not wire.startswith(FINAL_ERRORS):
                raise AttemptFailed(False)
            if wire.startswith(WRITES_REFUSED) and not shard.is_changed:
                if not self._known.has_read_only_shard:
                    self._known.has_read_only_shard = True
                    raise AttemptFailed(True)
            if wire == retries.WRITES_PAUSED:
                raise WritesPaused(shard.node)
            raise StepRefused(wire)
        items = split_response(wire)
        status = items[0]
        self._note_node(shard.node, items[1][1:-2], int(items[2][1:-2]))
        shard.is_prepared = shard.is_prepared and status in (DONE, NEEDS_COMMIT)
        if status == UNAVAILABLE:
            raise AttemptFailed(False, b"".join(items[FIRST_REPLY:]))
        if status in (READY, QUEUED, UNCHANGED) and message.argv[ENDING_INDEX] == PREPARE:
            raise AttemptFailed(False)  # only a faulty node answers a PREPARE like this
        if status in (READY, QUEUED):
            return
        if status not in (DONE, NEEDS_COMMIT, UNCHANGED, REFUSED):
            self.was_late |= status in (STALE, LOST)
            raise AttemptFailed(status in (LOCKED, STALE, LOST))
        shard.is_started = True
        self._awaits_commit = self._awaits_commit or status == NEEDS_COMMIT
        if status == REFUSED:
            # Do not count the writes that did not run. A script may continue after the refusal, and
            # a changed shard would need a commit, which its node might refuse too.
            for step in shard.sent[len(items) - FIRST_REPLY - 1 :]:
                shard.writes -= step.is_write
            shortcut = REFUSED_SHORTCUTS.get(items[-1], 0)
            raise ShortcutFailed(shortcut) if shortcut else StepRefused(items[-1])
        at = FIRST_REPLY
        for step in shard.sent:
            step.reply = items[at]
            at += 1
        if message.delivery == COMMITTING:
            _take_deferred(shard, message)
        if message.argv[ENDING_INDEX] in (RELEASE, COMMIT):
            shard.is_open = False

    def _note_node(self, node: object, token: bytes, clock: int) -> None:
        driver = self._driver
        if clock:  # a timeout has none
            driver.tokens[node] = token
            # The node has read its clock at some point between the request and the reply, so a
            # slow reply may prove neither that the clocks disagree nor that they agree.
            now = driver.read_clock()
            if max(self._sent_at - clock, clock - now) > MAX_CLOCK_SKEW_MS:
                driver.skewed.add(node)
            elif max(now - clock, clock - self._sent_at) <= MAX_CLOCK_SKEW_MS:
                driver.skewed.discard(node)

    def _assert_may_send(self, shard: _Shard, ending: bytes, slots: list[int]) -> None:
        """Raise AssertionError if a request could make one shard commit and another abort."""
        assert shard.is_prepared == self._may_be_committed(), "a part ends before all have prepared"
        for each in self.shards.values():
            if each is shard:
                continue
            if ending in (PREPARE, PREPARE_IF_CHANGED):
                assert each.slot in slots or not each.is_changed, "a participant is omitted"
            elif ending != KEEP:
                assert not each.missing, "a lock is released before all have been taken"


def _is_uncertain(wire: bytes) -> bool:
    """Return whether a reply is an error that leaves open whether its request was executed."""
    return wire[0] == ERROR and not wire.startswith(NOT_EXECUTED)


def _is_unconditional(step: Step) -> bool:
    """Return whether a write is expected to change its shard, whatever the data are.

    A transaction with such a write prepares all its shards at once. Any other spends a second round
    trip on the shards that turn out to be unchanged.
    """
    if step.kind != WRITE or not step.is_checked:
        return step.kind not in (EXPORT, SCRIPT)  # plans derive the others from what they have read
    if step.traits & traits.SETS_STRING:
        return len(step.argv) == 3 or (len(step.argv) == 5 and step.argv[4].isdigit())
    return step.traits & traits.ALWAYS_WRITES != 0


def _take_deferred(shard: _Shard, commit: Message) -> None:
    """Give a shard's deferred steps their replies. Raises OutcomeUnknown."""
    items = [UNAVAILABLE] if commit.reply[0] == ERROR else split_response(commit.reply)
    first = len(items) - len(shard.deferred)
    # With the status LOST, the shard has learned of the commit from the others, and forgotten it.
    if items[0] == UNAVAILABLE or first < FIRST_REPLY:
        raise OutcomeUnknown(INCOMPLETE)
    for step, reply in zip(shard.deferred, items[first:], strict=True):
        step.reply = reply
