"""Calls a shard function on this server, and in a forked child if the function is slow."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio

from sentrio.node.engine.command import WRITE
from sentrio.node.engine.offloading import Offloader
from sentrio.node.module_api.execution import FOREIGN_AWAIT, AsyncExecution, suspend
from sentrio.node.protocol.resp import Error, ReplyError

BoundShardFunction = Callable[[], bytes | Awaitable[bytes]]

CROWDED_POLL_SECONDS: Final = 0.01


class SlowCall(BaseException):
    """Aborts a slow shard function so that a child can repeat it. Modules must not catch it."""

    def __init__(self, offloader: Offloader) -> None:
        self.offloader = offloader


def offload_call(execution: AsyncExecution, cost_ns: int) -> None:
    """Raise SlowCall if the running shard function should be repeated in a forked child."""
    offloading = execution.session.engine.offloading
    if execution.can_offload and cost_ns >= offloading.threshold_ns:
        if offloading.offloader is not None and offloading.offloader.is_worthwhile(cost_ns):
            raise SlowCall(offloading.offloader)


async def await_result(call: BoundShardFunction) -> bytes:
    """Return the result of a function that may be async. Raises TypeError unless it is bytes."""
    result = call()
    if isinstance(result, Awaitable):
        result = await result
    if not isinstance(result, bytes):
        raise TypeError("A shard function must return bytes")
    return result


async def call_here(execution: AsyncExecution, call: BoundShardFunction) -> bytes:
    """Call a shard function on this server, and return its result.

    The function is repeated in a forked child if it offloads its work. Its errors are propagated.
    """
    execution.is_on_shard = True
    execution.can_offload = execution.can_suspend and not execution.invocation.command.flags & WRITE
    try:
        while True:
            try:
                return await await_result(call)
            except SlowCall as slow:
                offloader = slow.offloader
            if offloader.has_room():
                execution.can_offload = False
                return await _call_in_child(execution, offloader, call)
            await suspend(partial(trio.sleep, CROWDED_POLL_SECONDS))
    finally:
        execution.is_on_shard = execution.can_offload = False


async def _call_in_child(
    execution: AsyncExecution, offloader: Offloader, call: BoundShardFunction
) -> bytes:
    sender, receiver = trio.open_memory_channel[bytes | Error](1)
    read = partial(_run_through, execution, call)
    command = execution.invocation.command
    cancel = offloader.compute(execution.session, command, read, sender.send_nowait)
    if cancel is None:
        return await await_result(call)
    try:
        result = await suspend(receiver.receive)
    finally:
        cancel()
    if isinstance(result, Error):
        raise ReplyError(result.text)
    return result


def _run_through(execution: AsyncExecution, call: BoundShardFunction) -> bytes:
    execution.can_suspend = False
    try:
        await_result(call).send(None)
    except StopIteration as end:
        return bytes(end.value)
    finally:
        # Restore the flag, because in tests a simulated child shares its parent's memory.
        execution.can_suspend = True
    raise TypeError(FOREIGN_AWAIT)
