"""Plans for commands that take a few elements from collections, such as LMOVE and BLPOP.

Sending whole values (:mod:`.gathering`) would take time in proportion to the collections' sizes.
Instead, these commands are split into reads and single-key writes, which cost as much as the
command does on one server.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from functools import partial
from typing import Final

from sentrio.cluster.router.encoded import NULLS, read_items, read_number, read_text, write_items
from sentrio.cluster.router.planning.keys import find_error, merge_replies
from sentrio.cluster.transactions.protocol.lookahead import Lookahead
from sentrio.cluster.transactions.protocol.messages import CHECK, READ, WRITE
from sentrio.cluster.transactions.protocol.steps import Execution, Plan, Step, reply_with
from sentrio.node.engine.command import BLOCKING, READONLY, Command
from sentrio.node.engine.strategy import Strategy
from sentrio.node.protocol import traits
from sentrio.node.protocol.resp import NULL_ARRAY, ReplyError, encode, encode_error
from sentrio.node.protocol.slots import key_slot
from sentrio.node.types.list.commands import ListMoveOptions
from sentrio.node.types.stream.read_commands import ReadOptions

# The maximum number of `Lookahead` entries (list elements prefetched for repeated moves) in one
# transaction. Each write of the transaction has to be checked against all entries.
MAX_LOOKAHEADS: Final = 16


def _read(execution: Execution, name: bytes, key: bytes, *words: bytes) -> Step:
    return execution.make(READ, [name, key, *words], key_slot(key), False)


def _write(execution: Execution, name: bytes, key: bytes, *words: bytes) -> Step:
    return execution.make(WRITE, [name, key, *words], key_slot(key), False)


def plan_pop(
    execution: Execution, command: Command, argv: list[bytes], positions: list[int]
) -> Plan:
    """Plan a multi-key pop such as BLPOP as the same command on the first key that exists.

    All keys but the last are tested with EXISTS. If none of them exists, the request is noted in
    ``passed_pops``, and identical pops in the same transaction skip the test. This saves round
    trips when many workers of a job queue send the same pop.
    """
    head = argv[: positions[0]]
    if command.spec.keys[0].keynum is not None:
        head[-1] = b"1"
    key = argv[positions[-1]]
    request = execution.context.words + argv
    # If an interleaved plan writes while this one awaits its tests, this list has been replaced, so
    # no other pop sees the outdated result.
    passed = execution.passed_pops
    if request not in passed:
        check = execution.make(CHECK, argv, key_slot(argv[positions[0]]))
        tests = [_read(execution, b"EXISTS", argv[at]) for at in positions[:-1]]
        yield from execution.run([check, *tests])
        if find_error([check]):
            return reply_with(check.reply)
        existing = [test.argv[1] for test in tests if read_number(test.reply)]
        if existing:
            key = existing[0]
        else:
            passed.append(request)
    elif execution.turns is not None:
        # A skipped test is still a read, which conflicts with a late push by an earlier plan.
        for at in positions[:-1]:
            execution.turns.use(key_slot(argv[at]), False)
    pop = execution.make(WRITE, [*head, key, *argv[positions[-1] + 1 :]], key_slot(key))
    passed = execution.passed_pops
    execution.defer(pop)
    execution.passed_pops = passed  # a pop creates no key
    return lambda: pop.reply


def plan_list_move(
    execution: Execution, command: Command, argv: list[bytes], positions: list[int]
) -> Plan:
    """Plan LMOVE, RPOPLPUSH, LMOVEM or one of their blocking forms."""
    is_many = command.strategy is Strategy.MOVE_ELEMENTS
    words = [*argv[:3], b"RIGHT", b"LEFT"] if command.strategy is Strategy.MOVE_TAIL else argv[:5]
    if is_many:
        words += argv[6 if command.flags & BLOCKING else 5 :]
    try:
        move = ListMoveOptions(words, 5)
    except ReplyError as error:
        return reply_with(encode_error(error.text))
    source, target = move.source, move.destination
    request = tuple(execution.context.words + argv)
    ahead = execution.lookaheads.pop(request, None)
    if ahead is None:
        ahead = Lookahead(key_slot(source), key_slot(target), move.from_left)
    items = ahead.items
    if len(items) < move.count:
        check = execution.make(CHECK, argv, key_slot(source))
        peek = _peek(execution, move, move.count * ahead.moves)
        test = _read(execution, b"LLEN", target)
        yield from execution.run([check, peek, test])
        if ahead.moves > 1 and find_error([peek]):
            # Prefetching elements for later moves may have made the reply too large, so try again
            # without prefetching.
            return (yield from plan_list_move(execution, command, argv, positions))
        if problem := find_error([check, peek]):
            return reply_with(problem)
        items = read_items(peek.reply)
        if not items or (move.exact and len(items) < move.count):
            return reply_with(check.reply or encode(None, execution.context.protocol))
        if find_error([test]):
            return reply_with(test.reply)
        if not move.from_left:
            items.reverse()
    items, remaining = items[: move.count], items[move.count :]
    pop = _write(execution, b"LPOP" if move.from_left else b"RPOP", source, b"%d" % len(items))
    pop.traits = traits.SHORTENS_LIST
    execution.defer(pop, False)
    # Change the items from the order in which they are popped to their order in the target list.
    if move.to_left if move.one_by_one else not move.from_left:
        items.reverse()
    elements = [read_text(item) for item in (items[::-1] if move.to_left else items)]
    push = _write(execution, b"LPUSH" if move.to_left else b"RPUSH", target, *elements)
    push.traits = traits.PUSHES_LEFT if move.to_left else traits.PUSHES_RIGHT
    execution.defer(push, False)
    reply = write_items(items) if is_many else items[0]
    if len(execution.lookaheads) < MAX_LOOKAHEADS and move.count == 1:
        ahead.note_move(len(reply), remaining)
        execution.lookaheads[request] = ahead
    return lambda: find_error([push]) or reply


def _peek(execution: Execution, move: ListMoveOptions, count: int) -> Step:
    bounds = (0, count - 1) if move.from_left else (-count, -1)
    return _read(execution, b"LRANGE", move.source, b"%d" % bounds[0], b"%d" % bounds[1])


def plan_set_move(
    execution: Execution, command: Command, argv: list[bytes], positions: list[int]
) -> Plan:
    """Plan SMOVE as a membership test, followed by SREM and SADD."""
    source, target, member = argv[1], argv[2], argv[3]
    exists = _read(execution, b"EXISTS", source)
    is_member = _read(execution, b"SISMEMBER", source, member)
    test = _read(execution, b"SCARD", target)
    yield from execution.run(
        [execution.make(CHECK, argv, key_slot(source)), exists, is_member, test]
    )
    if exists.reply == b":0\r\n":
        return reply_with(exists.reply)
    if error := find_error([exists, is_member, test]):
        return reply_with(error)
    if read_number(is_member.reply):
        execution.defer(_write(execution, b"SREM", source, member), False)
        execution.defer(_write(execution, b"SADD", target, member), False)
    return reply_with(is_member.reply)


def plan_stream_read(
    execution: Execution, command: Command, argv: list[bytes], positions: list[int]
) -> Plan:
    """Plan XREAD or XREADGROUP as one command per stream."""
    head = argv[: positions[0]]
    kind = READ if command.flags & READONLY else WRITE
    reads = [
        execution.make(kind, [*head, argv[at], argv[at + len(positions)]], key_slot(argv[at]))
        for at in positions
    ]
    try:
        options = ReadOptions(argv, kind == WRITE, 0)
    except ReplyError as error:
        return reply_with(encode_error(error.text))  # each of the reads might be valid
    if kind == WRITE:
        # If XREADGROUP fails for one stream, it must deliver nothing from the other streams. So
        # test all streams first.
        check = execution.make(CHECK, argv, reads[0].slots[0])
        group = argv[[word.lower() for word in head].index(b"group") + 1]
        tests = [_list_tests(execution, group, read) for read in reads]
        yield from execution.run([check, *(test for each in tests for test in each)])
        for read, each in zip(reads, tests, strict=True):
            if find_error(each) or read.argv[-1] in (b"$", b"+"):
                reads = [read]
                break
    if (options.max_count or options.max_size) and len(reads) > 1:
        return (yield from _read_in_turn(execution, reads, options))
    for read in reads:
        execution.defer(read)
    return merge_replies(reads, partial(_join_streams, execution.context.protocol))


def _read_in_turn(execution: Execution, reads: list[Step], limits: ReadOptions) -> Plan:
    """Read one stream after the other, each with what is left of MAXCOUNT and MAXSIZE."""
    protocol = execution.context.protocol
    replies: list[bytes] = []
    count = size = 0  # the number of entries so far, and their size in the reply in bytes
    for read in reads:
        is_full = 0 < limits.max_count <= count or (count > 0 and 0 < limits.max_size <= size)
        if is_full and read.kind == WRITE:
            break
        rest: list[bytes] = []  # appended options, which override the client's
        if is_full:
            # The limits are reached, but XREAD must still report any error for this stream.
            rest = [b"COUNT", b"1"]
        elif limits.max_count:
            left = limits.max_count - count
            rest = [b"MAXCOUNT", b"%d" % left, b"COUNT", b"%d" % min(left, limits.count)]
        if limits.max_size:
            rest += [b"MAXSIZE", b"%d" % max(limits.max_size - size, 1)]
        read.argv = [*read.argv[:-3], *rest, *read.argv[-3:]]
        yield from execution.run([read])
        if find_error([read]):
            return reply_with(read.reply)
        if not is_full and read.reply not in NULLS:
            replies.append(read.reply)
            items = read_items(read.reply)
            entries = (items if protocol == 3 else read_items(items[0]))[1]
            count += int(entries[1 : entries.find(b"\r")])
            size += sum([len(item) for item in items])
    return reply_with(_join_streams(protocol, replies))


def _list_tests(execution: Execution, group: bytes, read: Step) -> list[Step]:
    """Return reads that fail if XREADGROUP would fail for one stream."""
    key, last_id = read.argv[-2], read.argv[-1]
    tests = [_read(execution, b"XPENDING", key, group, b"-", b"+", b"1")]
    if last_id != b">":
        words = [b"XREAD", b"COUNT", b"1", b"STREAMS", key, last_id]
        tests.append(execution.make(READ, words, read.slots[0], False))
    return tests


def _join_streams(protocol: int, replies: list[bytes]) -> bytes:
    found = [reply[reply.find(b"\n") + 1 :] for reply in replies if reply not in NULLS]
    if not found:
        return encode(NULL_ARRAY, protocol)
    return b"%b%d\r\n%b" % (b"%" if protocol == 3 else b"*", len(found), b"".join(found))
