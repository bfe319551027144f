"""Connections to nodes, each of which carries the requests of many clients.

Requests are queued, and sent together at the end of the hub's batch, or earlier if they are many.
Replies come in the order of the requests, and are passed on as they are.

After a refusal a connection is *stopped*: it sends nothing more until all that it has sent is
answered. Then the dispatcher gets the refused and the queued requests at once, in their order.

A node with synchronous replication records the replies to writes
(`docs/internals/exactly-once.md`). The connection is then a *stream*, in which both sides count the
replies.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

from mypy_extensions import i64

from sentrio.node.engine.promises import SUPPRESSED, Promises
from sentrio.node.engine.proxies import EXECUTED, ROUTER_NAME, TICKET
from sentrio.node.engine.recording import STREAM_ENDED
from sentrio.node.engine.session import LARGE_REPLY
from sentrio.node.protocol import refusals
from sentrio.node.protocol.replies import ERROR, PUSH, MalformedReply, ReplySplitter
from sentrio.node.protocol.resp import encode_error, encode_request
from sentrio.node.system.poller import READABLE, WRITABLE

if TYPE_CHECKING:
    import socket

    from sentrio.cluster.router.dispatcher import Dispatcher
    from sentrio.node.engine.promises import ReplyBatch
    from sentrio.node.server.connection import Connection
    from sentrio.node.system.wire import Wire

READ_BYTES: Final = 64 * 1024
# Flush at this many queued requests, so that the node can start before the batch ends.
FLUSH_THRESHOLD: Final = 128
# How many answered requests are removed from a list at once.
MAX_ANSWERED: Final = 1024
# Errors that mean that a request was not executed, but can be: elsewhere, or later.
NOT_EXECUTED: Final = (
    *(b"-MOVED ", b"-ASK ", b"-TRYAGAIN ", b"-CLUSTERDOWN ", b"-LOADING ", b"-MASTERDOWN "),
    b"-UNBLOCKED ",  # a master has become a replica while the client was blocked
    # A master has become a replica, which does not redirect requests without keys.
    *(b"-READONLY You can't write against", b"-READONLY Can not run script with write flag"),
    *(b"-ERR WAIT cannot be used with replica", b"-ERR WAITAOF cannot be used with replica"),
)
# The request was executed, but may be rolled back. Reads get it if they share a batch with a write.
UNCONFIRMED: Final = b"-" + refusals.UNCONFIRMED
NOT_REPLICATED: Final = b"-" + refusals.NOT_REPLICATED
SCRIPT_ERROR: Final = b"-" + EXECUTED
DEFERRED: Final = b"-" + TICKET  # the reply to a slow read must be claimed (:mod:`.slow_reads`)
ROLE_CHANGED: Final = encode_error(STREAM_ENDED.text)
# How the node's errors for EXEC begin, if it has refused nothing but EXEC itself.
ABORTED: Final = b"-EXECABORT Transaction discarded because of: "
# A stream's replies are acknowledged after this many, or this many bytes, or this long a silence.
ACK_INTERVAL_REPLIES: Final = 512
ACK_INTERVAL_BYTES: Final = 256 * 1024
ACK_IDLE_NS: Final = 1_000_000_000
# Stands for a reply that was not kept, because no client will get it.
DISCARDED: Final = encode_error(refusals.REPLY_OVER_CLIENT_LIMIT)


class UpstreamNode:
    """A node's address and health. Times are monotonic nanoseconds.

    - ``is_lost``: the last connection attempt failed.
    - ``is_failed``: the cluster has flagged it FAIL, or would have with a majority of masters.
    - ``is_importing``: an ASK redirect named it, and it has not gained or lost a slot since.
    - ``silent_since_ns``: since when it has not answered probes; 0 while it answers.
    - ``broken_ns``: when a connection to it last broke, or it lost its last slot.
    """

    __slots__ = (
        "host",
        "port",
        "node_id",
        "is_lost",
        "is_failed",
        "is_importing",
        "silent_since_ns",
        "broken_ns",
    )

    def __init__(self, host: str, port: int) -> None:
        self.host = host
        self.port = port
        self.node_id = ""  # as of the last slot map
        self.is_lost = False
        self.is_failed = False
        self.is_importing = False
        self.silent_since_ns = 0
        self.broken_ns = 0

    def __repr__(self) -> str:
        return f"{self.host}:{self.port}"


class ServerInstance:
    """The server behind a connection. ``run_id`` changes with each of its restarts."""

    __slots__ = ("run_id",)

    def __init__(self, run_id: str) -> None:
        self.run_id = run_id


UNKNOWN: Final = ServerInstance("")


class Sender(Promises):
    """The part of a client's state that the dispatcher and the connections need.

    - ``dropped``: its requests are dropped from this serial on; 0 if none are.
    - ``wrote``: when each node last acknowledged a write of it, in monotonic nanoseconds.
    """

    __slots__ = ("connection", "dropped", "wrote")

    def __init__(self, connection: Connection) -> None:
        super().__init__(connection.session, is_routed=True)
        self.connection = connection
        self.dropped = 0
        self.wrote: dict[UpstreamNode, int] = {}

    def fence(self) -> None:
        """Route no further request of the client until all earlier ones are answered."""

    def admit(self, size: int) -> bool:
        """Return whether a reply of ``size`` bytes may be buffered, or disconnect the client."""
        if size <= LARGE_REPLY:
            return True
        session = self.session
        if (
            not session.killed
            and 0 < session.engine.output_limits.find_client_limit(session) <= size
        ):
            session.engine.output_limits.refuse(session)
            self.connection.wake()
        return not session.killed


class Receiver:
    """Takes the reply to a request that is not passed on to a client as it is."""

    def take(self, request: Request, wire: bytes) -> None:
        """Take the encoded reply. The base class ignores it."""

    def take_chunks(self, request: Request, chunks: list[bytes]) -> None:
        """Take a long reply, which is no error. The first chunk has its first line."""
        self.take(request, b"".join(chunks))

    def admit(self, size: int) -> bool:
        """Return whether a reply of ``size`` bytes is wanted. If not, DISCARDED replaces it."""
        return True


class Callback(Receiver):
    """Calls a function with the encoded reply."""

    def __init__(self, call: Callable[[bytes], None]) -> None:
        self._call = call

    def take(self, request: Request, wire: bytes) -> None:
        self._call(wire)


class RequestCallback(Receiver):
    """Calls a function with the request and its encoded reply.

    A function that held on to the request itself would form a reference cycle with it.
    """

    def __init__(self, call: Callable[[Request, bytes], None]) -> None:
        self._call = call

    def take(self, request: Request, wire: bytes) -> None:
        self._call(request, wire)


class ChunkCallback(Callback):
    """Calls another function with the chunks of a long reply."""

    def __init__(
        self, call: Callable[[bytes], None], call_with_chunks: Callable[[list[bytes]], None]
    ) -> None:
        super().__init__(call)
        self._call_with_chunks = call_with_chunks

    def take_chunks(self, request: Request, chunks: list[bytes]) -> None:
        self._call_with_chunks(chunks)


class RequestGroup:
    """Requests that are sent together and yield one reply, such as a transaction.

    With ``has_terminator``, requests may be answered by push messages instead of replies. The last
    request is then one that never fails, and its reply ends the group.
    """

    __slots__ = ("requests", "has_terminator", "replies")

    def __init__(self, requests: list[list[bytes]], has_terminator: bool) -> None:
        self.requests = requests
        self.has_terminator = has_terminator
        self.replies: list[bytes] = []

    def encode(self) -> bytes:
        """Return all requests, and forget the replies of an earlier attempt."""
        self.replies = []
        return b"".join([encode_request(argv) for argv in self.requests])

    def add(self, wire: bytes) -> bytes:
        """Note a reply. If it is the last one, return the group's reply, otherwise nothing.

        If any request was redirected, that is the group's reply. Otherwise it is the first error.
        """
        replies = self.replies
        replies.append(wire)
        if self.has_terminator:
            if wire[0] == ERROR:
                return b""
        elif len(replies) < len(self.requests):
            return b""
        elif wire[0] != ERROR:
            return wire
        errors = [each for each in replies if each[0] == ERROR]
        for error in errors:
            if error.startswith(NOT_EXECUTED):
                return error
            if error.startswith(ABORTED) and (b"-" + error[len(ABORTED) :]).startswith(
                NOT_EXECUTED
            ):
                return b"-" + error[len(ABORTED) :]
        return errors[0] if errors else wire


class Request:
    """A request on its way to the owner of a slot.

    - ``slot``: selects the node, whether or not the request has a key in that slot.
    - ``any_node``: it has no keys, so another node may execute it instead.
    - ``is_optional``: it is answered with SKIPPED instead of waiting for a failed owner.
    - ``is_retryable``: it changes nothing, so it may be resent even if it was executed.
    - ``pinned``: it is valid only on one connection, and fails instead of being retried.
    - ``group``: if not None, sent instead of ``argv``.
    - ``serial``: increases with every request of the router.
    - ``sender``: the client whose order it belongs to; None for internal requests.
    - ``is_stalled``: it has waited for a shard without a master.
    - ``is_runaway``: it is a script for which its node has replied BUSY to others. Sentinels
      replace such a master, so it is not sent to the next one.
    - ``is_kept``: the node has been asked to record its reply, although it may only read.
    - ``failed_ns``: the time of the last failed attempt, in monotonic nanoseconds.
    - ``connection_losses``: connections that broke while carrying it, since the first failure.
    - ``deadline``: when retries stop, in monotonic nanoseconds; 0 before the first failure.
    """

    __slots__ = (
        "argv",
        "slot",
        "any_node",
        "is_optional",
        "is_retryable",
        "pinned",
        "group",
        "serial",
        "sender",
        "is_stalled",
        "is_runaway",
        "is_kept",
        "failed_ns",
        "connection_losses",
        "deadline",
        "receiver",
        "batch",
        "index",
    )

    def __init__(self, argv: list[bytes], slot: int, is_retryable: bool, serial: int) -> None:
        self.argv = argv
        self.slot = slot
        self.any_node = False
        self.is_optional = False
        self.is_retryable = is_retryable
        self.pinned = False
        self.group: RequestGroup | None = None
        self.serial = serial
        self.sender: Sender | None = None
        self.is_stalled = False
        self.is_runaway = False
        self.is_kept = False
        self.failed_ns = 0
        self.connection_losses = 0
        self.deadline = 0
        # Who gets the reply: the receiver, or the client to whom it is promised.
        self.receiver: Receiver | None = None
        self.batch: ReplyBatch | None = None
        self.index = 0

    @property
    def reply_count(self) -> int:
        """The number of replies that the node sends for it."""
        return 1 if self.group is None else len(self.group.requests)

    @property
    def takes_chunks(self) -> bool:
        """True if the next reply, unless it is an error, is passed on as it is."""
        group = self.group
        if group is None:
            return True
        return not group.has_terminator and len(group.replies) + 1 == len(group.requests)

    def encode(self) -> bytes:
        """Return what is sent."""
        return encode_request(self.argv) if self.group is None else self.group.encode()

    def answer(self, wire: bytes) -> None:
        """Pass the reply on."""
        if wire[0] == ERROR and wire.startswith(SCRIPT_ERROR):
            wire = b"-" + wire[len(SCRIPT_ERROR) :]
        if self.batch is not None:
            self.batch.fulfill(self.index, wire)
        elif self.receiver is not None:
            self.receiver.take(self, wire)

    def answer_in_chunks(self, chunks: list[bytes]) -> None:
        """Pass a long reply on, if possible without copying it."""
        if self.batch is not None:
            self.batch.fulfill_chunks(self.index, chunks)
        elif self.receiver is not None:
            self.receiver.take_chunks(self, chunks)


class Hold:
    """The held requests of a slot. Later requests queue behind them to preserve the order.

    - ``reasons``: pending conditions: a retry time, and connections with earlier requests.
    - ``due``: the retry time in monotonic nanoseconds, or 0.
    - ``is_outage``: the slot's shard has no master.
    - ``recoveries``: how many of the reasons are broken streams (:mod:`.recovery`).
    """

    __slots__ = ("pool", "slot", "requests", "reasons", "due", "is_outage", "recoveries")

    def __init__(self, pool: Pool, slot: int) -> None:
        self.pool = pool
        self.slot = slot
        self.requests: list[Request] = []
        self.reasons = 0
        self.due = 0
        self.is_outage = False
        self.recoveries = 0


class Identity:
    """The credentials, protocol and database that requests sharing a connection must match."""

    __slots__ = ("user", "password", "protocol", "db")

    def __init__(self, user: bytes, password: bytes, protocol: int, db: int) -> None:
        self.user = user
        self.password = password
        self.protocol = protocol
        self.db = db

    @property
    def key(self) -> tuple[bytes, bytes, int, int]:
        return self.user, self.password, self.protocol, self.db

    def make_hello(self) -> list[bytes]:
        """Return HELLO, which also lets a stopped connection continue."""
        return [b"HELLO", b"%d" % self.protocol, b"SETNAME", ROUTER_NAME, b"PROXY"]

    def handshake_requests(self) -> list[list[bytes]]:
        """Return the requests that begin a connection."""
        requests: list[list[bytes]] = []
        if self.user or self.password:
            # With the name, AUTH still succeeds after the nodes' password has been removed.
            requests.append([b"AUTH", self.user or b"default", self.password])
        requests.append(self.make_hello())
        if self.db:
            requests.append([b"SELECT", b"%d" % self.db])
        return requests


class Pool:
    """The connections for one identity, at most one per node.

    - ``is_recorded``: its connections ask to be streams. Not for those that get messages in RESP2.
    - ``setup_requests``: sent on each new connection, after the login.
    - ``prepare``: returns one more setup request, which depends on the node.
    - ``on_push``: called with each push message.
    - ``on_loss``: called with the node when a connection ends, unless the pool was closed.
    - ``on_move``: called with each slot that moves away from a connected node.
    - ``ref_count``: tasks that still need the connections. Closing is deferred until it is 0.
    """

    __slots__ = (
        "dispatcher",
        "identity",
        "upstreams",
        "holds",
        "is_recorded",
        "setup_requests",
        "prepare",
        "on_push",
        "on_loss",
        "on_move",
        "ref_count",
        "close_requested",
    )

    def __init__(
        self,
        dispatcher: Dispatcher,
        identity: Identity,
        on_push: Callable[[bytes], None] | None,
        on_loss: Callable[[UpstreamNode], None] | None,
        on_move: Callable[[int], None] | None,
        prepare: Callable[[UpstreamNode], Awaitable[list[bytes]]] | None,
    ) -> None:
        self.dispatcher = dispatcher
        self.identity = identity
        self.upstreams: dict[UpstreamNode, Upstream] = {}
        self.holds: dict[int, Hold] = {}  # by slot
        self.is_recorded = on_push is None
        self.setup_requests: list[list[bytes]] = []
        self.prepare = prepare
        self.on_push = on_push
        self.on_loss = on_loss
        self.on_move = on_move
        self.ref_count = 0
        self.close_requested = False

    def open(self, target: UpstreamNode) -> Upstream:
        """Return the connection to a node. It may yet have to be opened."""
        upstream = self.upstreams.get(target)
        if upstream is None:
            upstream = self.upstreams[target] = Upstream(self, target)
            self.dispatcher.connect(upstream)
        return upstream

    def hold(self, slot: int) -> Hold:
        """Return the hold of a slot. If it is new, the caller must give it a reason."""
        hold = self.holds.get(slot)
        if hold is None:
            hold = self.holds[slot] = Hold(self, slot)
        return hold

    @property
    def is_busy(self) -> bool:
        """True if any request has no reply yet."""
        if self.holds:
            return True
        return any(upstream.is_busy for upstream in self.upstreams.values())

    def close(self) -> None:
        """Close all connections. Requests without a reply get none."""
        for upstream in list(self.upstreams.values()):
            upstream.close()
        self.holds = {}
        # The callbacks belong to the pool's client, and would form a reference cycle with it.
        self.prepare = None
        self.on_push = None
        self.on_loss = None
        self.on_move = None


class Upstream:
    """A connection to a node."""

    __slots__ = (
        "pool",
        "target",
        "dispatcher",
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
        "_holds",
        "last_read_ns",
        "release",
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
    )

    def __init__(self, pool: Pool, target: UpstreamNode) -> None:
        self.pool = pool
        self.target = target
        self.dispatcher = pool.dispatcher
        self.sock: socket.socket | None = None
        self.process = UNKNOWN
        self.is_closed = False
        self.is_stopped = False
        # While it is stopped: the refused requests with their errors, and those executed since.
        self.refused: list[tuple[Request, bytes]] = []
        self.executed_while_stopped: list[Request] = []
        self.queue: list[Request] = []  # not sent yet
        # Sent, at least in part. The first `_answered` have their reply, and are soon removed.
        self._sent: list[Request] = []
        self._answered: i64 = 0
        self._removed = 0  # how many requests have left `_sent`
        # Holds, each with the count of answered requests at which it is released.
        self._holds: list[tuple[int, Hold]] = []
        self.last_read_ns = 0  # when the node last sent anything, or had nothing to answer
        self.release: Callable[[], None] | None = None  # closes what else belongs to the socket
        self.splitter = ReplySplitter()
        self._wire: Wire | None = None
        self._fd = -1
        self._flush_scheduled = False  # the dispatcher will call `flush`
        self._unsent: memoryview | None = None  # what the socket has not accepted yet
        self.stream = b""  # the node's ID for it; empty if the node does not record replies
        self.is_outdated = False  # the node refuses requests for data, and demands a new connection
        self._extra_replies = 0  # those of the handshake and of groups, beyond one per request
        self._acknowledged = 0  # the number of replies that the node may forget
        self._unacknowledged_bytes = 0
        self._reads_end = 0  # the count of requests up to the last one sent that may only read

    @property
    def is_busy(self) -> bool:
        """True if any request has no reply yet."""
        return len(self.queue) > 0 or self._answered < len(self._sent) or self.is_stopped

    @property
    def memory(self) -> int:
        """The bytes of encoded requests that are unsent, and of the reply that is incomplete."""
        return (0 if self._unsent is None else len(self._unsent)) + self.splitter.size

    def find_slots(self) -> set[int]:
        """Return the slots of all requests that have not been executed yet."""
        slots = {request.slot for request in self._sent[self._answered :] + self.queue}
        return slots | {request.slot for request, _ in self.refused}

    def hold_slot(self, slot: int) -> None:
        """Hold the slot's new requests until this connection's current ones are answered."""
        hold = self.pool.hold(slot)
        hold.reasons += 1
        self._holds.append((self._removed + len(self._sent) + len(self.queue), hold))

    def take_holds(self) -> list[Hold]:
        """Remove and return all holds that wait for this connection."""
        holds = [hold for _, hold in self._holds]
        self._holds = []
        return holds

    def _release_answered(self) -> None:
        answered = self._removed + self._answered
        ended = [hold for count, hold in self._holds if count <= answered]
        if ended:
            self._holds = [entry for entry in self._holds if entry[0] > answered]
            for hold in ended:
                self.dispatcher.release(hold)

    def take_queue(self) -> list[Request]:
        """Remove and return the requests that were not sent."""
        queue = self.queue
        self.queue = []
        return queue

    def get_running(self) -> Request | None:
        """Return the first request that was sent and not answered."""
        return self._sent[self._answered] if self._answered < len(self._sent) else None

    def take_sent(self) -> list[Request]:
        """Remove and return the requests that were sent and not answered."""
        sent = self._sent[self._answered :]
        self._sent = []
        self._answered = 0
        return sent

    # The stream.

    def open_stream(self, stream: bytes, received: int) -> None:
        """Note the node's ID for this connection, and how many replies have followed it."""
        self.stream = stream
        self._extra_replies = self._acknowledged = received

    @property
    def received(self) -> int:
        """The index in the stream of the first reply to the first unanswered request."""
        return self._removed + self._answered + self._extra_replies

    def acknowledge_if_idle(self, now_ns: int) -> None:
        """Let the node forget the last replies, if no request has come to carry that message."""
        if self.stream and self.received > self._acknowledged and not self.is_busy:
            if now_ns - self.last_read_ns > ACK_IDLE_NS:
                self.post(self._make_acknowledgement([]))
                self._acknowledged += 1  # its own reply needs none

    def _make_acknowledgement(self, kept: list[int]) -> Request:
        self._acknowledged = self.received
        self._unacknowledged_bytes = 0
        argv = [b"CLUSTER", b"COMPLETIONS", b"ACK", b"%d" % self._acknowledged]
        if kept:
            argv += [b"KEEP", *[b"%d" % index for index in kept]]
        request = Request(argv, 0, True, 0)
        request.pinned = True
        return request

    def _prepare_stream(self) -> None:
        """Put an acknowledgement before the queued requests, if one is due."""
        has_reads = has_pipelined_writes = False
        for request in self.queue:
            request.is_kept = False  # it may have been, on another connection
            if request.is_retryable:
                has_reads = True
                continue
            if request.group is not None:
                has_reads = True
            if request.sender is not None and request.sender.count > 1:
                has_pipelined_writes = True
        if has_reads:
            self._reads_end = self._removed + len(self._sent) + len(self.queue) + 1
        if has_pipelined_writes and self._reads_end > self._removed + self._answered:
            kept = self._find_exposed_reads()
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
        sent = self._removed + len(self._sent)
        self._holds = [(count + 1 if count > sent else count, hold) for count, hold in self._holds]

    def _find_exposed_reads(self) -> list[int]:
        """Return the indices of unanswered reads that a queued write of their client follows.

        They could not be repeated after that write. The indices allow for one more request before
        the queue.
        """
        requests = self._sent[self._answered :] + self.queue
        first_queued = len(requests) - len(self.queue)
        index = self.received + 1
        for request in requests:
            index += request.reply_count
        kept: list[int] = []
        writers: dict[int, list[Sender]] = {}  # by slot
        for at in range(len(requests) - 1, -1, -1):
            request = requests[at]
            if at == first_queued - 1:
                index -= 1
            sender = request.sender
            if sender is not None and sender.count > 1:
                senders = writers.get(request.slot)
                is_followed = senders is not None and sender in senders
                if is_followed and (request.is_retryable or request.group is not None):
                    if not request.is_kept:
                        request.is_kept = True
                        kept.append(index - 1)
                elif at >= first_queued and not request.is_retryable and not is_followed:
                    writers.setdefault(request.slot, []).append(sender)
            index -= request.reply_count
        return kept

    # Sending and receiving.

    def post(self, request: Request) -> None:
        """Queue a request. It is sent with others, at the end of the batch or before."""
        self.queue.append(request)
        if len(self.queue) == FLUSH_THRESHOLD:
            self.flush()
        elif not self._flush_scheduled:
            self._flush_scheduled = True
            self.dispatcher.to_flush.append(self)

    def begin(self, sock: socket.socket, wire: Wire) -> None:
        """Start using the socket, whose handshake is complete."""
        self.sock = sock
        self.target.is_lost = False
        self.splitter.keeps_chunks = True
        self._wire = wire
        self._fd = sock.fileno()
        hub = self.dispatcher.hub
        hub.event_handlers[self._fd] = self.handle_events
        hub.poller.register(self._fd, READABLE)
        self.dispatcher.drop_abandoned(self)
        self.flush()

    def flush(self) -> None:
        """Send what is queued, as far as the socket accepts it."""
        self._flush_scheduled = False
        wire = self._wire
        if wire is None or self._unsent is not None or not self.queue or self.is_stopped:
            return
        if self._answered == len(self._sent):
            self.last_read_ns = self.dispatcher.engine.ended_ns
        if self.stream:
            self._prepare_stream()
        data = b"".join([request.encode() for request in self.queue])
        self._sent.extend(self.queue)
        self.queue.clear()
        try:
            sent = wire.send(data)
        except (BlockingIOError, InterruptedError):
            sent = 0
        except OSError:
            return  # the poller reports it
        if sent < len(data):
            self._unsent = memoryview(data)[sent:]
            self.dispatcher.hub.poller.modify(self._fd, READABLE | WRITABLE)

    def handle_events(self, events: int) -> None:
        """Handle what the poller reports."""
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
        except (BlockingIOError, InterruptedError):
            pass
        except (OSError, MalformedReply):
            self.fail()
        except Exception:  # a bug must not end the server
            self.dispatcher.report_bug()
            self.fail()
        if self.dispatcher.to_flush:
            self.dispatcher.flush()

    def _transmit(self, wire: Wire) -> None:
        unsent = self._unsent
        if unsent is None:
            return
        try:
            sent = wire.send(unsent)
        except (BlockingIOError, InterruptedError):
            return  # keep reading replies, or the node will stop reading requests
        self._unsent = unsent[sent:] if sent < len(unsent) else None
        if self._unsent is None:
            self.dispatcher.hub.poller.modify(self._fd, READABLE)
            self.flush()

    def _take(self, data: bytes) -> None:
        dispatcher = self.dispatcher
        self.last_read_ns = dispatcher.engine.ended_ns
        self._unacknowledged_bytes += len(data)
        dispatcher.origin = self.process
        sent = self._sent
        at: i64 = self._answered
        replies = self.splitter.feed(data)
        chunks = self.splitter.chunks
        if chunks is not None:
            self.splitter.chunks = None
            if chunks[0][0] in (PUSH, ERROR) or at >= len(sent) or not sent[at].takes_chunks:
                replies[0] = b"".join(chunks)
                chunks = None
        for wire in replies:
            kind = wire[0]
            if kind == PUSH:
                if self.pool.on_push is not None:
                    self.pool.on_push(wire)
                continue
            if at >= len(sent):
                raise MalformedReply("a reply without a request")
            request = sent[at]
            if request.group is not None:
                wire = request.group.add(wire)
                if not wire:
                    continue
                kind = wire[0]
            if kind == ERROR and self.stream and wire.startswith(NOT_REPLICATED):
                self.fail()  # the shard's records will tell
                return
            if request.group is not None:
                self._extra_replies += len(request.group.replies) - 1
            at += 1
            self._answered = at
            if kind == ERROR and (
                wire.startswith(NOT_EXECUTED)
                or (request.is_retryable and wire.startswith(UNCONFIRMED))
            ):
                self.is_stopped = True
                self.is_outdated = self.is_outdated or wire == ROLE_CHANGED
                if dispatcher.is_repeatable(request, wire):
                    self.refused.append((request, wire))
                    continue
            elif self.is_stopped:
                self.executed_while_stopped.append(request)
            # What a stream's node has acknowledged survives it, so WAIT need not know.
            if not request.is_retryable and request.sender is not None and not self.stream:
                request.sender.wrote[self.target] = self.last_read_ns
            if chunks is not None:
                request.answer_in_chunks(chunks)
                chunks = None
            elif kind == ERROR and dispatcher.is_ticket(request, wire):
                dispatcher.claim(self, request, wire[len(DEFERRED) : -2], sent[at:] + self.queue)
            else:
                request.answer(wire)
            if self.is_closed:
                return
        if 8 * at >= len(sent) or at > MAX_ANSWERED:
            del sent[:at]
            self._removed += at
            self._answered = 0
        if self.splitter.size > LARGE_REPLY:
            self._limit_reply()
        if self.is_stopped:
            if not sent:
                dispatcher.resume(self)
        elif self._holds:
            self._release_answered()

    def _limit_reply(self) -> None:
        """Discard the incomplete reply if it will not be delivered to a client."""
        splitter = self.splitter
        if splitter.is_push or self._answered == len(self._sent):
            return
        request = self._sent[self._answered]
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
        if self.pool.upstreams.get(self.target) is self:
            del self.pool.upstreams[self.target]
        if self.sock is not None:
            hub = self.dispatcher.hub
            hub.poller.unregister(self._fd)
            del hub.event_handlers[self._fd]
            self.sock.close()
            self._wire = None
        if self.release is not None:
            self.release()

    def fail(self) -> None:
        """Close the broken connection, and reroute its requests."""
        if not self.is_closed:
            self.target.is_lost = self.sock is None
            if self.sock is not None:
                self.target.broken_ns = self.dispatcher.engine.ended_ns
            self.close()
            self.dispatcher.reroute(self)

    def refuse(self, error: bytes) -> None:
        """Close the connection, because the node does not accept it, and answer all requests."""
        self.close()
        for request in self.take_queue():
            request.answer(error)
        for hold in self.take_holds():
            self.dispatcher.release(hold)
