"""The operations of async commands on all shards. They run locally if this node has all keys."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from sentrio.node.module_api.coroutines import Coroutines
from sentrio.node.module_api.execution import (
    AsyncExecution,
    RelayedCall,
    RelayedUpdate,
    relay,
    suspend,
)
from sentrio.node.module_api.invocation import Invocation
from sentrio.node.module_api.metadata import Changes
from sentrio.node.module_api.shard_call import BoundShardFunction, call_here
from sentrio.node.module_api.shard_function import ShardFunction, Shards
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import ReplyError


async def gather(
    coroutines: Coroutines,
    invocation: Invocation,
    module: str,
    function: ShardFunction,
    request: bytes,
    local_call: BoundShardFunction,
) -> list[bytes]:
    """Implement :meth:`Context.gather`. Raises ReplyError, RuntimeError and TypeError.

    ``local_call`` runs the function on this node.
    """
    execution = _find_coordinator(coroutines, invocation, function.is_write)
    if execution.is_relayed and not function.is_write:
        results: list[bytes] = await relay(RelayedCall(module, function.name, request))
        return results
    shards = _find_shards(coroutines, execution)
    if shards is None or shards.is_alone:
        result = await call_here(execution, local_call)
        if shards is None or shards.is_alone:  # slots may have moved away during the call
            return [result]
    _check_can_wait(execution)
    return await suspend(partial(shards.gather, execution, module, function, request))


async def call_offloadable(
    coroutines: Coroutines, invocation: Invocation, function: Callable[[], bytes]
) -> bytes:
    """Implement :meth:`Context.call_offloadable`. Raises ReplyError, RuntimeError and TypeError."""
    execution = _find_coordinator(coroutines, invocation, False)
    return await call_here(execution, function)


async def update_metadata(coroutines: Coroutines, invocation: Invocation, changes: Changes) -> None:
    """Implement :meth:`Context.update_metadata`, for any number of modules.

    Raises ReplyError and RuntimeError, and StartOver if the command has seen stale metadata.
    """
    execution = _find_coordinator(coroutines, invocation, True)
    shards, metadata = _find_shards(coroutines, execution), coroutines.metadata
    if execution.is_relayed:
        if any(changes.values()):
            await relay(RelayedUpdate(changes))
    elif shards is None or shards.is_alone:
        if any(changes.values()):
            metadata.store(invocation.session, metadata.derive(metadata.revision, changes))
    else:
        _check_can_wait(execution)
        await suspend(partial(shards.update_metadata, execution, changes))


def _find_coordinator(
    coroutines: Coroutines, invocation: Invocation, is_write: bool
) -> AsyncExecution:
    invocation.check_access(is_write)
    execution = coroutines.find(invocation)
    if execution.is_on_shard:
        raise RuntimeError("A shard function cannot use other shards")
    return execution


def _find_shards(coroutines: Coroutines, execution: AsyncExecution) -> Shards | None:
    """Return the shards, or None outside a cluster. Raises ReplyError in a plain cluster."""
    if coroutines.shards is None and execution.session.engine.cluster is not None:
        raise ReplyError(refusals.MODULE_NEEDS_MANAGED_CLUSTER % execution.invocation.command.name)
    return coroutines.shards


def _check_can_wait(execution: AsyncExecution) -> None:
    if execution.can_suspend:
        return
    tentative = execution.session.engine.tentative
    if tentative.is_open:
        tentative.has_failed = True  # the router then runs the script itself
    text = refusals.WRITES_ALL_SHARDS if execution.is_relayed else refusals.NEEDS_ALL_SHARDS
    raise ReplyError(text % execution.invocation.command.name)
