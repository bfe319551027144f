"""A client's request that is executed by a transaction, alone or together with others."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable

from sentrio.cluster.router.client import Client
from sentrio.cluster.router.planning.planner import find_accesses
from sentrio.cluster.router.upstream.errors import DISCARDED
from sentrio.cluster.router.upstream.request import SCRIPT_ERROR, Request
from sentrio.cluster.transactions.protocol.locks import Locks
from sentrio.cluster.transactions.protocol.steps import Execution, Plan, ScriptState, StepContext
from sentrio.node.engine.command import Command
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.slots import key_slot


class Job:
    """A request, and the function that makes its plan for each attempt.

    - ``is_read``: the request is a single command that changes nothing.
    - ``may_be_slow``: it is a read that a node may want to offload to a child process.
    - ``is_optimistic``: it is a script that may be interleaved with other scripts on the same keys.
    - ``regroupings``: how often the job has joined another batch after its own batch failed.
    - ``read_keys``: for a client with tracking, the keys that the last attempt has read.
    - ``commits``: the messages of its transaction that may have changed something.
    """

    __slots__ = (
        "client",
        "request",
        "make_plan",
        "context",
        "is_read",
        "may_be_slow",
        "is_optimistic",
        "is_cancelled",
        "regroupings",
        "read_keys",
        "commits",
        "_locks",
    )

    def __init__(
        self, client: Client, request: Request, make_plan: Callable[[Execution], Plan]
    ) -> None:
        self.client = client
        self.request = request
        self.make_plan = make_plan
        self.context: StepContext = client.get_step_context()
        self.is_read = False
        self.may_be_slow = False
        self.is_optimistic = False
        self.is_cancelled = False
        self.regroupings = 0
        self.read_keys: list[bytes] | None = None
        self.commits: list[Request] | None = None
        self._locks: Locks | None = None
        if request.script_state is None:  # an earlier job for this request may have set it
            seed = client.session.engine.keyspace.random.getrandbits(30)
            request.script_state = ScriptState(seed)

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
                    for at, is_exclusive in find_accesses(command, argv):
                        slot = key_slot(argv[at])
                        self._locks[slot] = is_exclusive or self._locks.get(slot, False)
        return self._locks

    def measure(self) -> int:
        """Return the total size of the request's arguments, in bytes."""
        request = self.request
        size = 0
        for argv in [request.argv] if request.group is None else request.group.requests:
            for word in argv:
                size += len(word)
        return size

    def finish(self, wire: bytes) -> None:
        """Answer the request."""
        if wire[0] == ERROR and wire.startswith(SCRIPT_ERROR):
            # This error text happens to begin with the SCRIPT_ERROR marker, which `Request.answer`
            # strips. Add a second marker, so that the client gets the text unchanged.
            wire = SCRIPT_ERROR + wire[1:]
        self.request.answer(wire if self.client.admit(len(wire)) else DISCARDED)
        self._invalidate()

    def finish_in_chunks(self, chunks: list[bytes]) -> None:
        """Answer the request with a long reply."""
        self.request.answer_in_chunks(chunks)
        self._invalidate()

    def _invalidate(self) -> None:
        tracker = self.client.tracker
        if tracker is not None and self.read_keys:
            # Nodes do not apply CLIENT TRACKING to a cross-shard transaction's reads, so invalidate
            # these keys at once.
            tracker.invalidate_keys(self.read_keys)
