"""One call of an `async def` command, which runs in atomic steps.

The coroutine does not run as a trio task. Each step runs inside the command's handler, and ends
when the coroutine yields an :class:`AwaitedOperation`. A task awaits the operation on the
coroutine's behalf (:mod:`.coroutines`). In a transaction over all shards, the coroutine yields a
:class:`RelayedOperation` instead, which the transaction's router carries out.
"""

from __future__ import annotations

import types
from collections.abc import Awaitable, Callable, Coroutine, Generator
from typing import Any, Final, NamedTuple, Protocol, TypeVar

import trio

from sentrio.node.engine.session import Session
from sentrio.node.module_api.invocation import Invocation
from sentrio.node.module_api.metadata import Changes, Entries, Metadata
from sentrio.node.module_api.packages import refuse_missing_package
from sentrio.node.module_api.replies import make_reply
from sentrio.node.protocol.resp import NO_REPLY, Reply

T = TypeVar("T")
Begin = Callable[[], Coroutine[Any, Any, object]]
Exclusions = tuple[list[int], list[bytes]]  # slots and keys

SLICE_NS: Final = 2_000_000
FOREIGN_AWAIT: Final = "A command can await only the methods of its Context"


class StartOver(BaseException):
    """Makes a command that has changed nothing start over. Modules must not catch it."""


class AwaitedOperation(NamedTuple):
    """The operation that a suspended command waits for. It must not access the keyspace."""

    run: Callable[[], Awaitable[object]]


@types.coroutine
def suspend(run: Callable[[], Awaitable[T]]) -> Generator[AwaitedOperation, T, T]:
    """End the current step, and return the result of ``await run()`` in the next one."""
    return (yield AwaitedOperation(run))


class RelayedCall(NamedTuple):
    """A call of a module's shard function on all shards. Its outcome is the list of results."""

    module: str
    function: str
    request: bytes


class RelayedUpdate(NamedTuple):
    """A change of the modules' metadata on all shards. Its outcome is None."""

    changes: Changes


RelayedOperation = RelayedCall | RelayedUpdate


@types.coroutine
def relay(operation: RelayedOperation) -> Generator[RelayedOperation, Any, Any]:
    """End the current step, and return the outcome that is passed to `AsyncExecution.conclude`."""
    return (yield operation)


class ShardCoverage(Protocol):
    """The part of a node's keys that one call of a shard function answers for."""

    def settle(self) -> Exclusions:
        """Return the slots and the keys that the function must leave out."""


class AsyncExecution:
    """The coroutine of one async command, and its state between steps.

    session           the client's session. `invocation` has a different session if the command acts
                      for a client of another node
    can_suspend       False in a transaction, a script or a forked child
    is_relayed        a router runs the command in a transaction that has locked all shards
    can_offload       a shard function is running, and a forked child could repeat it
    is_on_shard       a shard function is running
    coverage          set while the running shard function covers only some of the slots
    seen              the modules' metadata when the command began
    """

    def __init__(
        self,
        session: Session,
        invocation: Invocation,
        begin: Begin,
        metadata: Metadata,
        can_suspend: bool,
    ) -> None:
        self.session = session
        self.invocation = invocation
        self.can_suspend = can_suspend
        self.is_relayed = False
        self.can_offload = False
        self.is_on_shard = False
        self.coverage: ShardCoverage | None = None
        self.seen: Entries = metadata.revision.entries
        # None unless the command is suspended.
        self.job: AwaitedOperation | RelayedOperation | None = None
        self._engine = session.engine
        self._metadata = metadata
        self._begin = begin
        self._coroutine = begin()
        self._outcome: object = None  # the result or exception of the last awaited `job`
        self._has_written = False  # true after a write in an earlier step, or on another node
        self._dirty = 0  # the keyspace's count of changes when this step began

    @property
    def has_written(self) -> bool:
        """Whether the command may have had an effect, so that it must not be repeated."""
        if self.job is not None:
            return self._has_written
        return self._has_written or self._engine.keyspace.dirty != self._dirty

    def note_write(self) -> None:
        """Record that this command has asked another node to write, so it must not be repeated."""
        self._has_written = True

    def step(self) -> Reply:
        """Run the coroutine. Return its reply, or NO_REPLY if it waits for :attr:`job`.

        The command's own exceptions propagate. Raises TypeError for an unsupported `await` or
        result, and RuntimeError in place of SystemExit and similar exceptions.
        """
        self.job = None
        self._dirty = self._engine.keyspace.dirty
        self.invocation.is_running = True
        try:
            job = self._advance()
        except StopIteration as end:
            return make_reply(end.value)
        except ModuleNotFoundError as error:
            raise refuse_missing_package(error) from None
        except Exception:
            raise
        except BaseException as error:
            raise RuntimeError("A module cannot end the server") from error
        finally:
            self.invocation.finish(False)
        self._has_written = self.has_written
        self.job = job
        return NO_REPLY

    def _advance(self) -> AwaitedOperation | RelayedOperation:
        outcome, self._outcome = self._outcome, None
        try:
            if isinstance(outcome, BaseException):
                job = self._coroutine.throw(outcome)
            else:
                job = self._coroutine.send(outcome)
        except StartOver:
            self._has_written = False
            self.seen = self._metadata.revision.entries
            self._coroutine = self._begin()
            job = self._coroutine.send(None)
        finally:
            outcome = None  # an exception would form a cycle with this frame, through its traceback
        if not isinstance(job, AwaitedOperation | RelayedOperation):
            self.close()
            raise TypeError(FOREIGN_AWAIT)
        return job

    async def await_job(self, job: AwaitedOperation) -> None:
        """Await the operation, and store its result or exception for the coroutine's next step."""
        try:
            self._outcome = await job.run()
        except (Exception, StartOver) as error:
            self._outcome = error

    def conclude(self, outcome: object) -> None:
        """Store the result or exception of a relayed operation for the coroutine's next step."""
        self._outcome = outcome

    async def checkpoint(self) -> None:
        """End the step if it has used up its time slice."""
        engine = self._engine
        if self.can_suspend and engine.clock.monotonic_ns() - engine.ended_ns >= SLICE_NS:
            await suspend(trio.lowlevel.checkpoint)

    def close(self) -> None:
        """Abort the coroutine at its current `await`. Its `finally` clauses run."""
        try:
            self._coroutine.close()
        except Exception as error:
            self._engine.report_bug(self.invocation.command, error)
