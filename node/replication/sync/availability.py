"""Decides which requests for data may run while a node cannot commit writes or confirm reads.

A node may have the role of a master although the sentinels have not recorded it as its shard's
master. Such a node postpones requests for data at first. Within moments, the node is usually
promoted or learns where to send the client. After ``MAX_POSTPONEMENT_MS``, it refuses the requests.

A former master must not look like a master to its old clients. Outside a cluster, it closes their
connections, and refuses requests for data until it has the new master's data. On connections that
were opened before that resync, it refuses requests for data for good, even as a writable replica.
"""

from __future__ import annotations

from enum import Enum
from itertools import starmap
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.command import READONLY, WRITE, Command
from sentrio.node.engine.guards import STAGE_DISK, STAGE_SYNC
from sentrio.node.engine.reply_marks import ACCESS_COMMITTED, ACCESS_WRITE
from sentrio.node.keyspace.database import UNCONFIRMED_MASTER
from sentrio.node.protocol.resp import NO_REPLY, Error, Reply
from sentrio.node.replication.sync.refusals import NO_SECOND_COPY, TOO_FEW_REPLICAS, refuse

if TYPE_CHECKING:
    from sentrio.node.engine.engine import Engine
    from sentrio.node.engine.session import Session
    from sentrio.node.replication.role import Role
    from sentrio.node.replication.sync.replies import ReplyQueue

DEMOTED: Final = "it has become a replica. Ask the sentinels for the master."
DAMAGED: Final = Error(
    b"LOADING This replica's files were damaged, and it waits for its master's data."
)


class SyncState(Enum):
    """A node's state. The values are those of ``sync_state`` in INFO."""

    OFF = "off"  # the feature is disabled, or this cluster master has never had slots
    LOADING = "loading"
    STARTING = "starting"  # a master that the sentinels have not recorded yet
    # The node has the role of a master, but the sentinels have recorded another master, or the node
    # has restarted uncleanly.
    DEPOSED = "deposed"
    SERVING = "serving"
    # The master is handing its role to a replica: a planned failover, a shutdown or a faulty disk.
    HANDING_OVER = "handing-over"
    READ_ONLY = "read-only"  # a write would not have enough copies
    # A silent replica cannot be removed from the in-sync set, or the master has no in-sync replica
    # and its disk is failing.
    STALLED = "stalled"
    REPLICA = "replica"


