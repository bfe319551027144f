"""Plans for commands on whole keys: those that divide by key, such as MSET, and all others."""

from __future__ import annotations

from typing import Final

from sentrio.cluster.machine.transactions.messages import (
    ADOPT,
    APPLY,
    CHECK,
    EXPORT,
    FETCH,
    GIVE,
    READ,
    USE,
    WRITE,
    StepRefused,
)
from sentrio.cluster.machine.transactions.steps import Execution, Finish, Plan, Step, reply_with
from sentrio.cluster.router.encoded import NULLS, read_items, read_number, read_text, write_items
from sentrio.cluster.router.planning.merging import Merge, find_merge, take_first
from sentrio.node.engine import command as commands
from sentrio.node.engine.command import Command
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.slots import key_slot
from sentrio.node.services.keys.sort import SortPattern

CHUNK_BYTES: Final = 512 * 1024  # of a value, so that no `proto-max-bulk-len` is too low


def is_divisible(command: Command) -> bool:
    """Return whether a command does the same for each key, as its tips say."""
    return "request_policy:multi_shard" in command.spec.tips


def find_error(steps: list[Step]) -> bytes:
    """Return the first error among the replies, or b""."""
    for step in steps:
        if step.reply and step.reply[0] == ERROR:
            return step.reply
    return b""


def merge_replies(steps: list[Step], merge: Merge) -> Finish:
    """Return the function that gives the first error of the steps, or else their merged reply."""
    return lambda: find_error(steps) or merge([step.reply for step in steps])


# Commands that divide by key.


def divide(
    execution: Execution, command: Command, argv: list[bytes], positions: list[int]
) -> Finish:
    """Defer a command for each slot, or for each shard if it only reads."""
    spec = command.spec.keys[0]
    is_write = command.flags & commands.WRITE != 0
    end = positions[-1] + spec.step
    groups: dict[object, list[int]] = {}  # the numbers of the keys
    slots = [key_slot(argv[at]) for at in positions]
    for number, slot in enumerate(slots):
        groups.setdefault(slot if is_write else execution.group(slot), []).append(number)
    steps: list[Step] = []
    for numbers in groups.values():
        words = argv[: spec.index]
        if spec.keynum is not None:
            words.append(b"%d" % len(numbers))
        for number in numbers:
            words += argv[positions[number] : positions[number] + spec.step]
        step = execution.make(WRITE if is_write else READ, words + argv[end:], 0)
        step.slots = [slots[number] for number in numbers]
        execution.defer(step)
        steps.append(step)
    return merge_replies(steps, find_merge(command, _KeyOrder(list(groups.values())).merge))


class _KeyOrder:
    """Brings the elements of several arrays into the order of the keys.

    ``places`` has the positions of each array's elements.
    """

    __slots__ = ("places",)

    def __init__(self, places: list[list[int]]) -> None:
        self.places = places

    def merge(self, parts: list[bytes]) -> bytes:
        items: list[bytes] = [b""] * sum([len(each) for each in self.places])
        for places, part in zip(self.places, parts, strict=True):
            for place, item in zip(places, read_items(part), strict=True):
                items[place] = item
        return write_items(items)


def plan_conditional_set(
    execution: Execution, command: Command, argv: list[bytes], positions: list[int]
) -> Plan:
    """MSETNX, and MSETEX with NX or XX: set all keys or none."""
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
        words = [b"SET", argv[at], argv[at + 1], *options]
        execution.defer(execution.make(WRITE, words, key_slot(argv[at]), False), False)
    return reply_with(b":1\r\n")


# All other commands.


