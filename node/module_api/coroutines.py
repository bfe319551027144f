"""Drives the `async def` commands of modules.

Most such commands finish in their first step, and then cost no more than a coroutine. Otherwise the
client is blocked, and a task makes the engine call the handler again for each step, as it does for
BLPOP. Statistics, replication and the confirmation of replies therefore work as for any blocking
command.

A step runs only when a new request could run. It waits for scripts and client pauses. The command
fails while data are being loaded or, if it writes, on a replica. When a client disconnects, its
read is cancelled, but its write continues.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import trio

from sentrio.node.engine.blocking import Wait
from sentrio.node.engine.command import WRITE
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.guards import STAGE_PAUSE, STAGE_SHUTDOWN, STAGE_SYNC
from sentrio.node.engine.proxies import CANCELLED
from sentrio.node.engine.session import Session
from sentrio.node.module_api.execution import AsyncExecution, AwaitedOperation, Begin
from sentrio.node.module_api.invocation import Invocation
from sentrio.node.module_api.metadata import Metadata
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import NO_REPLY, Error, Reply
from sentrio.node.server.waiting import wait_for_script

if TYPE_CHECKING:
    from sentrio.node.module_api.shard_function import Shards
    from sentrio.node.server.server import Server

PAUSE_POLL_SECONDS: Final = 0.01


class Coroutines(Component):
    """The running async commands of a server.

    ``current`` is the execution whose step is running. ``shards`` gives access to the other shards,
    and is None outside cluster mode.
    """

    def __init__(self, server: Server, metadata: Metadata) -> None:
        super().__init__(server.engine)
        self.metadata = metadata
        self.current: AsyncExecution | None = None
        self.shards: Shards | None = None
        self._loop = server.loop
        self._suspended: dict[Session, AsyncExecution] = {}
        self._nursery: trio.Nursery | None = None
        self._relayed: list[AsyncExecution] | None = None  # a list only during `start_relayed`
        # Lets only one command at a time take a step, so that clients are served between steps.
        self._turn = trio.Lock()

    def execute(self, session: Session, invocation: Invocation, begin: Begin) -> Reply:
        """Start an async command, or resume the session's suspended command."""
        if session.resumed:
            return self.resume(session)
        nursery = None if session.deny_blocking else self._nursery
        execution = AsyncExecution(session, invocation, begin, self.metadata, nursery is not None)
        if self._relayed == []:  # this is the command itself, and not one that it calls
            execution.is_relayed = True
            self._relayed.append(execution)
        reply = self.step(execution)
        if nursery is not None and execution.job is not None:
            wait = self.engine.blocking.wait(session, invocation.argv, 0, NO_REPLY)
            wait.unblockable = False
            scope = trio.CancelScope()
            if not wait.command.flags & WRITE:
                wait.on_end = lambda _: scope.cancel()
            self._suspended[session] = execution
            assert session.wake is not None
            nursery.start_soon(self._drive, execution, wait, scope, session.wake)
        return reply

    def start_relayed(self, call: Callable[[], Reply]) -> Reply | AsyncExecution:
        """Start a command for a router's transaction. ``call`` makes the engine call the command.

        Return the reply, or the execution if it waits for a relayed operation. The caller must then
        pass the execution to :meth:`step` until its ``job`` is None, or close it.
        """
        started: list[AsyncExecution] = []
        self._relayed = started
        try:
            reply = call()
        finally:
            self._relayed = None
        return started[0] if started and started[0].job is not None else reply

    def resume(self, session: Session) -> Reply:
        """Run the next step of a session's suspended command."""
        return self.step(self._suspended[session])

    def find(self, invocation: Invocation) -> AsyncExecution:
        """Return the AsyncExecution of an invocation.

        Raises RuntimeError unless the invocation belongs to the async command that is running.
        """
        if self.current is None or self.current.invocation is not invocation:
            raise RuntimeError("This method of Context needs a running `async def` command")
        return self.current

    def step(self, execution: AsyncExecution) -> Reply:
        """Run an execution's next step, as :meth:`AsyncExecution.step` does."""
        if not execution.invocation.command.spec.keys:
            self.engine.keyspace.hide_uncommitted()
        outer, self.current = self.current, execution
        try:
            return execution.step()
        finally:
            self.current = outer

    async def run(self) -> None:
        """Hold the nursery for the tasks of suspended commands, until the server stops."""
        try:
            async with trio.open_nursery() as self._nursery:
                await trio.sleep_forever()
        finally:
            self._nursery = None

    async def _drive(
        self,
        execution: AsyncExecution,
        wait: Wait,
        scope: trio.CancelScope,
        wake: Callable[[], None],
    ) -> None:
        try:
            with scope:
                while isinstance(execution.job, AwaitedOperation):
                    await execution.await_job(execution.job)
                    refusal = await self._await_admission(wait, wake)
                    if scope.cancel_called:
                        break
                    if refusal is not None:
                        self._interrupt(execution, wait, refusal)
                        break
                    # Clear the job first, so that the loop ends if `proceed` does not run the next
                    # step.
                    execution.job = None
                    self.engine.proceed(wait)
        finally:
            execution.close()
            if self._suspended.get(wait.session) is execution:
                del self._suspended[wait.session]

    async def _await_admission(self, wait: Wait, wake: Callable[[], None]) -> Error | None:
        """Wait until an async command's next step may run, and return None.

        If a new request for the command would be refused instead, return that error.
        """
        while True:
            async with self._turn:
                await wait_for_script(self.engine)
            self.engine.refresh()
            refusal = self._ask_guards(wait, wake)
            if refusal is None or type(refusal) is Error:
                return refusal
            await trio.sleep(PAUSE_POLL_SECONDS)

    def _ask_guards(self, wait: Wait, wake: Callable[[], None]) -> Reply:
        """Return the engine guards' refusal of an async command's next step, or None if it may run.

        The routing and memory guards are skipped. Keys are routed when they are used, and
        `maxmemory` must not stop a command halfway.
        """
        engine = self.engine
        if not engine.guards.is_active:
            return None
        # A guard may block the session, so ask with a temporary session instead of the client's.
        probe = Session(engine, wait.session.id, wait.db)
        # Pauses apply only to sessions that can be woken. `wake` was saved at the start, because a
        # write goes on after its client has disconnected.
        probe.wake = wake
        request = probe, wait.command, wait.argv
        refusal = engine.guards.ask(STAGE_SHUTDOWN, STAGE_SHUTDOWN, *request)
        if refusal is None:
            refusal = engine.guards.ask(STAGE_SYNC, STAGE_PAUSE, *request)
        if probe.blocked is not None:
            engine.blocking.cancel(probe.blocked)
        return refusal

    def _interrupt(self, execution: AsyncExecution, wait: Wait, refusal: Error) -> None:
        if wait.command.flags & WRITE and execution.has_written:
            refusal = Error(refusals.INTERRUPTED % refusal.text)
        if wait.session.blocked is wait:
            self.engine.blocking.finish(wait, refusal)

    def tick(self, now_ns: int) -> None:
        """Cancel the suspended reads of clients that have disconnected."""
        for session in self._suspended:
            wait, connection = session.blocked, self._loop.connections.get(session.socket.fd)
            if wait is not None and not wait.command.flags & WRITE:
                if connection is not None and connection.is_abandoned:
                    self.engine.blocking.finish(wait, CANCELLED)

    def idle_time(self) -> float:
        """Return 0 seconds while a command is suspended, and otherwise MAX_IDLE_SECONDS."""
        return 0.0 if self._suspended else MAX_IDLE_SECONDS
