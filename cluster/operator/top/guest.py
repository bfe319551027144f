"""Runs trio inside an asyncio program, in the same thread."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, TypeVar, TypeVarTuple

import trio

if TYPE_CHECKING:
    from outcome import Outcome

T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class TrioGuest:
    """A trio run that asyncio code starts, calls and ends.

    The run executes one trio function, ``work``, and ends when that function returns.
    """

    def __init__(self, work: Callable[[], Awaitable[int]]) -> None:
        self._work = work
        self._scope = trio.CancelScope()
        self._token: trio.lowlevel.TrioToken | None = None
        self._nursery: trio.Nursery | None = None
        loop = asyncio.get_running_loop()
        self._done: asyncio.Future[Outcome[int]] = loop.create_future()
        trio.lowlevel.start_guest_run(
            self._run,
            run_sync_soon_threadsafe=loop.call_soon_threadsafe,
            done_callback=self._done.set_result,
            # asyncio has already installed a signal wakeup fd.
            host_uses_signal_set_wakeup_fd=True,
        )

    async def _run(self) -> int:
        self._token = trio.lowlevel.current_trio_token()
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            code = 0
            with self._scope:
                code = await self._work()
            nursery.cancel_scope.cancel()
        return code

    def cancel(self) -> None:
        """Cancel the trio function ``work``. :meth:`wait` returns when the function has ended."""
        if not self._done.done() and self._token is not None:
            self._token.run_sync_soon(self._scope.cancel)

    async def wait(self) -> int:
        """Wait until the trio function ``work`` ends, and return its result or raise its error."""
        return (await asyncio.shield(self._done)).unwrap()

    async def call(self, function: Callable[[*Ts], Awaitable[T]], *args: *Ts) -> T:
        """Call a trio function from asyncio code, and return its result or raise its error."""
        answer: asyncio.Future[T] = asyncio.get_running_loop().create_future()

        async def call() -> None:
            try:
                result = await function(*args)
            except trio.Cancelled:
                answer.cancel()
                raise
            except Exception as error:
                if not answer.done():
                    answer.set_exception(error)
            else:
                if not answer.done():
                    answer.set_result(result)

        def start() -> None:
            assert self._nursery is not None
            self._nursery.start_soon(call)

        assert self._token is not None
        self._token.run_sync_soon(start)
        return await answer
