"""A request on its way to a node, and the receivers of its reply."""

# Compiled by mypyc with -O2.
from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from sentrio.cluster.router.upstream.deaths import DeathCount
from sentrio.cluster.router.upstream.identity import NEW_CLIENT, ROUTER, Identity
from sentrio.cluster.transactions.protocol.steps import Execution, Plan, ScriptState
from sentrio.node.engine.command_table import CommandTable
from sentrio.node.engine.forwarded import ForwardedCall
from sentrio.node.engine.promises import Promises, ReplyBatch
from sentrio.node.engine.proxies import EXECUTED, TICKET
from sentrio.node.engine.session import LARGE_REPLY
from sentrio.node.protocol import traits
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import encode_request
from sentrio.node.protocol.retries import NOT_EXECUTED, REDIRECTS, has_node_wording
from sentrio.node.server.connection import Connection

SCRIPT_ERROR: Final = b"-" + EXECUTED
DEFERRED: Final = b"-" + TICKET  # prefix of a ticket for a slow read's reply (:mod:`.slow_reads`)
# The prefix of a node's error when it has accepted all queued commands, but refuses EXEC.
ABORTED: Final = b"-EXECABORT Transaction discarded because of: "
REDIRECTION: Final = re.compile(rb"-(MOVED|ASK) (\d{1,5}) (\S*):(\d{1,5})\r\n")


class Sender(Promises):
    """The part of a client's state that the dispatcher and the connections need.

    - ``dropped``: the ``Request.serial`` from which the client's requests are dropped unexecuted; 0
      if none are.
    - ``identity``: as whom nodes execute the client's next request.
    - ``last``: the newest unanswered request in the client's ordered sequence (:mod:`.sequence`).
    """

    __slots__ = ("connection", "dropped", "last", "identity")

    def __init__(self, connection: Connection) -> None:
        super().__init__(connection.session, is_routed=True)
        self.connection = connection
        self.dropped = 0
        self.identity = NEW_CLIENT
        self.last: Request | None = None

    def proceed(self, request: Request) -> None:
        """Send a request that has waited for the client's previous request."""
        raise NotImplementedError

    def drop_from(self, request: Request) -> None:
        """Execute neither this request nor any later one, because the client has left."""
        self.dropped = request.serial
        self.session.closing = True  # drops the requests that have not been routed yet

    def fence(self) -> None:
        """Route no further request of the client until all earlier ones are answered."""

    def admit(self, size: int) -> bool:
        """Return whether a reply of ``size`` bytes may be buffered for the client.

        If the reply exceeds the client's output limit, disconnect the client.
        """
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
    """Handles the reply to a request inside the router."""

    def take(self, request: Request, wire: bytes) -> None:
        """Take the encoded reply. The base class ignores it."""

    def take_chunks(self, request: Request, chunks: list[bytes]) -> None:
        """Take a long reply in chunks. It is never an error, and its header is in chunk 0."""
        self.take(request, b"".join(chunks))

    def admit(self, size: int) -> bool:
        """Return whether a reply of ``size`` bytes is wanted. If not, DISCARDED replaces it."""
        return True

    def list_calls(self) -> list[ForwardedCall]:
        """Return the clients' commands, if the request serves several."""
        return []


class Callback(Receiver):
    """Calls a function with the encoded reply."""

    def __init__(self, call: Callable[[bytes], None]) -> None:
        self._call = call

    def take(self, request: Request, wire: bytes) -> None:
        self._call(wire)


class ChunkCallback(Callback):
    """A Callback with a second function, which gets long replies as a list of chunks."""

    def __init__(
        self, call: Callable[[bytes], None], call_with_chunks: Callable[[list[bytes]], None]
    ) -> None:
        super().__init__(call)
        self._call_with_chunks = call_with_chunks

    def take_chunks(self, request: Request, chunks: list[bytes]) -> None:
        self._call_with_chunks(chunks)


class RequestGroup:
    """Requests that are sent together and yield one reply, such as a transaction.

    With ``is_lenient``, the group's reply is always the last request's reply, even if earlier
    requests have failed. A client's transaction has ``make_plan``, which makes the :class:`Plan`
    for running it across shards.
    """

    __slots__ = ("requests", "is_lenient", "make_plan", "replies")

    def __init__(
        self,
        requests: list[list[bytes]],
        is_lenient: bool = False,
        make_plan: Callable[[Execution], Plan] | None = None,
    ) -> None:
        self.requests = requests
        self.is_lenient = is_lenient
        self.make_plan = make_plan
        self.replies: list[bytes] = []

    def encode(self) -> bytes:
        """Return all requests in encoded form, and clear the replies of an earlier attempt."""
        self.replies = []
        return b"".join([encode_request(argv) for argv in self.requests])

    def add(self, wire: bytes) -> bytes:
        """Add a reply. Return the group's reply if it is complete, and otherwise b"".

        If the group has failed, its reply is the first redirection or similar refusal
        (NOT_EXECUTED), or else the first error.
        """
        replies = self.replies
        replies.append(wire)
        if len(replies) < len(self.requests):
            return b""
        if wire[0] != ERROR or self.is_lenient:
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


