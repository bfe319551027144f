"""Keeps a client's replies in order when some of its requests are forwarded to other servers.

A forwarded request leaves a *promise* in ``Session.out``: an empty placeholder, which is fulfilled
when the reply arrives. Later requests are executed at once, but their replies wait behind the
placeholder. The :class:`EventLoop` calls :meth:`Promises.settle` before sending. That call leaves
only the replies in ``Session.out`` that are ready to be sent.

Replies that wait for replicas or for the disk are held in the same way.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

from mypy_extensions import mypyc_attr

from sentrio.node.engine.callbacks import ClientCallback
from sentrio.node.engine.command import READONLY, WRITE
from sentrio.node.engine.forwarded import ForwardedCall
from sentrio.node.engine.session import LARGE_REPLY, Session
from sentrio.node.protocol import traits

SUPPRESSED: Final = -1  # the index of a reply that the client has turned off
# A router counts the latency of these commands with that of writes, unless they are read-only.
MAY_WRITE: Final = traits.RUNS_SCRIPT | traits.RUNS_QUEUE | traits.PUBLISHES


@mypyc_attr(free_list_len=1)
class ReplyBatch:
    """Consecutive replies of one client, of which ``missing`` are still placeholders."""

    __slots__ = (
        *("promises", "replies", "missing", "size", "chunks", "first_call", "calls"),
        *("arrived_ns", "reads", "writes"),
    )

    def __init__(self, promises: Promises, replies: list[bytes]) -> None:
        self.promises = promises
        self.replies = replies
        self.missing = 0
        self.size = 0  # bytes of the fulfilled replies
        # For replies that are split into chunks: all chunks but the first, by reply index. The
        # first chunk is in `replies`. None if no reply of the batch is split.
        self.chunks: dict[int, list[bytes]] | None = None
        # On a router, the command of each reserved reply, by index. Most batches have only index 0,
        # which needs no dictionary.
        self.first_call: ForwardedCall | None = None
        self.calls: dict[int, ForwardedCall] | None = None
        # On a router: when the requests arrived, and how many of them count as reads and as writes.
        self.arrived_ns = promises.arrived_ns
        self.reads = 0
        self.writes = 0

    def fulfill_chunks(self, index: int, chunks: list[bytes]) -> None:
        """Like :meth:`fulfill`, for a large reply whose chunks would take too long to join."""
        promises = self.promises
        if index != SUPPRESSED and not promises.session.killed:
            if self.chunks is None:
                self.chunks = {}
            rest = self.chunks[index] = chunks[1:]
            size: int = sum(map(len, rest))
            self.size += size
            promises.received += size
            promises.reply_size += size
            self._count(index, chunks[0], len(chunks[0]) + size)
        self.fulfill(index, chunks[0])

    def _count(self, index: int, wire: bytes, size: int) -> None:
        call = self.first_call
        if index != 0:
            call = None if self.calls is None else self.calls.get(index)
        if call is not None:
            call.finish(wire, size)

    def complete(self) -> None:
        """Record the latency, and insert the remaining chunks of split replies, before sending."""
        if self.reads or self.writes:
            engine = self.promises.session.engine
            now_ns = engine.read_clock_ns()
            if self.reads:
                engine.times.reads.add(now_ns - self.arrived_ns, now_ns, self.reads)
            if self.writes:
                engine.times.writes.add(now_ns - self.arrived_ns, now_ns, self.writes)
        if self.chunks is not None:
            for index in sorted(self.chunks, reverse=True):
                self.replies[index + 1 : index + 1] = self.chunks[index]
            self.promises.session.has_large_parts = True

    def fulfill(self, index: int, wire: bytes) -> None:
        """Store the encoded reply at ``index``, or discard it if the index is SUPPRESSED."""
        promises = self.promises
        session = promises.session
        self._count(index, wire, len(wire))
        if index != SUPPRESSED and not session.killed:
            self.replies[index] = wire
            self.size += len(wire)
            promises.received += len(wire)
            promises.reply_size += len(wire)
            if promises.reply_size > LARGE_REPLY:
                session.engine.output_limits.check_after_reply(session)
        self.missing -= 1
        promises.count -= 1
        if not promises.count:
            promises.request_size = 0
            promises.is_held = False
            if promises.on_all_fulfilled is not None:
                promises.on_all_fulfilled()
        if not self.missing or session.killed:
            wake = session.wake
            if wake is not None:
                wake()


class Promises:
    """The outstanding replies of one client (``Session.promises``)."""

    __slots__ = (
        "session",
        "is_routed",
        "count",
        "request_size",
        "is_held",
        "reply_size",
        "received",
        "on_all_fulfilled",
        "call",
        "arrived_ns",
        "batches",
        "_current",
    )

    def __init__(self, session: Session, is_routed: bool = False) -> None:
        self.session = session
        self.is_routed = is_routed  # whether a router forwards the client's requests
        self.count = 0  # the number of reserved replies that have not arrived yet
        self.request_size = 0  # bytes read from the client since `count` was last 0
        self.is_held = False  # since then, a request has had to wait for a pause or an outage
        self.reply_size = 0  # bytes of the fulfilled replies in all batches
        self.received = 0  # total bytes of all replies ever fulfilled
        # Called when `count` has become 0.
        self.on_all_fulfilled: ClientCallback[Callable[[], None]] = None
        self.call: ForwardedCall | None = None  # on a router, the command that was routed last
        # When input last arrived, or a blocking command ended, in monotonic nanoseconds.
        self.arrived_ns = session.engine.ended_ns
        # The batches that still lack a reply, or that follow such a batch.
        self.batches: list[ReplyBatch] = []
        # The batch whose list of replies is ``session.out``, if that list is waiting for a reply.
        self._current: ReplyBatch | None = None

    def add(self) -> tuple[ReplyBatch, int]:
        """Reserve a place for the next reply. Return its batch and its index in the batch.

        A reply that the client has turned off (CLIENT REPLY) has the index SUPPRESSED. Later
        replies still wait for it, because a client that gets a reply assumes that all its earlier
        requests have been executed.
        """
        session = self.session
        out = session.out
        batch = self._current
        if batch is None:
            batch = self._current = ReplyBatch(self, out)
        batch.missing += 1
        self.count += 1
        if session.reply_mode:
            return batch, SUPPRESSED
        call = self.call
        if call is not None:
            call.is_awaited = True
            if call.command.flags & READONLY:
                batch.reads += 1
            elif call.command.flags & WRITE or call.command.traits & MAY_WRITE:
                batch.writes += 1
            if not out:
                batch.first_call = call
            elif batch.calls is None:
                batch.calls = {len(out): call}
            else:
                batch.calls[len(out)] = call
        out.append(b"")
        return batch, len(out) - 1

    def hold(self) -> ReplyBatch:
        """Hold back all queued replies until the returned batch gets ``fulfill(SUPPRESSED)``."""
        out = self.session.out
        batch = self._current
        if batch is None:
            batch = self._current = ReplyBatch(self, out)
        batch.missing += 1
        self.count += 1
        size = 0
        for wire in out:
            size += len(wire)
        self.reply_size += size - batch.size
        batch.size = size
        return batch

    def fail(self, wire: bytes) -> None:
        """Replace every missing reply by the error ``wire``. The caller must then disconnect."""
        batches = list(self.batches)
        if self._current is not None:
            batches.append(self._current)
        for batch in batches:
            batch.replies[:] = [reply or wire for reply in batch.replies]
            batch.missing = 0

    def abandon(self) -> None:
        """Forget all replies, because the client has disconnected."""
        self.batches.clear()
        self._current = None
        self.session.promises = None

    def settle(self) -> None:
        """Update ``session.out`` so that it holds exactly the replies that are ready to send."""
        session = self.session
        batches = self.batches
        current = self._current
        if session.killed and (current is not None or batches):
            session.out = []  # some replies have been discarded, so none may follow
            return
        if current is not None:
            self._current = None
            if not batches and not current.missing:
                self.reply_size = 0
                current.complete()
                return
            batches.append(current)
            session.out = []
        elif not batches:
            return
        elif session.out:
            batches.append(ReplyBatch(self, session.out))
            session.out = []
        ready = 0
        for batch in batches:
            if batch.missing:
                break
            ready += 1
            self.reply_size -= batch.size
            batch.complete()
            replies = batch.replies
            if session.out:
                session.out += replies
            else:
                session.out = replies
        if ready == len(batches):
            batches.clear()
        elif ready:
            del batches[:ready]


def hold_replies(session: Session) -> ReplyBatch:
    """Hold back a client's queued replies until the returned batch gets ``fulfill(SUPPRESSED)``."""
    if session.promises is None:
        session.promises = Promises(session)
    return session.promises.hold()
