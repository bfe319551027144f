"""Plans a module's command that may use all shards, such as FT.SEARCH, within a transaction.

Outside a transaction, the node that runs such a command calls the other shards itself. Those calls
would not see the transaction's writes. So the router locks all shards, and relays each call as a
step of the transaction (`cluster/managed/modules/relaying.py`).
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Generator

from sentrio.cluster.router.encoded import read_items, read_number, read_text
from sentrio.cluster.router.planning.gathering import CHUNK_BYTES
from sentrio.cluster.transactions.protocol.coordinator import AttemptFailed
from sentrio.cluster.transactions.protocol.messages import (
    MODULE_RESUME,
    MODULE_START,
    MODULE_STORE,
    REPLIED,
    StepRefused,
)
from sentrio.cluster.transactions.protocol.steps import Execution, Plan, Round, reply_with
from sentrio.node.engine.command import ADMIN, MODULE, TOUCHES_ARBITRARY_KEYS, WRITE, Command
from sentrio.node.protocol.packing import pack_words
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.retries import TRANSIENT


def may_use_all_shards(command: Command) -> bool:
    """Return whether a command is an `async def` command of a module."""
    flags = command.flags & (MODULE | TOUCHES_ARBITRARY_KEYS | ADMIN)
    return flags == MODULE and not command.spec.keys


def plan_relayed(
    execution: Execution, command: Command, argv: list[bytes], slots: list[int]
) -> Plan:
    """Run a command at one shard, and relay its calls. ``slots`` has one slot of each shard."""
    if not slots:
        raise AttemptFailed(False)
    execution.is_private = True
    is_write = command.flags & WRITE != 0
    for slot in slots:
        execution.lock_shard(slot, is_write)
    (wire,) = yield from _run(execution, MODULE_START, argv, slots[:1], is_write)
    while True:
        head, payload = read_items(wire)
        kind = read_text(head)
        if kind == REPLIED:
            return reply_with(payload)
        words = _divide(read_text(payload))
        replies = yield from _run(execution, kind, words, slots, kind == MODULE_STORE)
        for reply in replies:
            if reply.startswith(b":"):
                # Waiting for the lock of an open slot makes its source finish the move.
                execution.lock(read_number(reply), False)
                yield from execution.run([])
                raise AttemptFailed(False)
        words = _divide(pack_words(map(read_text, replies)))
        (wire,) = yield from _run(execution, MODULE_RESUME, words, slots[:1], is_write)


def _run(
    execution: Execution, kind: bytes, words: list[bytes], slots: list[int], is_write: bool
) -> Generator[Round, None, list[bytes]]:
    """Run a step at some shards, after the transaction's earlier steps. Return the replies.

    Raises AttemptFailed or StepRefused if a shard replies with an error.
    """
    steps = [execution.make(kind, words, slot) for slot in slots]
    for step in steps:
        step.is_global = True
        step.is_write = is_write
    yield from execution.run(steps)
    for step in steps:
        if step.reply.startswith(TRANSIENT):
            raise AttemptFailed(False, step.reply)
        if step.reply[0] == ERROR:
            raise StepRefused(step.reply)
    return [step.reply for step in steps]


def _divide(data: bytes) -> list[bytes]:
    return [data[at : at + CHUNK_BYTES] for at in range(0, len(data), CHUNK_BYTES)]
