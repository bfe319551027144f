"""Passes a large value from one shard to another, with at most two of its chunks in memory."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Generator
from typing import Final

from sentrio.cluster.protocol.slots import slot_tag
from sentrio.cluster.router.encoded import read_number, read_text
from sentrio.cluster.router.planning.keys import find_error
from sentrio.cluster.transactions.protocol.coordinator import AttemptFailed
from sentrio.cluster.transactions.protocol.locks import key_lock
from sentrio.cluster.transactions.protocol.messages import (
    RECEIVE,
    RECEIVED,
    SEND,
    STAGE,
    StepRefused,
)
from sentrio.cluster.transactions.protocol.steps import Execution, Round, Step
from sentrio.node.keyspace.keyspace import STAGED_PREFIX
from sentrio.node.protocol.slots import key_slot

INTEGER: Final = 58  # ":", the first byte of an integer reply

Transfer = Generator[Round, None, bytes]
"""A generator that copies a value to another shard. It returns a reference to the copy, for use in
a GIVE step on the receiving shard.
"""


def send_input(
    execution: Execution, source: bytes, source_slot: int, key: bytes, slot: int
) -> Transfer:
    """Copy a value to the shard of ``slot``, for a command there that reads it as ``key``."""
    return _transfer(execution, source, source_slot, RECEIVE, [key], slot)


def stage(execution: Execution, source: bytes, source_slot: int, key: bytes, db: bytes) -> Transfer:
    """Copy a value to a temporary key on ``key``'s shard. An ADOPT step renames it to ``key``."""
    slot = key_slot(key)
    # A retry uses the same temporary name, so it overwrites whatever this attempt has left behind
    # after a failover.
    execution.staged_values += 1
    name = b"%b{%b}:%d" % (STAGED_PREFIX, slot_tag(slot), execution.staged_values)
    execution.lock(key_lock(name), True)
    return _transfer(execution, source, source_slot, STAGE, [name, db], slot)


def _transfer(
    execution: Execution,
    source: bytes,
    source_slot: int,
    kind: bytes,
    words: list[bytes],
    slot: int,
) -> Transfer:
    if execution.is_shared:
        # Fail the shared batch, so that this request is retried alone. The transfer would delay the
        # batch's other requests.
        raise AttemptFailed(False)
    execution.is_private = True
    name = words[0]
    delivery: list[Step] = []
    count = 0
    while True:
        # In each round, the source shard produces a chunk while the receiving shard takes in the
        # previous chunk.
        number = b"%d" % count
        send = execution.make(SEND, [number, source, name], source_slot, False)
        yield from execution.run([*delivery, send])
        if error := find_error([*delivery, send]):
            raise StepRefused(error)
        if send.reply[0] == INTEGER:
            return b"%b%d:%b" % (RECEIVED, read_number(send.reply), name)
        delivery = [execution.make(kind, [number, read_text(send.reply), *words], slot, False)]
        count += 1
