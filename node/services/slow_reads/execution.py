"""What the child of a slow read does: it runs the handler, and writes the reply in chunks."""

from __future__ import annotations

import traceback
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from sentrio.node.engine.command import Command
from sentrio.node.engine.meter import OVERSIZED, estimate_size, is_oversized
from sentrio.node.engine.offloading import BATCH_BYTES, ITEMS_PER_BATCH, UNKNOWN_COUNT, BatchedArray
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import READ_OFFLOADED
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import CRLF, Map, Reply, ReplyError, SetReply, encode

MAX_TRACE_CHARACTERS: Final = 2000


class ChildReport(NamedTuple):
    """The outcome of a slow read, which the child reports to the parent.

    - ``duration_ns``: the execution time, excluding time spent waiting for the client.
    - ``hits``, ``misses``: key lookups that only the child made, such as for SORT's BY.
    - ``error``: the text of an error that replaces the reply, or empty.
    - ``trace``: the traceback of an unexpected exception, or empty.
    """

    duration_ns: int
    hits: int
    misses: int
    error: bytes
    trace: str


Write = Callable[[bytes], None]
# The function that a child runs. It passes the reply to a `Write` callback, which blocks while the
# client reads slowly.
Work = Callable[[Write], ChildReport]


def execute(
    session: Session, command: Command, read: Callable[[], Reply], seed: int, write: Write
) -> ChildReport:
    """Run a read, and write its reply. ``seed`` is for random choices. Raises OSError.

    The parent has already deleted expired keys, updated the keys' access times and sent the
    keyspace events. The settings that this function changes are restored afterwards, because in the
    simulator the child is not a separate process.
    """
    engine = session.engine
    keyspace, offloading, clock = engine.keyspace, engine.offloading, engine.clock
    touches_keys, notify_flags = keyspace.touches_keys, keyspace.notify_flags
    keyspace.touches_keys, keyspace.notify_flags = False, 0
    keyspace.inhibit_expiry(READ_OFFLOADED, True)
    keyspace.random.seed(seed)
    offloading.begin_child()
    error, trace = b"", ""
    began_ns = clock.monotonic_ns()
    waited_ns = 0
    try:
        reply = read()
        limit = engine.output_limits.find_reply_limit(session)
        for chunk in _join(_encode(reply, session.protocol, limit)):
            before_ns = clock.monotonic_ns()
            write(chunk)
            waited_ns += clock.monotonic_ns() - before_ns
    except ReplyError as refusal:
        error = refusal.text
    except OSError:
        raise
    except Exception:
        error = refusals.INTERNAL_ERROR % command.name
        trace = traceback.format_exc()[-MAX_TRACE_CHARACTERS:]
    finally:
        offloading.is_child = False
        keyspace.inhibit_expiry(READ_OFFLOADED, False)
        keyspace.touches_keys, keyspace.notify_flags = touches_keys, notify_flags
    hits, misses = keyspace.statistics.hits, keyspace.statistics.misses
    counted = offloading.counted or (hits, misses)
    duration_ns = clock.monotonic_ns() - began_ns - waited_ns
    return ChildReport(duration_ns, hits - counted[0], misses - counted[1], error, trace)


def _encode(reply: Reply, protocol: int, limit: int) -> Iterator[bytes]:
    """Yield a reply's encoding in parts. Raises ReplyError if it reaches ``limit`` bytes."""
    if type(reply) is BatchedArray:
        yield from _check_size(_encode_batches(reply, protocol), limit)
    elif is_oversized(reply, protocol, limit):
        raise ReplyError(OVERSIZED.text)
    elif type(reply) is list:
        yield from _encode_batches(_split(reply, b"*"), protocol)
    elif type(reply) in (Map, SetReply):
        kind = b"%" if type(reply) is Map else b"~"
        yield from _encode_batches(_split(reply.items, kind), protocol)
    elif type(reply) is bytes:
        yield from (b"$%d\r\n" % len(reply), reply, CRLF)
    else:
        yield encode(reply, protocol)


def _split(items: list[Reply], kind: bytes) -> BatchedArray:
    starts = range(0, len(items), ITEMS_PER_BATCH)
    return BatchedArray((items[at : at + ITEMS_PER_BATCH] for at in starts), len(items), kind)


def _encode_batches(array: BatchedArray, protocol: int) -> Iterator[bytes]:
    is_counted = array.count != UNKNOWN_COUNT
    if is_counted:
        yield _encode_head(array.kind, array.count, protocol)
    count = 0
    held: list[bytes] = []
    for batch in _limit_batches(array.batches):
        head, _, body = encode(batch, protocol).partition(CRLF)
        count += int(head[1:])
        if is_counted:
            yield body
        else:
            held.append(body)
    if is_counted:
        assert count == array.count, f"{count} items instead of {array.count}"
    else:
        yield _encode_head(array.kind, count, protocol)
        yield from held


def _limit_batches(batches: Iterator[Reply]) -> Iterator[Reply]:
    """Split very large batches into single items, since encoding a batch copies all of it."""
    for batch in batches:
        if type(batch) is list and estimate_size(batch) > 4 * BATCH_BYTES:
            yield from ([item] for item in batch)
        else:
            yield batch


def _encode_head(kind: bytes, count: int, protocol: int) -> bytes:
    if protocol == 2:
        return b"*%d\r\n" % count
    return b"%b%d\r\n" % (kind, count // 2 if kind == b"%" else count)


def _check_size(parts: Iterator[bytes], limit: int) -> Iterator[bytes]:
    """Return the parts, or raise ReplyError if their total size reaches ``limit`` bytes.

    The error is raised before any part is returned. A limit of 0 means no limit.
    """
    if not limit:
        return parts
    held = []
    for part in parts:
        limit -= len(part)
        if limit <= 0:
            raise ReplyError(OVERSIZED.text)
        held.append(part)
    return iter(held)


def _join(parts: Iterator[bytes]) -> Iterator[bytes]:
    """Join short parts into chunks that are large enough to be worth a system call."""
    short: list[bytes] = []
    size = 0
    for part in parts:
        if short and size + len(part) > BATCH_BYTES:
            yield b"".join(short)
            short, size = [], 0
        short.append(part)
        size += len(part)
    yield b"".join(short)