class Availability:
    """Postpones or refuses requests according to a node's state in synchronous replication.

    :meth:`guard` is installed in the engine in all states except OFF, LOADING and SERVING.
    """

    def __init__(self, engine: Engine, role: Role, replies: ReplyQueue) -> None:
        self.state = SyncState.OFF
        self.reason = ""  # why this master refuses requests, and how to fix the cause
        self.is_postponing = False  # requests wait, instead of being refused
        self.is_outdated = False  # the node is a former master whose last writes may be rolled back
        self.is_damaged = False  # the data were loaded from damaged files
        self._engine = engine
        self._role = role
        self._replies = replies
        # The IDs of the sessions that were opened before this former master had resynced.
        self._former_clients: set[int] = set()

    def update(self, state: SyncState, reason: str, is_postponing: bool) -> None:
        """Apply the node's current state, and resume the postponed requests if it has changed."""
        self.reason = reason
        if (state, is_postponing) == (self.state, self.is_postponing):
            return
        engine = self._engine
        self.state = state
        self.is_postponing = is_postponing
        if state != SyncState.REPLICA:
            self.is_outdated = False
            self._former_clients.clear()
        engine.guards.remove(self.guard)
        if state not in (SyncState.OFF, SyncState.LOADING, SyncState.SERVING):
            engine.guards.add(STAGE_SYNC, self.guard)
        # A master that the sentinels have not recorded as such must not expire keys. Its
        # append-only file must stay unchanged, because it may be compared with the files of the
        # other members of the in-sync set.
        is_unconfirmed = state in (SyncState.STARTING, SyncState.DEPOSED)
        engine.keyspace.inhibit_expiry(UNCONFIRMED_MASTER, is_unconfirmed)
        engine.blocking.resume_postponed()

    def dismiss_clients(self) -> None:
        """Disconnect the clients that have used this node as a master, after its demotion.

        A client that is waiting for a reply stays connected until its next request, so that it does
        not send a write twice.
        """
        self.is_outdated = True
        for session in self._engine.sessions.values():
            if not session.marks.was_used or session.modes.follows_redirects:
                continue
            session.marks.was_used = False
            is_busy = session.running or session.blocked or session.out or session.query_size
            promises = session.promises
            is_owed = is_busy or (promises is not None and promises.batches)
            if not is_owed and session.wake is not None:
                session.closing = True
                session.wake()

    def note_resynced(self) -> None:
        """Serve reads on new connections, because the node now has its master's data.

        This applies to a former master. Requests on existing connections are still refused, because
        those clients may expect a master, even if they have not sent anything yet.
        """
        if self.is_outdated:
            self.is_outdated = False
            self._former_clients = set(self._engine.sessions)

    def guard(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Postpone or refuse a request for data, as the state demands."""
        state = self.state
        if state == SyncState.DEPOSED and command.name == b"ping" and not self.is_postponing:
            # This error makes any sentinel consider this master down, even a Redis Sentinel.
            return Error(b"BEHIND This server cannot act as the master: %b" % self.reason.encode())
        if not (command.access or command.flags & WRITE or command.name == b"exec"):
            return None
        requests = [(command, argv)]
        if command.name == b"exec" and session.transaction is not None:
            requests = [(queued.command, queued.argv) for queued in session.transaction.queue]
        commands = [each for each, _ in requests]
        writes = any(each.flags & WRITE for each in commands)
        if not writes and not any(each.access for each in commands):
            return None
        if state == SyncState.REPLICA:
            return self._guard_replica(session, command, argv, commands)
        # This check also runs before each command of a running script, which can neither wait nor
        # be stopped halfway.
        is_in_script = session.caller is not None or session.running is not None
        if state == SyncState.READ_ONLY:
            if not is_in_script and not any(starmap(self._engine.table.may_write, requests)):
                return None
            if self.is_postponing and not is_in_script:
                return self._postpone(session, command, argv)
            return self._explain_read_only() if writes else None
        if is_in_script:
            return None
        if self.is_postponing:
            return self._postpone(session, command, argv)
        if state == SyncState.HANDING_OVER:
            return None
        if state == SyncState.STALLED and self._can_answer(requests):
            return None
        return refuse(session, self._role.clustered, self.reason)

    def _can_answer(self, requests: list[tuple[Command, list[bytes]]]) -> bool:
        """Return whether requests only read committed keys, and only a disk is silent."""
        uncommitted = self._engine.uncommitted
        return self._replies.gets_leases and all(
            not command.access
            or (command.mark == ACCESS_COMMITTED and not uncommitted.concern(command, argv))
            for command, argv in requests
        )

    def _explain_read_only(self) -> Error:
        return (
            TOO_FEW_REPLICAS if self._engine.config.integer("min-sync-replicas") else NO_SECOND_COPY
        )

    def _postpone(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        if session.transaction is not None and command.name != b"exec":
            return None  # the command is only being queued in MULTI
        self._engine.blocking.postpone(session, command, argv).is_paused = True
        return NO_REPLY

    def _guard_replica(
        self, session: Session, command: Command, argv: list[bytes], commands: list[Command]
    ) -> Reply:
        client = session.caller or session
        if self.is_damaged and not client.from_master and _only_read(commands):
            return DAMAGED
        if self._role.clustered or client.from_master:
            return None
        writes = any(each.flags & WRITE for each in commands)
        is_former = self.is_outdated or client.id in self._former_clients
        if client.modes.follows_redirects:
            if client.modes.read_only or client.running is not None:
                return None  # the client accepts stale reads, or its script is already running
            if self.is_postponing:
                # During a planned failover, hold the request instead of redirecting it, because the
                # new master is not serving yet.
                return self._postpone(session, command, argv)
            if writes or any(each.flags & READONLY for each in commands):
                return None  # leave the redirect to ReplicaRestrictions
        elif writes and self._engine.config.boolean("replica-read-only"):
            client.closing = True
            if not self._engine.guards.has_stage(STAGE_DISK):
                return None  # ReplicaRestrictions will reply READONLY
        return refuse(client, False, DEMOTED) if is_former else None


def _only_read(commands: list[Command]) -> bool:
    return not any(command.access & ACCESS_WRITE for command in commands)
