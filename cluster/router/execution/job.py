"""A batch's unit of work: a request with its plan, and simple requests pipelined after it."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from sentrio.cluster.router.client import Client
from sentrio.cluster.router.planning.planner import (
    choose_lock,
    find_accesses,
    is_script,
    plan_unlocked_read,
)
from sentrio.cluster.router.upstream.errors import DISCARDED
from sentrio.cluster.router.upstream.request import SCRIPT_ERROR, Request
from sentrio.cluster.transactions.protocol.locks import Locks, add_lock, key_lock
from sentrio.cluster.transactions.protocol.messages import RANKS_PER_REQUEST, READ, WRITE
from sentrio.cluster.transactions.protocol.steps import (
    Execution,
    Finish,
    Plan,
    ScriptState,
    Step,
    StepContext,
)
from sentrio.node.engine.command import FOLLOWS_LINKS, TOUCHES_ARBITRARY_KEYS, Command
from sentrio.node.engine.forwarded import ForwardedCall
from sentrio.node.engine.strategy import Strategy
from sentrio.node.protocol.replies import ERROR

WORD_BYTES: Final = 48  # the memory overhead of each argument


def time_plan(call: ForwardedCall | None, plan: Plan) -> Plan:
    """Run a plan, and add the router's time for it to the duration of ``call``."""
    if call is None:
        return (yield from plan)
    read_clock = call.session.engine.clock.monotonic_ns
    while True:
        began_ns = read_clock()
        try:
            messages = next(plan)
        except StopIteration as end:
            call.spent_ns += read_clock() - began_ns
            finish: Finish = end.value
            return finish
        call.spent_ns += read_clock() - began_ns
        try:
            yield messages
        except GeneratorExit:
            plan.close()
            raise


def _may_use_other_keys(command: Command) -> bool:
    if command.flags & (TOUCHES_ARBITRARY_KEYS | FOLLOWS_LINKS) or command.has_shard_channels:
        return True
    return is_script(command) or command.strategy is Strategy.SORT


class PipelinedRequest:
    """A pipelined request for one key. It is a single step, so it needs no job or plan."""

    __slots__ = ("request", "lock", "is_write", "traits")

    def __init__(self, request: Request, is_write: bool, traits: int) -> None:
        self.request = request
        self.lock = key_lock(request.argv[1])
        self.is_write = is_write
        self.traits = traits


