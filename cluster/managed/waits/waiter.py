"""What a node knows of a router's blocked clients."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from sentrio.cluster.managed.waits.messages import MAX_SILENCE_NS
from sentrio.node.engine.blocking_arguments import STREAM, BlockingArguments
from sentrio.node.engine.command import Command
from sentrio.node.engine.impersonation import TRACKS_READS
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import Database

QueueName = tuple[Database, bytes, int, bytes, int]
"""The database, the key, the kind of data, the consumer group, and CLAIM's idle time or -1."""


class RouterLink:
    """A router's connection. ``waiters`` are queued or have a reservation, and are keyed by ID."""

    def __init__(self, session: Session) -> None:
        self.session = session
        self.waiters: dict[int, RemoteWaiter] = {}
        self.silent_ns = 0
        # The IDs of waits whose clients have left, each with the router's highest ID at the time.
        self.abandoned: dict[int, int] = {}

    def forget_abandoned(self, wait_id: int) -> None:
        """Drop the departures whose cancellations preceded the registration with this ID."""
        abandoned = self.abandoned
        while abandoned and abandoned[oldest := next(iter(abandoned))] < wait_id:
            del abandoned[oldest]

    @property
    def is_silent(self) -> bool:
        """True if the router's heartbeats have stopped."""
        return self.silent_ns > MAX_SILENCE_NS

    @property
    def takes_replies(self) -> bool:
        """True if a reply would be recorded, and is likely to reach its client."""
        session = self.session
        if session.stream is None or session.stream.is_ended:
            return False
        return not (self.is_silent or session.closing or session.killed)


class RemoteWaiter:
    """A router's blocked client.

    - ``identity``: its user, the proof of its login, its protocol and its modes. Empty if the
      command has keys on other shards too, so that only the router can execute it.
    - ``places``: for each queue that it is in, the position of the key in the command, and the
      smallest supply that serves it.
    - ``is_running``: its command is being executed.
    """

    def __init__(
        self,
        link: RouterLink,
        wait_id: int,
        arrived_ns: int,
        command: Command,
        arguments: BlockingArguments,
        identity: list[bytes],
    ) -> None:
        self.link = link
        self.id = wait_id
        self.rank = (arrived_ns, link.session.id, wait_id)
        self.db = link.session.db
        self.command = command
        self.arguments = arguments
        self.identity = identity
        self.is_write = arguments.kind != STREAM
        self.places: dict[QueueName, tuple[int, int]] = {}
        self.reserved_in: QueueName | None = None
        self.is_running = False

    @property
    def is_abandoned(self) -> bool:
        """True if the client has left, so that its cancellation is on its way."""
        return self.id in self.link.abandoned

    @property
    def destinations(self) -> list[bytes]:
        """The key that a move adds to, or no key."""
        return self.arguments.keys[len(self.arguments.awaited) :]

    @property
    def may_run_here(self) -> bool:
        """True if the node executes the command, instead of waking the router."""
        return len(self.identity) > 0 and self.link.takes_replies

    @property
    def is_cached(self) -> bool:
        """True if the client caches the reply until one of the keys is invalidated."""
        return not self.is_write and len(self.identity) > 0 and TRACKS_READS in self.identity[3]

    def name_queue(self, key: bytes) -> QueueName:
        """Return the name of the queue in which the client waits for a key."""
        arguments = self.arguments
        return self.db, key, arguments.kind, arguments.group, arguments.min_idle_ms

    def omit_keys(self, locked: list[bytes]) -> list[bytes]:
        """Return the request without some keys, or [] if the request needs one of those keys.

        A key that a transaction has locked has no data for the client before the commit.
        """
        arguments = self.arguments
        if not locked:
            return arguments.argv
        positions = [at for at, key in enumerate(arguments.awaited) if key not in locked]
        return arguments.select(positions) if 0 < len(positions) < len(arguments.awaited) else []
