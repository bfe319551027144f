"""Runs the plans of a batch, so that plans with several rounds share their round trips.

A plan starts while earlier plans still wait for replies, unless their declared keys conflict.
Scripts start even if their keys conflict: sixteen scripts that each pop from one list and then add
to another take two round trips together. :class:`Turns` checks that the result is the same as if
the plans had run one after the other. If a script has broken this serial order, its next runs wait
for conflicting plans, as other jobs do. No plan waits for a script that only has its
predictions left to verify.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.cluster.router.execution.job import Job
from sentrio.cluster.router.planning.scripts import identify_script
from sentrio.cluster.transactions.protocol.coordinator import Coordinator
from sentrio.cluster.transactions.protocol.locks import Locks, share_a_lock
from sentrio.cluster.transactions.protocol.messages import RANKS_PER_REQUEST
from sentrio.cluster.transactions.protocol.steps import Finish, Plan, Rounds
from sentrio.cluster.transactions.protocol.turns import Turns

# The limit for the plans that wait for replies at the same time. Each waiting script occupies an
# interpreter.
MAX_WAITING: Final = 16
# A script that breaks the serial order twice within this many runs is not interleaved with
# conflicting requests for about as many further runs. A single violation may be chance: two of its
# keys may have hashed to the same slot.
CAUTIOUS_RUNS: Final = 2_000
MAX_CAUTIOUS_SCRIPTS: Final = 10_000


class CautiousScripts:
    """Remembers the scripts whose interleaved runs have broken the serial order."""

    def __init__(self) -> None:
        # By `identify_script`. Each violation raises a script's counter, and each run lowers it.
        self._counters: dict[int, int] = {}

    def note_out_of_turn(self, jobs: list[Job]) -> None:
        """Count a violation for each script that was interleaved in these jobs."""
        counters = self._counters
        if len(counters) >= MAX_CAUTIOUS_SCRIPTS:
            counters.clear()
        for script in {identify_script(job.request.argv) for job in jobs if job.is_optimistic}:
            counters[script] = min(counters.get(script, 0), CAUTIOUS_RUNS) + CAUTIOUS_RUNS

    def admit(self, argv: list[bytes]) -> bool:
        """Count a script's run, and return whether to interleave it with conflicting scripts."""
        if not self._counters:
            return True
        script = identify_script(argv)
        runs = self._counters.pop(script, 0)
        if runs > 1:
            self._counters[script] = runs - 1
        return runs <= CAUTIOUS_RUNS


class RunningPlan:
    """A job's plan in one attempt, with the state that the attempt needs while running it."""

    __slots__ = ("job", "turn", "plan", "context", "home_slot", "is_ending", "keys", "finish")

    def __init__(self, job: Job, turn: int, home_slot: int, is_sampled: bool) -> None:
        self.job = job
        self.turn = turn  # the number of earlier requests in the batch
        self.plan: Plan | None = None
        self.context = job.context
        self.home_slot = home_slot
        self.is_ending = False
        # The keys that the plan has used, or None if the plan is not sampled.
        self.keys: list[bytes] | None = [] if is_sampled else None
        self.finish: Finish | None = None  # the result of the plan, once it has returned

    def enter(self, attempt: Coordinator) -> Plan:
        """Load this job's state into the coordinator ``attempt``, and return its plan."""
        job = self.job
        attempt.context = self.context
        attempt.home_slot = self.home_slot
        attempt.rank = self.turn * RANKS_PER_REQUEST + attempt.rank % RANKS_PER_REQUEST
        attempt.is_ending = False
        attempt.requester = job
        state = job.script_state
        attempt.script_state = state
        attempt.used_keys = self.keys
        if attempt.turns is not None:
            attempt.turns.current = self.turn
        if self.plan is None:
            state.begun = 0
            state.is_local = not job.request.is_distributed
            self.plan = job.plan(attempt)
        return self.plan

    def end(self, finish: Finish) -> None:
        """Keep the result that the plan has returned."""
        self.finish = finish

    def make_reply(self) -> bytes:
        """Return the encoded reply. The plan must have ended, and its attempt have finished."""
        assert self.finish is not None
        return self.finish()


class Interleaving:
    """Interleaves the plans of one attempt. ``waiting`` lists the plans that await replies."""

    def __init__(self, attempt: Coordinator) -> None:
        self.waiting: list[RunningPlan] = []
        self._attempt = attempt
        attempt.collects_steps = True

    def must_wait(self, job: Job) -> bool:
        """Return whether ``job`` must wait until the jobs that await replies have advanced."""
        if len(self.waiting) >= MAX_WAITING:
            return True
        for running in self.waiting:
            earlier = running.job
            if not running.is_ending and not (earlier.is_optimistic and job.is_optimistic):
                if _conflict(earlier.find_locks(), job.find_locks()):
                    return True
        return False

    def start(self, running: RunningPlan) -> Rounds:
        """Run a plan until it needs a reply.

        Raises ShortcutFailed if the result could differ from running the plans one after the other.
        """
        attempt = self._attempt
        if not self.waiting:
            attempt.turns = None  # without earlier jobs, the order needs no checking
        elif attempt.turns is None:
            attempt.turns = Turns()
        self.waiting.append(running)
        yield from self._resume([running])

    def advance(self) -> Rounds:
        """Send the waiting plans' steps, and resume the plans with the replies.

        Exceptions from the plans and from the attempt propagate.
        """
        yield from self._attempt.send_collected()
        yield from self._resume(self.waiting)

    def drain(self) -> Rounds:
        """Run the waiting plans to completion. Raises the same exceptions as :meth:`advance`."""
        while self.waiting:
            yield from self.advance()

    def close(self) -> None:
        """Close the waiting jobs' plans, because the transaction's attempt has failed."""
        for running in self.waiting:
            assert running.plan is not None
            running.plan.close()
        self.waiting = []

    def _resume(self, plans: list[RunningPlan]) -> Rounds:
        """Resume the plans in order, each until it has ended or needs a reply.

        While a script pauses to let other work run, the later plans wait, so that they do not
        overtake it.
        """
        attempt = self._attempt
        for running in plans:
            while True:
                try:
                    messages = next(running.enter(attempt))
                except StopIteration as end:
                    running.end(end.value)
                    break
                running.context = attempt.context
                running.is_ending = attempt.is_ending
                if not messages:
                    break
                yield messages
        self.waiting = [running for running in self.waiting if running.finish is None]


def _conflict(one: Locks, other: Locks) -> bool:
    """Return whether two sets of locks conflict.

    An empty set conflicts with everything, since a job that declares no keys may use any key.
    """
    return not one or not other or share_a_lock(one, other)