class RetryState:
    """What a request keeps between its attempts. Times are monotonic nanoseconds.

    - ``failed_ns``: the time of the last failed attempt, or 0.
    - ``deadline``: when retries stop, or 0 if that is not decided yet.
    - ``connection_losses``: how many connections broke while carrying the request.
    - ``deaths``: the servers to which those connections led, or None before the first.
    - ``is_fatal``: a dying master has named it as the cause, so it is not resent.
    - ``is_stalled``: it has waited for a shard without a master, or for the end of a pause.
    - ``is_runaway``: it is a script that has made its node reply BUSY to other requests. Sentinels
      replace such a master, and the script is not resent to the successor.
    - ``is_cancelled``: it is dropped instead of being sent or retried (:meth:`Request.cancel`).
    - ``has_turn``: it has met a lock, and nodes keep its turn under its serial (:mod:`.turns`).
    - ``is_called``: a node has called that turn while the request was in flight.
    - ``script_state``: that of its job in a batch that ended without executing it, or None.
    """

    __slots__ = (
        *("failed_ns", "deadline", "connection_losses", "deaths", "is_fatal"),
        *("is_stalled", "is_runaway", "is_cancelled", "has_turn", "is_called", "script_state"),
    )

    def __init__(self) -> None:
        self.failed_ns = 0
        self.deadline = 0
        self.connection_losses = 0
        self.deaths: DeathCount | None = None
        self.is_fatal = False
        self.is_stalled = False
        self.is_runaway = False
        self.is_cancelled = False
        self.has_turn = self.is_called = False
        self.script_state: ScriptState | None = None


