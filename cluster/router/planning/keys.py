"""Plans for commands that can be split by key, such as MGET and MSET."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from sentrio.cluster.router.encoded import read_items, read_number, write_items
from sentrio.cluster.router.planning.merging import Merge, find_merge, take_first
from sentrio.cluster.transactions.protocol.messages import (
    CHECK,
    READ,
    TRIAL,
    WRITE,
)
from sentrio.cluster.transactions.protocol.steps import Execution, Finish, Plan, Step, reply_with
from sentrio.node.engine import command as commands
from sentrio.node.engine.command import Command
from sentrio.node.engine.strategy import Strategy
from sentrio.node.protocol import refusals
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import ARRAY, encode_error
from sentrio.node.protocol.slots import key_slot


def is_divisible(command: Command) -> bool:
    """Return whether a command can be split by key."""
    return command.strategy is Strategy.SPLIT or command.strategy is Strategy.SET_WITH_OPTIONS


def find_error(steps: list[Step]) -> bytes:
    """Return the first error among the replies, or b""."""
    for step in steps:
        if step.reply and step.reply[0] == ERROR:
            return step.reply
    return b""


def merge_replies(steps: list[Step], merge: Merge) -> Finish:
    """Return a function that returns the steps' first error, or else their merged reply."""
    return lambda: find_error(steps) or merge([step.reply for step in steps])


def divide(
    execution: Execution, command: Command, argv: list[bytes], positions: list[int]
) -> Finish:
    """Split a multi-key write by slot, or a read by shard, and defer each part's step.

    Return a function that merges the parts' replies into the command's reply.
    """
    steps, finish = split(execution, command, argv, positions)
    for step in steps:
        execution.defer(step)
    return finish


def split(
    execution: Execution, command: Command, argv: list[bytes], positions: list[int]
) -> tuple[list[Step], Finish]:
    """Return the steps and the function of :func:`divide`, without executing anything."""
    spec = command.spec.keys[0]
    is_write = command.flags & commands.WRITE != 0
    is_by_slot = is_write or command.flags & commands.FOLLOWS_LINKS != 0
    end = positions[-1] + spec.step
    groups: dict[object, list[int]] = {}  # indexes into `positions`, by slot or by shard
    slots = [key_slot(argv[at]) for at in positions]
    for number, slot in enumerate(slots):
        groups.setdefault(slot if is_by_slot else execution.group(slot), []).append(number)
    steps: list[Step] = []
    for numbers in groups.values():
        words = argv[: spec.index]
        if spec.keynum is not None:
            words.append(b"%d" % len(numbers))
        for number in numbers:
            for at in range(positions[number], min(positions[number] + spec.step, len(argv))):
                words.append(argv[at])
        if end < len(argv):
            words += argv[end:]
        step = execution.make(WRITE if is_write else READ, words, 0)
        step.slots = [slots[number] for number in numbers]
        step.traits = command.traits
        steps.append(step)
    is_array = command.strategy is Strategy.SPLIT
    default = _KeyOrder(list(groups.values())).merge if is_array else take_first
    return steps, merge_replies(steps, find_merge(command, default))


class _KeyOrder:
    """Merges several array replies into one, in the order of the request's keys.

    ``places`` holds, for each array, the positions of its elements in the result.
    """

    __slots__ = ("places",)

    def __init__(self, places: list[list[int]]) -> None:
        self.places = places

    def merge(self, parts: list[bytes]) -> bytes:
        items: list[bytes] = [b""] * sum([len(each) for each in self.places])
        for number, places in enumerate(self.places):
            part = parts[number]
            found = read_items(part) if part[0] == ARRAY else []
            if len(found) != len(places):
                return encode_error(refusals.NOT_ONE_PER_KEY)
            for at, place in enumerate(places):
                items[place] = found[at]
        return write_items(items)


def plan_checked_split(
    execution: Execution, command: Command, argv: list[bytes], positions: list[int]
) -> Plan:
    """Plan a write such as JSON.MSET, which checks all its changes before it makes any."""
    width = command.spec.keys[0].step
    head, tail = argv[: positions[0]], argv[positions[-1] + width :]
    trials = [
        execution.make(TRIAL, head + argv[at : at + width] + tail, key_slot(argv[at]))
        for at in positions
    ]
    yield from execution.run([execution.make(CHECK, argv, trials[0].slots[0]), *trials])
    if error := find_error(trials):
        return reply_with(error)
    return divide(execution, command, argv, positions)


def plan_conditional_set(
    execution: Execution, command: Command, argv: list[bytes], positions: list[int]
) -> Plan:
    """Plan MSETNX, or MSETEX with NX or XX, which set all keys or none."""
    check = execution.make(CHECK, argv, key_slot(argv[positions[0]]))
    tests = [
        execution.make(READ, [b"EXISTS", argv[at]], key_slot(argv[at]), False) for at in positions
    ]
    yield from execution.run([check, *tests])
    if error := find_error([check, *tests]):
        return reply_with(error)
    options = [word for word in argv[positions[-1] + 2 :] if word.upper() not in (b"NX", b"XX")]
    must_exist = b"XX" in [word.upper() for word in argv[positions[-1] + 2 :]]
    if any(read_number(test.reply) != must_exist for test in tests):
        return reply_with(b":0\r\n")
    for at in positions:
        # SET would emit the events of an expiry in another order.
        words = [b"MSETEX", b"1", argv[at], argv[at + 1], *options]
        execution.defer(execution.make(WRITE, words, key_slot(argv[at]), False), False)
    return reply_with(b":1\r\n")
