"""A connection to a node, which carries the requests of many clients.

Requests are queued, and sent together at the end of the event loop's iteration, or earlier if many
are queued. Replies come in the order of the requests, and are passed on unchanged.
The exception are replies that wait for a disk (:mod:`.late_replies`).

After the node has refused a request, the connection is *stopped*: it sends nothing more until all
requests in flight are answered. Then the dispatcher gets the refused and the queued requests
together, in their order.

A master records the replies to writes (`cluster/router/upstream/recovery.py`). The connection is
then a *stream*, in which both sides count the replies.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

import socket
import traceback
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from mypy_extensions import i64

from sentrio.cluster.managed.feeds.frames import RECEIPT
from sentrio.cluster.managed.timings import TIMING
from sentrio.cluster.managed.waits.messages import SERVED
from sentrio.cluster.router.upstream.errors import DISCARDED
from sentrio.cluster.router.upstream.identity import ROUTER
from sentrio.cluster.router.upstream.late_replies import LateRequest, LateRequests
from sentrio.cluster.router.upstream.node import UNKNOWN, UpstreamNode
from sentrio.cluster.router.upstream.receipts import Receipts
from sentrio.cluster.router.upstream.request import DEFERRED, Request, Sender
from sentrio.cluster.router.upstream.timings import add_timing
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.late_replies import DELAYED, LATE
from sentrio.node.engine.promises import SUPPRESSED
from sentrio.node.engine.recording import STREAM_ENDED
from sentrio.node.engine.session import LARGE_REPLY
from sentrio.node.protocol import refusals
from sentrio.node.protocol.replies import ERROR, PUSH, MalformedReply, ReplySplitter
from sentrio.node.protocol.resp import encode_error
from sentrio.node.protocol.retries import NOT_EXECUTED, UNCONFIRMED
from sentrio.node.server.barriers import BARRIER_ROUTER
from sentrio.node.server.event_loop import EventLoop
from sentrio.node.system.poller import READABLE, WRITABLE

if TYPE_CHECKING:
    from sentrio.node.system.wire import Wire

READ_BYTES: Final = 64 * 1024
# Flush at this many queued requests, so that the node can start on them while the router is still
# reading from its clients.
FLUSH_THRESHOLD: Final = 128
# Answered requests are removed from the list of sent requests in bulk, at the latest when there are
# more than this many.
MAX_ANSWERED: Final = 1024
NOT_REPLICATED: Final = b"-" + refusals.NOT_REPLICATED
ROLE_CHANGED: Final = encode_error(STREAM_ENDED.text)
# The router sends an acknowledgement after this many replies, this many bytes, or this much idle
# time. The acknowledgement lets the node free its completion records for those replies.
ACK_INTERVAL_REPLIES: Final = 512
ACK_INTERVAL_BYTES: Final = 256 * 1024
ACK_IDLE_NS: Final = 1_000_000_000


class Transport:
    """State that all connections share: the event loop, and the connections to be flushed."""

    __slots__ = (
        *("engine", "loop", "pipelines", "to_flush", "on_flush"),
        *("origin", "source", "receipts"),
    )

    def __init__(self, engine: Engine, loop: EventLoop) -> None:
        self.engine = engine
        self.loop = loop
        # The first requests of new pipelines. They wait until the rest has been read, so that all
        # can share one transaction (:mod:`.sequence`).
        self.pipelines: list[Request] = []
        self.to_flush: list[PipelinedConnection] = []
        self.on_flush: list[Callable[[], None]] = []  # called first, so they may queue requests
        self.origin = UNKNOWN  # the server whose replies are being passed on
        self.source: PipelinedConnection | None = None  # the connection that was read last
        self.receipts = Receipts()
        loop.barriers.add(BARRIER_ROUTER, self.flush)

    def flush(self) -> None:
        """Send what is queued. The event loop calls this before it sends replies to clients."""
        if self.pipelines:
            self._start_pipelines()
        for notify in self.on_flush:
            notify()
        if self.to_flush:
            to_flush = self.to_flush
            self.to_flush = []
            for connection in to_flush:
                connection.flush()

    def _start_pipelines(self) -> None:
        pipelines, self.pipelines = self.pipelines, []
        for request in pipelines:
            sender = request.sender
            assert sender is not None
            if sender.connection.is_runnable and sender.count < FLUSH_THRESHOLD:
                self.pipelines.append(request)
            else:
                sender.proceed(request)

    def report_bug(self) -> None:
        """Count and log the exception that is being handled."""
        self.engine.statistics.unexpected += 1
        self.engine.log.unexpected_error("the router", traceback.format_exc())


class PipelinedConnection:
    """The socket to a node, with its unanswered requests. A subclass handles failures."""

    __slots__ = (
        "target",
        "transport",
        "sock",
        "process",
        "is_closed",
        "is_stopped",
        "refused",
        "executed_while_stopped",
        "queue",
        "_sent",
        "_answered",
        "_removed",
        "_late",
        "_is_late_next",
        "last_read_ns",
        "_release",
        "splitter",
        "_wire",
        "_fd",
        "_flush_scheduled",
        "_unsent",
        "stream",
        "is_outdated",
        "_extra_replies",
        "_acknowledged",
        "_unacknowledged_bytes",
        "_reads_end",
        "_known_receipts",
        "_last_notice",
        "_identity",
    )

    def __init__(self, transport: Transport, target: UpstreamNode) -> None:
        self.target = target
        self.transport = transport
        self.sock: socket.socket | None = None
        self.process = UNKNOWN
        self.is_closed = False
        self.is_stopped = False
        # While the connection is stopped after a refusal: the refused requests with their errors,
        # and the requests that the node has executed since the first refusal.
        self.refused: list[tuple[Request, bytes]] = []
        self.executed_while_stopped: list[Request] = []
        self.queue: list[Request] = []  # the requests that have not been sent yet
        # The requests that have been sent, at least in part. The first `_answered` of them have
        # their replies, and are removed later in bulk.
        self._sent: list[Request] = []
        self._answered: i64 = 0
        self._removed = 0  # how many requests have left `_sent`
        # The requests that count as answered in `_sent`, although their clients have no reply yet.
        self._late = LateRequests()
        self._is_late_next = False  # the next reply belongs to the first of these
        # When data last arrived. Also set when requests are sent while no reply is outstanding.
        self.last_read_ns = 0
        # Closes the trio stream that opened the socket.
        self._release: Callable[[], None] | None = None
        self.splitter = ReplySplitter()
        self._wire: Wire | None = None
        self._fd = -1
        self._flush_scheduled = False  # the transport will call `flush`
        self._unsent: memoryview | None = None  # what the socket has not accepted yet
        # The ID under which the node records this connection's replies, or empty if the node
        # records none.
        self.stream = b""
        # Set when the node refuses all further data requests on this connection, so that a new
        # connection is needed.
        self.is_outdated = False
        # The replies to all but the first command of each `RequestGroup`, and to blocked commands.
        self._extra_replies = 0
        self._acknowledged = 0  # the number of replies that the node may forget
        self._unacknowledged_bytes = 0
        # The position after the last sent request that may be a read, counted over all requests of
        # this connection. Reads may be in flight until this many requests have been answered.
        self._reads_end = 0
        self._known_receipts = 0  # how many of the router's receipts the node has had
        self._last_notice = 0  # the serial of the last of `target.notices` that it has sent
        self._identity = ROUTER.wire  # as whom the node executes the next request

    @property
    def is_busy(self) -> bool:
        """True if any request has no reply yet."""
        return len(self.queue) > 0 or self.is_waiting or self.is_stopped

    @property
    def is_waiting(self) -> bool:
        """True if a request that was sent has no reply yet."""
        return self._answered < len(self._sent) or len(self._late.queue) > 0

    @property
    def memory(self) -> int:
        """The buffered bytes: unsent request data plus the partly received reply."""
        return (0 if self._unsent is None else len(self._unsent)) + self.splitter.size

    def list_unexecuted(self) -> list[Request]:
        """Return all requests that are not known to have been executed for good."""
        sent = self._late.list_requests() + self._sent[self._answered :]
        return sent + self.queue + [request for request, _ in self.refused]

    def take_queue(self) -> list[Request]:
        """Remove and return the requests that were not sent."""
        queue = self.queue
        self.queue = []
        return queue

    def get_running(self) -> Request | None:
        """Return the first request that was sent, and that the node may be executing."""
        return self._sent[self._answered] if self._answered < len(self._sent) else None

    def take_sent(self) -> list[tuple[int, Request]]:
        """Remove and return the result of :meth:`_list_sent`."""
        sent = self._list_sent()
        self._sent = []
        self._answered = 0
        self._late = LateRequests()
        return sent

    def _list_sent(self) -> list[tuple[int, Request]]:
        """Return the unanswered requests that were sent, each with the index of its last reply."""
        sent = [
            (each.index + each.request.reply_count - 1, each.request) for each in self._late.queue
        ]
        index = self._next_index - 1
        for request in self._sent[self._answered :]:
            index += request.reply_count
            sent.append((index, request))
        return sent

    @property
    def _first_unanswered(self) -> int:
        """The position of the oldest request without a reply, counted over the whole connection."""
        late = self._late.queue
        return late[0].position if late else self._removed + self._answered

    # Completion records: counting and acknowledging the replies of a stream.

    @property
    def _next_index(self) -> int:
        return self._removed + self._answered + self._extra_replies

    @property
    def received(self) -> int:
        """The number of replies before the first unanswered request, as the node counts them."""
        late = self._late.queue
        return late[0].index if late else self._next_index

    def acknowledge_if_idle(self, now_ns: int) -> None:
        """Acknowledge an idle connection's last replies, so that the node frees their records."""
        if self.stream and self.received > self._acknowledged and not self.is_busy:
            if now_ns - self.last_read_ns > ACK_IDLE_NS:
                self.post(self._make_acknowledgement([]))
                self._acknowledged += 1  # the reply to the ACK needs no acknowledgement

    def _make_acknowledgement(self, kept: list[int]) -> Request:
        self._acknowledged = self.received
        self._unacknowledged_bytes = 0
        argv = [b"CLUSTER", b"COMPLETIONS", b"ACK", b"%d" % self._acknowledged]
        if kept:
            argv += [b"KEEP", *[b"%d" % index for index in kept]]
        return make_pinned(argv)

    def _prepare_stream(self) -> None:
        """Put an acknowledgement of the received replies before the queued requests, if it is due.

        The acknowledgement lets the node free its records of those replies. It also names the reads
        whose replies the node must record (:meth:`_keep_exposed_reads`).
        """
        has_reads = has_pipelined_writes = False
        for request in self.queue:
            request.is_kept = False  # reset a flag left from an earlier connection
            if request.is_retryable:
                has_reads = True
                continue
            if request.group is not None:
                has_reads = True
            if request.sender is not None and request.sender.count > 1:
                has_pipelined_writes = True
        if has_reads:
            self._reads_end = self._removed + len(self._sent) + len(self.queue) + 1
        if has_pipelined_writes and self._reads_end > self._first_unanswered:
            kept = self._keep_exposed_reads()
            if kept:
                self._prepend(self._make_acknowledgement(kept))
                return
        if (
            self.received - self._acknowledged >= ACK_INTERVAL_REPLIES
            or self._unacknowledged_bytes >= ACK_INTERVAL_BYTES
        ):
            self._prepend(self._make_acknowledgement([]))

    def _prepend(self, request: Request) -> None:
        self.queue.insert(0, request)

    def _keep_exposed_reads(self) -> list[int]:
        """Mark the unanswered reads whose client has queued a later write. Return reply indices.

        Such a read could not be repeated after the queued write, so the node must record its reply.
        The indices assume that one more request, the acknowledgement, is inserted before the queue.
        """
        requests = self._list_sent()
        first_queued = len(requests)
        index = requests[-1][0] + 1 if self._answered < len(self._sent) else self._next_index
        for request in self.queue:
            index += request.reply_count
            requests.append((index, request))
        kept: list[int] = []
        writers: set[Sender] = set()
        for at in range(len(requests) - 1, -1, -1):
            index, request = requests[at]
            sender = request.sender
            if sender is not None and sender.count > 1:
                is_followed = sender in writers
                if is_followed and (request.is_retryable or request.group is not None):
                    if not request.is_kept:
                        request.is_kept = True
                        kept.append(index)
                elif at >= first_queued and not request.is_retryable and not is_followed:
                    writers.add(sender)
        return kept

    # Receipts for published messages (:mod:`.receipts`).

    def _sort_push(self, wire: bytes) -> None:
        if not wire.startswith(RECEIPT):
            self._extra_replies += wire.startswith(SERVED)
            self._take_push(wire)
            return
        receipts = self.transport.receipts
        if self._known_receipts == receipts.count:
            self._known_receipts += 1  # a node's own messages are in order anyway
        receipts.add(wire)

    def _pass_receipts_on(self) -> None:
        receipts = self.transport.receipts
        self._prepend(make_pinned(receipts.make_request(self._known_receipts)))
        self._known_receipts = receipts.count

    # Sending and receiving.

    def _pass_notices_on(self) -> None:
        notices = self.target.notices
        for serial in reversed(notices):
            if serial <= self._last_notice:
                break
            self._prepend(make_pinned(notices[serial]))
        self._last_notice = self.target.last_notice

    def post(self, request: Request) -> None:
        """Queue a request. It is sent at the next flush, together with other queued requests."""
        self.queue.append(request)
        if len(self.queue) == FLUSH_THRESHOLD:
            self.flush()
        elif not self._flush_scheduled:
            self._flush_scheduled = True
            self.transport.to_flush.append(self)

    def begin(self, sock: socket.socket, wire: Wire, release: Callable[[], None]) -> None:
        """Start using the socket, whose handshake is complete. :meth:`close` calls ``release``."""
        self.sock = sock
        self._release = release
        self.target.is_lost = False
        self.splitter.keeps_chunks = True
        self._wire = wire
        self._fd = sock.fileno()
        loop = self.transport.loop
        loop.event_handlers[self._fd] = self.handle_events
        loop.poller.register(self._fd, READABLE)

    def flush(self) -> None:
        """Send what is queued, as far as the socket accepts it."""
        self._flush_scheduled = False
        wire = self._wire
        if wire is None or self._unsent is not None or not self.queue or self.is_stopped:
            return
        if self.target.arriving_waits and self._yields_to_waits():
            return
        if not self.is_waiting:
            self.last_read_ns = self.transport.engine.ended_ns
        if self.stream:
            if self._known_receipts != self.transport.receipts.count:
                self._pass_receipts_on()
            if self._last_notice != self.target.last_notice:
                self._pass_notices_on()
            self._prepare_stream()
        data = self._encode_queue()
        self._sent.extend(self.queue)
        self.queue.clear()
        try:
            sent = wire.send(data)
        except BlockingIOError, InterruptedError:
            sent = 0
        except OSError:
            return  # the poller will report the broken connection
        if sent < len(data):
            self._unsent = memoryview(data)[sent:]
            self.transport.loop.poller.modify(self._fd, READABLE | WRITABLE)

    def _encode_queue(self) -> bytes:
        """Encode the queued requests, and switch the node to each one's client if necessary."""
        parts: list[bytes] = []
        for request in self.queue:
            identity = request.identity.wire
            if request.has_retry_state and request.retry.has_turn:
                identity = request.identity.encode_with_turn(request.serial)
            if identity != self._identity:
                self._identity = identity
                parts.append(identity)
            parts.append(request.encode())
        return b"".join(parts)

    def handle_events(self, events: int) -> None:
        """Send and receive, according to the poller's ``events`` for the socket."""
        wire = self._wire
        if wire is None:
            return
        try:
            if events & WRITABLE:
                self._transmit(wire)
            if events != WRITABLE:
                data = wire.receive(READ_BYTES)
                if not data:
                    self.fail()
                else:
                    self._take(data)
        except BlockingIOError, InterruptedError:
            pass
        except OSError, MalformedReply:
            self.fail()
        except Exception:  # a bug must not end the server
            self.transport.report_bug()
            self.fail()
        # With clients to serve, the event loop flushes once it has read all ready sockets. A flush
        # for each node's replies would split their requests into many small messages.
        if not self.transport.loop.pending:
            self.transport.flush()

    def _transmit(self, wire: Wire) -> None:
        unsent = self._unsent
        if unsent is None:
            return
        try:
            sent = wire.send(unsent)
        except BlockingIOError, InterruptedError:
            return  # keep reading replies, or the node will stop reading requests
        self._unsent = unsent[sent:] if sent < len(unsent) else None
        if self._unsent is None:
            self.transport.loop.poller.modify(self._fd, READABLE)
            self.flush()

    def _take(self, data: bytes) -> None:
        self.last_read_ns = self.transport.engine.ended_ns
        self._unacknowledged_bytes += len(data)
        self.transport.origin = self.process
        self.transport.source = self
        sent = self._sent
        at: i64 = self._answered
        replies = self.splitter.feed(data)
        chunks = self.splitter.chunks
        if chunks is not None:
            self.splitter.chunks = None
            receiver = self._find_receiver()
            if chunks[0][0] in (PUSH, ERROR) or receiver is None or not receiver.takes_chunks:
                replies[0] = b"".join(chunks)
                chunks = None
        for wire in replies:
            kind = wire[0]
            if kind == PUSH and wire != DELAYED:
                if wire == LATE:
                    self._is_late_next = True
                elif not wire.startswith(TIMING):
                    self._sort_push(wire)
                elif at < len(sent):
                    add_timing(sent[at].list_calls(), wire)
                continue
            if self._is_late_next:
                self._take_late(wire, chunks)
            elif at >= len(sent):
                raise MalformedReply("a reply without a request")
            else:
                self._take_next(sent[at], wire, chunks)
                at = self._answered
            chunks = None
            if self.is_closed:
                return
        if 8 * at >= len(sent) or at > MAX_ANSWERED:
            del sent[:at]
            self._removed += at
            self._answered = 0
        if self.splitter.size > LARGE_REPLY:
            self._limit_reply()
        self._after_replies()

    def _find_receiver(self) -> Request | None:
        """Return the request to which the next reply belongs."""
        if self._is_late_next:
            return self._late.queue[0].request if self._late.queue else None
        return self.get_running()

    def _take_next(self, request: Request, wire: bytes, chunks: list[bytes] | None) -> None:
        """Take a reply that comes in its request's turn, or the message DELAYED."""
        is_delayed = wire[0] == PUSH
        if request.group is not None:
            if is_delayed and not request.takes_chunks:
                raise MalformedReply("a late reply within a transaction")
            if not is_delayed:
                wire = request.group.add(wire)
                if not wire:
                    return
        is_error = wire[0] == ERROR
        if is_error and self.stream and wire.startswith(NOT_REPLICATED):
            self.fail()  # find out from the shard's recorded replies whether the write survived
            return
        position, index = self._removed + self._answered, self._next_index
        self._answered += 1
        if request.group is not None:
            self._extra_replies += request.reply_count - 1
        if is_error and (
            wire.startswith(NOT_EXECUTED) or (request.is_retryable and wire.startswith(UNCONFIRMED))
        ):
            self.is_stopped = True
            self.is_outdated = self.is_outdated or wire == ROLE_CHANGED
            if request.is_repeatable(self.transport.engine.table, wire):
                self.refused.append((request, wire))
                return
        elif self.is_stopped:
            self.executed_while_stopped.append(request)
        if is_delayed:
            self._late.add(LateRequest(request, position, index, []))
        elif self._late.holds_back(request):
            self._late.add(LateRequest(request, position, index, chunks or [wire]))
        else:
            self._answer(request, wire, chunks)

    def _take_late(self, wire: bytes, chunks: list[bytes] | None) -> None:
        """Take a late reply, and pass on the replies that have waited for it."""
        self._is_late_next = False
        late = self._late
        if wire.startswith(NOT_REPLICATED):
            self.fail()
            return
        if not late.queue or wire[0] == PUSH:
            raise MalformedReply("a late reply without a request")
        request = late.pop().request
        self._answer(request, wire if request.group is None else request.group.add(wire), chunks)
        while late.queue and late.queue[0].chunks and not self.is_closed:
            held = late.pop()
            self._answer(held.request, held.chunks[0], held.chunks if held.chunks[1:] else None)

    def _answer(self, request: Request, wire: bytes, chunks: list[bytes] | None) -> None:
        if chunks is not None:
            request.answer_in_chunks(chunks)
        elif wire[0] == ERROR and request.is_ticket(self.transport.engine.table, wire):
            self.take_ticket(request, wire[len(DEFERRED) : -2], self.list_unexecuted())
        else:
            request.answer(wire)

    def _limit_reply(self) -> None:
        """Discard a large, partly received reply if it is suppressed or exceeds a size limit."""
        splitter = self.splitter
        request = self._find_receiver()
        if splitter.is_push or request is None:
            return
        sender, receiver = request.sender, request.receiver
        if (
            request.index == SUPPRESSED
            or (sender is not None and not sender.admit(splitter.size))
            or (receiver is not None and not receiver.admit(splitter.size))
        ):
            splitter.discard(DISCARDED)

    def close(self) -> None:
        """Close the connection, and forget its requests."""
        if self.is_closed:
            return
        self.is_closed = True
        if self.sock is not None:
            loop = self.transport.loop
            loop.poller.unregister(self._fd)
            del loop.event_handlers[self._fd]
            self.sock.close()
            self._wire = None
        if self._release is not None:
            self._release()

    def fail(self) -> None:
        """Close the broken connection, and reroute its requests."""
        raise NotImplementedError

    def _yields_to_waits(self) -> bool:
        """Return whether requests stay queued while ``UpstreamNode.arriving_waits`` is not 0."""
        raise NotImplementedError

    def _take_push(self, wire: bytes) -> None:
        """Take a push message."""
        raise NotImplementedError

    def take_ticket(self, request: Request, ticket: bytes, later: list[Request]) -> None:
        """Fetch the reply to a slow read, for which the node has sent only a ``ticket``.

        ``later`` are the requests behind the read on this connection.
        """
        raise NotImplementedError

    def _after_replies(self) -> None:
        """Continue after all replies that have arrived were passed on."""
        raise NotImplementedError


def make_pinned(argv: list[bytes]) -> Request:
    """Return a request of the connection itself, whose reply is ignored."""
    request = Request(argv, 0, True, 0)
    request.pinned = True
    return request