class Request:
    """A request on its way to the owner of a slot."""

    __slots__ = (
        *("argv", "group", "sender", "identity", "call"),
        *("slot", "any_node", "is_optional", "pinned", "is_distributed", "may_share"),
        *("serial", "earlier", "later", "connection", "is_answered"),
        *("is_retryable", "is_kept", "_retry"),
        *("receiver", "batch", "index"),
    )

    def __init__(self, argv: list[bytes], slot: int, is_retryable: bool, serial: int) -> None:
        # What is executed, and for whom.
        self.argv = argv
        self.group: RequestGroup | None = None  # the requests to send instead of `argv`
        self.sender: Sender | None = None  # None for the router's own requests
        self.identity: Identity = ROUTER  # as whom it is executed
        self.call: ForwardedCall | None = None  # the client's command that it serves

        # Where it is executed.
        self.slot = slot  # selects the node, whether or not the request has a key in that slot
        self.any_node = False  # it has no keys, so another node may execute it instead
        self.is_optional = False  # it gets SKIPPED instead of waiting for a failed owner
        self.pinned = False  # it is valid only on one connection, and is never retried
        self.is_distributed = False  # it runs as a distributed transaction, not at one node
        self.may_share = False  # it may share a distributed transaction with other requests

        # Its place among its client's requests (`sequence.py`).
        self.serial = serial  # increases with every request of the router
        self.earlier: Request | None = None  # must take effect first
        self.later: Request | None = None  # waits for this request
        self.connection: object = None  # on which it is queued or in flight
        self.is_answered = False

        # What happens after a failure.
        self.is_retryable = is_retryable  # it changes nothing, so it may be executed twice
        self.is_kept = False  # the node was asked to record its reply, although it may be a read
        self._retry: RetryState | None = None

        # The reply goes to `receiver`, and to the client's reserved place (`batch`, `index`). If
        # there are both, a reply in chunks goes only to the client.
        self.receiver: Receiver | None = None
        self.batch: ReplyBatch | None = None
        self.index = 0

    @property
    def has_retry_state(self) -> bool:
        """True if ``retry`` exists. Code that runs for every request checks this first."""
        return self._retry is not None

    @property
    def retry(self) -> RetryState:
        """The state of its retries. It is created on first use, since few requests ever fail."""
        if self._retry is None:
            self._retry = RetryState()
        return self._retry

    @property
    def reply_count(self) -> int:
        """The number of replies that the node sends for this request."""
        return 1 if self.group is None else len(self.group.requests)

    @property
    def takes_chunks(self) -> bool:
        """True if the next reply may be passed on in chunks, provided it is not an error."""
        group = self.group
        if group is None:
            return True
        return len(group.replies) + 1 == len(group.requests)

    def encode(self) -> bytes:
        """Return the RESP encoding of the request, or of its group."""
        return encode_request(self.argv) if self.group is None else self.group.encode()

    def measure(self) -> int:
        """Return the bytes of the arguments of the request, or of its group."""
        requests = [self.argv] if self.group is None else self.group.requests
        return sum([len(word) for argv in requests for word in argv])

    def cancel(self) -> bool:
        """Stop retrying an unanswered request. Return True if it is certain to have no effect."""
        self.retry.is_cancelled = True
        return self.connection is None

    def note_held(self) -> None:
        """Have the event loop read ahead, so that it notices if the request's client leaves."""
        sender = self.sender
        if sender is not None and not sender.is_held:
            sender.is_held = True
            sender.connection.wake()

    def note_stall(self) -> None:
        """Note a wait for an outage or a pause. The request is dropped if its client leaves."""
        self.retry.is_stalled = True
        self.note_held()

    def note_pause(self) -> None:
        """Note a wait for CLIENT PAUSE. As in Redis, it has no deadline, but needs its client."""
        self.note_stall()
        self.retry.failed_ns = self.retry.deadline = 0

    def may_fake_errors(self, table: CommandTable) -> bool:
        """Return whether the request's command can return any error, even a redirect."""
        return table.find_traits(self.argv) & (traits.RUNS_SCRIPT | traits.FAKES_ERRORS) != 0

    def is_repeatable(self, table: CommandTable, wire: bytes) -> bool:
        """Return whether the request can be resent after ``wire``, an error in NOT_EXECUTED.

        A script can fake such an error, so for a script the error must look like the node's own.
        """
        if self.pinned:
            return False
        is_script = self.may_fake_errors(table)
        if not wire.startswith(REDIRECTS):
            return not is_script or has_node_wording(wire)
        found = REDIRECTION.fullmatch(wire)
        if found is None:
            return False
        return not is_script or (not self.any_node and int(found[2]) == self.slot)

    def list_calls(self) -> list[ForwardedCall]:
        """Return the clients' commands that the request serves."""
        calls = [] if self.receiver is None else self.receiver.list_calls()
        return calls if calls or self.call is None else [self.call]

    def is_ticket(self, table: CommandTable, wire: bytes) -> bool:
        """Return whether a reply is a ticket for fetching a slow read (:mod:`.slow_reads`)."""
        return wire.startswith(DEFERRED) and not self.may_fake_errors(table)

    def find_earlier(self) -> Request | None:
        """Return the client's latest unanswered request before this one, or None."""
        earlier = self.earlier
        while earlier is not None and earlier.is_answered:
            earlier = earlier.earlier
        return earlier

    def answer(self, wire: bytes) -> None:
        """Pass the reply on."""
        self._leave_sequence()
        if wire[0] == ERROR and wire.startswith(SCRIPT_ERROR):
            wire = b"-" + wire[len(SCRIPT_ERROR) :]
        if self.receiver is not None:
            self.receiver.take(self, wire)
        if self.batch is not None:
            self.batch.fulfill(self.index, wire)
        if self.later is not None:
            self.release_later()

    def answer_in_chunks(self, chunks: list[bytes]) -> None:
        """Pass a long reply on, if possible without copying it."""
        self._leave_sequence()
        if self.batch is not None:
            self.batch.fulfill_chunks(self.index, chunks)
        elif self.receiver is not None:
            self.receiver.take_chunks(self, chunks)
        self.release_later()

    def _leave_sequence(self) -> None:
        self.is_answered = True
        self.connection = None
        if self.earlier is not None:
            self.earlier = self.find_earlier()
        sender = self.sender
        if sender is not None and sender.last is self:
            sender.last = self.earlier

    def release_later(self) -> None:
        """Resume the later request that has been waiting for this request, if there is one."""
        later, self.later = self.later, None
        if later is not None and self.sender is not None:
            retry, clock = self._retry, self.sender.session.engine.clock
            if (
                retry is not None
                and self.is_answered
                and 0 < retry.deadline <= clock.monotonic_ns()
            ):
                # The later request inherits the timeout, since it has waited just as long. A whole
                # pipeline thus fails after one `router-timeout`.
                later.retry.deadline = later.retry.deadline or max(retry.deadline, retry.failed_ns)
            self.sender.proceed(later)
