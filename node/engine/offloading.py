"""Offloads slow reads to forked children, so that other clients are served meanwhile.

A handler that has looked up its values, and has changed nothing, estimates the cost of the rest::

    value = find_typed(ctx.db, argv[1], Set)
    offload_elements(ctx, value, len(value), LIST_NS)
    return SetReply(value.members())

For a cheap read, this call costs one comparison. For a slow read it raises :class:`SlowRead`, and
the engine passes the request to an :class:`Offloader`. The offloader forks a child, which runs the
same handler again on the data as of the fork. In the child the call returns True, and the handler
may return a :class:`BatchedArray` instead of building the whole reply.

Only a request that a client has sent directly is offloaded, because transactions and scripts need
the result at once. The exception is a router's read of several slots: it is executed in steps, and
each step may be offloaded (:meth:`Offloading.run_step`).
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final, Protocol

from sentrio.node.engine.command import Command
from sentrio.node.engine.observers import NEVER_NS
from sentrio.node.engine.proxies import CROWDED
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.keyspace import Keyspace
from sentrio.node.protocol.resp import Encoded, Error, Reply
from sentrio.node.structures.collection import Collection

# The estimated cost of one element in compiled code, in nanoseconds. Each byte of the element adds
# about one nanosecond.
COPY_NS: Final = 20  # an element that is copied to the reply, or compared
LIST_NS: Final = 100  # an element that must first become a Python object
LOOKUP_NS: Final = 300  # an element that is looked up, picked at random, or has a number to format
SORT_NS: Final = 1000  # an element that is sorted, or becomes a nested reply

BATCH_BYTES: Final = 256 * 1024
ITEMS_PER_BATCH: Final = 256  # the batch size when the items' sizes are unknown
UNKNOWN_COUNT: Final = -1
# A placeholder for a slow read's reply that has already been queued in chunks.
STREAMED: Final = Encoded(b"")


class SlowRead(Exception):
    """Ends a handler whose request is to be offloaded. Handlers must not catch it."""


class BatchedArray:
    """A slow read's reply that a forked child encodes and sends one batch at a time.

    batches   lists of items, or encoded arrays of them
    count     the number of all items. With UNKNOWN_COUNT, nothing is sent before the last batch.
    kind      the reply's first byte in RESP3: ``*``, ``~`` for a set, or ``%`` for a map, in which
              keys and values count separately
    """

    __slots__ = ("batches", "count", "kind")

    def __init__(self, batches: Iterator[Reply], count: int, kind: bytes = b"*") -> None:
        self.batches = batches
        self.count = count
        self.kind = kind


class Offloader(Protocol):
    """The component that forks and supervises the children for slow reads."""

    def accepts(self, session: Session, cost_ns: int) -> bool:
        """Return whether a read above `slow-read-threshold` should run in a forked child."""
        ...

    def is_worthwhile(self, cost_ns: int) -> bool:
        """Return whether forking would block the server for less time than the read itself."""
        ...

    def has_room(self) -> bool:
        """Return whether :meth:`compute` may fork another child now."""
        ...

    def compute(
        self,
        session: Session,
        command: Command,
        read: Callable[[], bytes],
        on_result: Callable[[bytes | Error], None],
    ) -> Callable[[], None] | None:
        """Call ``read`` in a forked child, and pass the result to ``on_result``.

        Return a function that cancels the child, or None on failure.
        """
        ...

    def start(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Take over a slow read. Return its reply, or NO_REPLY if the client now waits.

        Return None if the fork has failed.
        """
        ...

    def start_step(
        self,
        proxy: Session,
        session: Session,
        command: Command,
        argv: list[bytes],
        read: Callable[[], Reply],
    ) -> Reply:
        """Fork a child that calls ``read``, one step of a router's read of several slots.

        ``proxy`` is the router's connection. Return a ticket with which the router claims the
        result later, CROWDED if too many children are running, or None on failure.
        """
        ...

    def claim(self, session: Session, argv: list[bytes], ticket: bytes) -> Reply:
        """Send ``session`` the reply that a proxy's ticket stands for (:mod:`.proxies`)."""
        ...