class Job:
    """A request, and the function that makes its plan for each attempt.

    - ``command``: the request's command, if the plan is that of this command alone.
    - ``is_read``: the request is a single command that changes nothing.
    - ``is_read_only``: the same, but it may also be a transaction, a script or a keyless command.
    - ``may_be_slow``: it is a read that a node may want to offload to a child process.
    - ``is_script``: it is a single script or function.
    - ``is_optimistic``: it is a script that may be interleaved with other scripts on the same keys.
    - ``regroupings``: how often the job has joined another batch after its own batch failed.
    - ``has_undeclared_keys``: it may use keys that it does not name. :meth:`find_locks` sets it.
    - ``followers``: simple requests that are pipelined behind the request, and share its job.
    - ``size``: the bytes that it counts towards the limit of a batch, with its followers.
    - ``commits``: the messages of its transaction that may have changed something.
    """

    __slots__ = (
        "client",
        "request",
        "make_plan",
        "command",
        "context",
        "is_read",
        "is_read_only",
        "may_be_slow",
        "is_script",
        "is_optimistic",
        "is_cancelled",
        "regroupings",
        "has_undeclared_keys",
        "size",
        "followers",
        "_replies",
        "commits",
        "_locks",
        "script_state",
    )

    def __init__(
        self, client: Client, request: Request, make_plan: Callable[[Execution], Plan]
    ) -> None:
        self.client = client
        self.request = request
        self.make_plan = make_plan
        self.command: Command | None = None
        self.context: StepContext = request.identity.context
        self.is_read = self.is_read_only = False
        self.may_be_slow = False
        self.is_script = False
        self.is_optimistic = False
        self.is_cancelled = False
        self.has_undeclared_keys = False
        self.regroupings = self.size = 0
        self.followers: list[PipelinedRequest] = []
        self._replies: list[Step] = []  # the steps of the followers, once they are committed
        self.commits: list[Request] | None = None
        self._locks: Locks | None = None
        state = request.retry.script_state if request.has_retry_state else None
        if state is None:
            state = ScriptState(client.session.engine.keyspace.random.getrandbits(30))
        self.script_state: ScriptState = state

    def plan(self, execution: Execution) -> Plan:
        """Return the plan of the request and its followers."""
        plan = time_plan(self.request.call, self.make_plan(execution))
        return self._plan_followers(execution, plan) if self.followers else plan

    def plan_read(self, execution: Execution, command: Command) -> Finish:
        """Like :meth:`plan`, for an optimistic read, whose planning needs no locks or rounds."""
        call, engine = self.request.call, self.client.session.engine
        began_ns = engine.read_clock_ns()
        finish = plan_unlocked_read(execution, command, self.request.argv)
        if call is not None:
            call.spent_ns += engine.read_clock_ns() - began_ns
        return self._defer_followers(execution, finish) if self.followers else finish

    def _plan_followers(self, execution: Execution, plan: Plan) -> Plan:
        finish = yield from plan
        return self._defer_followers(execution, finish)

    def _defer_followers(self, execution: Execution, finish: Finish) -> Finish:
        steps: list[Step] = []
        for follower in self.followers:
            request = follower.request
            step = Step(
                WRITE if follower.is_write else READ,
                request.argv,
                request.slot,
                request.identity.context,
            )
            step.is_request = True
            step.traits = follower.traits
            execution.lock(follower.lock, follower.is_write)
            execution.rank += RANKS_PER_REQUEST
            execution.defer(step)
            steps.append(step)
        return partial(self._keep_replies, steps, finish)

    def _keep_replies(self, steps: list[Step], finish: Finish) -> bytes:
        self._replies = steps
        return finish()

    def add_follower(self, follower: PipelinedRequest) -> None:
        """Let the next request share this job. The requests stay linked until they are answered."""
        self.followers.append(follower)
        self.is_read = self.is_read and not follower.is_write
        self.is_read_only = self.is_read_only and not follower.is_write
        if self._locks is not None:
            add_lock(self._locks, follower.lock, follower.is_write)

    def drop_followers(self) -> None:
        """Leave the followers to wait for the request's reply."""
        if self.followers:
            self.followers = []
            self._locks = None

    def cancel(self) -> bool:
        """Cancel the job unless it may have committed. Return True if it has had no effect.

        If this returns False, the caller must wait for the job's reply to learn whether the job
        took effect.
        """
        self.is_cancelled = True
        return not self.commits

    def is_abandoned(self) -> bool:
        """Return whether the client no longer wants a reply."""
        return self.is_cancelled or self.client.session.killed

    def find_locks(self) -> Locks:
        """Return the locks for the keys that the request declares."""
        if self._locks is None:
            self._locks = {}
            request, table = self.request, self.client.session.engine.table
            for argv in [request.argv] if request.group is None else request.group.requests:
                command = table.find(argv) if argv else None
                if type(command) is Command:
                    self.has_undeclared_keys |= _may_use_other_keys(command)
                    for at, is_exclusive in find_accesses(command, argv):
                        add_lock(self._locks, choose_lock(command, argv[at]), is_exclusive)
            for follower in self.followers:
                add_lock(self._locks, follower.lock, follower.is_write)
        return self._locks

    def measure(self) -> int:
        """Return the memory that the request's arguments take, in bytes."""
        request = self.request
        size = 0
        for argv in [request.argv] if request.group is None else request.group.requests:
            for word in argv:
                size += len(word) + WORD_BYTES
        return size

    def finish(self, wire: bytes) -> None:
        """Answer the request. If its batch has failed, the followers get the same error."""
        if wire[0] == ERROR and wire.startswith(SCRIPT_ERROR):
            # This error text happens to begin with the SCRIPT_ERROR marker, which `Request.answer`
            # strips. Add a second marker, so that the client gets the text unchanged.
            wire = SCRIPT_ERROR + wire[1:]
        request = self.request
        for at, follower in enumerate(self.followers):
            request.later = None
            request.answer(wire if self.client.admit(len(wire)) else DISCARDED)
            request = follower.request
            wire = self._replies[at].reply if self._replies else wire
        request.answer(wire if self.client.admit(len(wire)) else DISCARDED)

    def finish_in_chunks(self, chunks: list[bytes]) -> None:
        """Answer the request with a long reply."""
        self.request.answer_in_chunks(chunks)