def plan_on_copies(
    execution: Execution, command: Command, argv: list[bytes], unnamed: list[bytes]
) -> Plan:
    """Execute a command at each shard that it changes, with copies of the other shards' keys.

    One that only reads runs at the shard of its first key. It may read the ``unnamed`` keys, too.
    So does a module's write, since it need not be deterministic. The others adopt its results.
    """
    named = command.keys_with_flags(argv)
    first = argv[named[0][0]]
    changed: list[bytes] = []
    if command.flags & commands.WRITE:
        changed = [argv[at] for at, flags in named if "RO" not in flags]
    runners = {execution.group(key_slot(key)): key_slot(key) for key in changed or [first]}
    kind = APPLY
    if command.flags & commands.MODULE and len(runners) > 1:
        kind, runners = EXPORT, {execution.group(key_slot(first)): key_slot(first)}
    keys = dict.fromkeys([argv[at] for at, _ in named] + unnamed)
    # The former value of a key that is overwritten in any case does not matter.
    inputs = {argv[at] for at, flags in named if not ("OW" in flags and "update" in flags)}
    inputs.update(unnamed)
    fetches: dict[bytes, Step] = {}
    for key in keys:
        if key in inputs and list(runners) != [execution.group(key_slot(key))]:
            execution.is_private = True
            fetches[key] = execution.make(FETCH, [key], key_slot(key), False)
            fetches[key].may_offload = execution.may_offload
    if fetches:
        # A command that will be denied must not move values around.
        yield from execution.run([execution.make(CHECK, argv, key_slot(first)), *fetches.values()])
    steps: list[Step] = []
    applied: list[Step] = []
    for runner, slot in runners.items():
        local = [key for key in keys if execution.group(key_slot(key)) == runner]
        is_in_place = not changed and len(local) == len(keys) and not unnamed
        foreign = [key for key in keys if execution.group(key_slot(key)) != runner]
        steps += [execution.make(GIVE, [key, *_cut(fetches.get(key))], slot) for key in foreign]
        if unnamed and local:
            steps.append(execution.make(USE, local, slot))
        step = execution.make(READ if is_in_place else kind, argv, slot)
        step.slots = [key_slot(key) for key in local]
        step.is_write = bool(changed)
        step.may_offload = execution.may_offload
        steps.append(step)
        applied.append(step)
    if execution.may_offload:
        for step in steps:
            execution.defer(step)  # so that no writer waits for the result
    else:
        yield from execution.run(steps)
    if kind == EXPORT:
        return (yield from _plan_adoption(execution, applied[0]))
    return merge_replies(applied, take_first)


def _plan_adoption(execution: Execution, export: Step) -> Plan:
    """Bring the keys that an EXPORT has changed back to their shards."""
    if error := find_error([export]):
        raise StepRefused(error)  # the results are too large, so no shard may keep its own
    reply, *changes = read_items(export.reply)
    steps: list[Step] = []
    for change in changes:
        key, value, *events = [read_text(item) for item in read_items(change)]
        steps.append(execution.make(GIVE, [key, *_split_value(value)], key_slot(key), False))
        steps.append(execution.make(ADOPT, [key, *events], key_slot(key), False))
    if steps:
        yield from execution.run(steps)
    return reply_with(read_text(reply))


def _cut(fetch: Step | None) -> list[bytes]:
    """Return the chunks of a fetched key. One that is missing or not needed has none."""
    if fetch is None or fetch.reply in NULLS:
        return []
    return _split_value(read_text(fetch.reply))


def _split_value(text: bytes) -> list[bytes]:
    return [text[at : at + CHUNK_BYTES] for at in range(0, len(text), CHUNK_BYTES)]


def find_sort_patterns(command: Command, argv: list[bytes]) -> list[SortPattern]:
    """Return the patterns by which SORT finds further keys. Other commands have none."""
    patterns: list[SortPattern] = []
    if command.name in (b"sort", b"sort_ro"):
        args = ArgumentCursor(argv, 2)
        while args.remaining() >= 2:
            option = args.take_keyword()
            if option in (b"by", b"get"):
                patterns.append(SortPattern(args.take()))
            elif option in (b"limit", b"store"):
                args.skip()
    return [pattern for pattern in patterns if not pattern.constant]


def plan_sort(
    execution: Execution, command: Command, argv: list[bytes], patterns: list[SortPattern]
) -> Plan:
    """SORT with BY or GET: read the elements first, since they name the other keys."""
    slot = key_slot(argv[1])
    check = execution.make(CHECK, argv, slot)
    listing = execution.make(READ, [b"SORT_RO", argv[1], b"BY", b"nosort"], slot, False)
    yield from execution.run([check, listing])
    if error := find_error([check, listing]):
        return reply_with(error)
    elements = [read_text(item) for item in read_items(listing.reply)]
    keys = [each.prefix + element + each.suffix for each in patterns for element in elements]
    for key in keys:
        execution.lock(key_slot(key), False)
    # Without any, the command would run where cluster mode restricts its patterns.
    return (yield from plan_on_copies(execution, command, argv, keys or [argv[1]]))
