"""Plans for the commands of modules that use linked keys in other slots, and for their RENAME.

Such a command runs at the shard of its first key, which names the reads and writes that it needs
elsewhere (:mod:`sentrio.node.engine.links`). No value moves, so the cost does not depend on the
size of the keys.
"""

from __future__ import annotations

from collections.abc import Generator

from sentrio.cluster.router.encoded import NULLS, read_items, read_text
from sentrio.cluster.router.planning.keys import find_error
from sentrio.cluster.transactions.protocol.messages import (
    LINKED,
    READ,
    UNLINKED,
    WRITE,
    StepRefused,
)
from sentrio.cluster.transactions.protocol.steps import Execution, Round, Rounds, Step
from sentrio.node.engine.command import Command
from sentrio.node.protocol.slots import key_slot


def run_linked(
    execution: Execution, argv: list[bytes], slot: int, is_write: bool
) -> Generator[Round, None, bytes]:
    """Execute a command at a slot, answer its reads, defer its writes, and return its reply."""
    execution.is_private = True
    answers: list[bytes] = []  # encoded requests and their replies, in turn
    while True:
        step = execution.make(LINKED, [b"%d" % len(answers), *answers, *argv], slot)
        step.is_write = is_write
        yield from execution.run([step])
        _check([step])
        reply, *requests = read_items(step.reply)
        if reply not in NULLS:
            break
        reads = [_make_step(execution, READ, request, is_write) for request in requests]
        yield from execution.run(reads)
        _check(reads)
        for request, read in zip(requests, reads, strict=True):
            answers += [request, read_text(read.reply)]
    for request in requests:
        execution.defer(_make_step(execution, WRITE, request, True), False)
    return read_text(reply)


def _make_step(execution: Execution, kind: bytes, request: bytes, is_exclusive: bool) -> Step:
    """Lock the key of an encoded request, and return a step that neither ACLs nor OOM refuse."""
    argv = [read_text(item) for item in read_items(request)]
    slot = key_slot(argv[1])
    execution.lock(slot, is_exclusive)
    step = execution.make(kind, argv, slot, False)
    step.context = step.context.allow_oom()
    return step


def _check(steps: list[Step]) -> None:
    if error := find_error(steps):
        raise StepRefused(error)


def prepare_rename(execution: Execution, command: Command, argv: list[bytes]) -> Rounds:
    """Tell a key's linked keys its new name, before RENAME or RENAMENX moves it to another slot."""
    slot = key_slot(argv[1])
    if not execution.follows_links:
        execution.defer(execution.make(UNLINKED, [argv[1]], slot, False), False)
        return
    if "update" not in command.spec.keys[1].flags:  # it never replaces its destination
        test = execution.make(READ, [b"EXISTS", argv[2]], key_slot(argv[2]), False)
        yield from execution.run([test])
        if test.reply != b":0\r\n":
            return
    yield from run_linked(execution, argv, slot, True)