class Offloading:
    """The engine's state for offloading slow reads to forked children.

    - ``threshold_ns``: the estimated cost at which a read counts as slow.
    - ``is_child``: this process is a child, which is running the handler again.
    - ``counted``: in a child, the keyspace's hits and misses at the point where the parent's
      handler raised SlowRead. None before that point.
    """

    __slots__ = ("threshold_ns", "offloader", "is_child", "counted", "_keyspace", "_proxy")

    def __init__(self, keyspace: Keyspace) -> None:
        self.threshold_ns = NEVER_NS
        self.offloader: Offloader | None = None
        self.is_child = False
        self.counted: tuple[int, int] | None = None
        self._keyspace = keyspace
        self._proxy: Session | None = None  # set while :meth:`run_step` runs this proxy's step

    def begin_child(self) -> None:
        """Prepare a forked child to run the handler again."""
        self.is_child = True
        self.counted = None

    def decide(self, session: Session, cost_ns: int) -> bool:
        """Decide whether a forked child runs a read whose cost has reached ``threshold_ns``.

        Raises SlowRead to offload it. Return True if this process is that child, and False if the
        read must run in the server's own process.
        """
        if self.is_child:
            if self.counted is None:
                statistics = self._keyspace.statistics
                self.counted = (statistics.hits, statistics.misses)
            return True
        offloader = self.offloader
        client = self._proxy
        # Offload only a request that the client has sent directly. If `running` is not
        # `last_command`, the command is nested in a transaction or a script.
        if client is None and session.running is session.last_command and not session.deny_blocking:
            client = session
        if offloader is not None and client is not None and offloader.accepts(client, cost_ns):
            raise SlowRead
        return False

    def run_step(
        self,
        proxy: Session,
        session: Session,
        command: Command,
        argv: list[bytes],
        read: Callable[[], Reply],
        may_fork: bool,
    ) -> Reply:
        """Run ``read``, one step of a router's read of several slots, and return its result.

        ``proxy`` is the router's connection, and ``session`` executes the step. ``read`` must
        change nothing. If it is slow, a forked child calls it again, and the slow log shows
        ``command`` with ``argv``. This method then returns a ticket with which the router claims
        the result later, or CROWDED if no child is free or ``may_fork`` is false.
        """
        self._proxy = proxy
        try:
            return read()
        except SlowRead:
            session.running = None
        finally:
            self._proxy = None
        if not may_fork:
            return CROWDED
        assert self.offloader is not None
        reply = self.offloader.start_step(proxy, session, command, argv, read)
        return read() if reply is None else reply

    def start(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Pass a request whose handler has raised SlowRead to the offloader.

        Return the reply, NO_REPLY if the client now waits, or None if the fork has failed.
        """
        if self._proxy is not None:
            raise SlowRead  # `run_step` catches it, since the child must repeat the whole step
        assert self.offloader is not None
        return self.offloader.start(session, command, argv)


def offload(ctx: Session, cost_ns: int) -> bool:
    """Offload the running read to a forked child if it is slow. Return True in that child.

    Raises SlowRead in the parent. The handler must change nothing, either before or after this
    call.
    """
    offloading = ctx.engine.offloading
    return cost_ns >= offloading.threshold_ns and offloading.decide(ctx, cost_ns)


def offload_elements(ctx: Session, value: Collection, count: int, element_ns: int) -> bool:
    """Like :func:`offload`, for a read of ``count`` elements of ``value``, which may repeat."""
    cost_ns = count * element_ns
    if cost_ns + value.memory < ctx.engine.offloading.threshold_ns:
        return False
    return offload(ctx, cost_ns + value.memory * count // max(len(value), 1))


def split_range(
    value: Collection, start: int, stop: int, reverse: bool = False
) -> list[tuple[int, int]]:
    """Split the positions from ``start`` to before ``stop`` into batches of about BATCH_BYTES."""
    step = max(1, BATCH_BYTES * len(value) // max(value.memory, 1))
    spans = [(at, min(at + step, stop)) for at in range(start, stop, step)]
    if reverse:
        spans.reverse()
    return spans


def join_buckets(read: Callable[[int], list[bytes]], count: int) -> Iterator[list[bytes]]:
    """Yield what ``read`` returns for each of ``count`` buckets, in batches."""
    batch: list[bytes] = []
    for bucket in range(count):
        batch += read(bucket)
        if len(batch) >= ITEMS_PER_BATCH:
            yield batch
            batch = []
    yield batch
