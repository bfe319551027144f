"""Delays a shutdown until the replicas have all data.

On SHUTDOWN without NOW, or on a signal, some replicas may not have acknowledged all data yet. Then
clients' writes are paused, and the server waits for these replicas for up to ``shutdown-timeout``
seconds. SHUTDOWN ABORT cancels the shutdown.

With SHUTDOWN FAILOVER, a master in a cluster then asks a replica that has all data to take over, as
in Valkey 9. Unlike Valkey, the master keeps running until the replica has taken over, so that
paused writes are redirected. In a managed cluster, it keeps trying for ``shutdown-timeout``, and
serves its clients between the attempts (:mod:`.sync.handover`).

Behaviour follows ``prepareForShutdown``, ``isReadyToShutdown`` and ``finishShutdown`` in server.c
of Redis 7.2.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.information import Fields, Section
from sentrio.node.protocol.resp import Error
from sentrio.node.replication.replica import STATE_NAMES, Replica
from sentrio.node.server.server import (
    SHUTDOWN_FAILED,
    ShutdownRefused,
    ShutdownRequest,
    ShutdownTooEarly,
)
from sentrio.node.services.clients.pause import (
    BY_FAILOVER,
    BY_SHUTDOWN,
    FOREVER,
    PAUSE_WRITE,
    Pause,
)

if TYPE_CHECKING:
    from sentrio.node.replication.history import History
    from sentrio.node.replication.master_side import MasterSide
    from sentrio.node.replication.role import Role
    from sentrio.node.replication.sync.component import SyncReplication
    from sentrio.node.server.server import Server

SECOND_NS: Final = 1_000_000_000
ELECTION_NS: Final = 5 * SECOND_NS  # the timeout of a replica's election
# How long a handover waits while no replica is connected. A replica stays away during its election.
MAX_ALONE_NS: Final = 2 * ELECTION_NS


class Shutdown(Component):
    """Postpones and completes a shutdown."""

    def __init__(
        self,
        server: Server,
        role: Role,
        history: History,
        master_side: MasterSide,
        pause: Pause,
        sync: SyncReplication,
    ) -> None:
        super().__init__(server.engine)
        self._server = server
        self._config = server.config
        self._log = server.log
        self._master_side = master_side
        self._history = history
        self._role = role
        self._pause = pause
        self._sync = sync
        self._replica_seen_ns = 0  # during a handover, when a replica was last connected
        self._request: ShutdownRequest | None = None  # the postponed shutdown; None: there is none
        self._end_ns = 0  # the monotonic deadline of the postponed shutdown
        self._failover_requested = False  # a replica has been asked to take over
        self._server.shutdown_delays.append(self)
        self._server.shutdown_hooks.insert(0, self.report)

    @property
    def _is_ready(self) -> bool:
        acknowledgements = self._master_side.acknowledgements
        return all(map(acknowledgements.is_caught_up, self._master_side.replicas))

    def begin(self, request: ShutdownRequest) -> bool:
        """Postpone the shutdown if it has to wait for replicas, and return whether it does.

        It waits if a replica lacks data, or if a replica can take over for SHUTDOWN FAILOVER.
        """
        seconds = self._config.integer("shutdown-timeout")
        self._failover_requested = False
        if request.now or not seconds:
            self._request_failover(request)
            return False
        if request.failover and self._sync.in_sync is not None and self._master_side.replicas:
            self._sync.handover.shutdown_at = self._sync.now()
            self._replica_seen_ns = self.engine.clock.monotonic_ns()
        elif self._is_ready and not self._find_candidates(request):
            return False
        else:
            self._master_side.acknowledgements.request_acks()
            self._pause.begin(PAUSE_WRITE, FOREVER, BY_SHUTDOWN)
        self._log.notice("Waiting for replicas before shutting down.")
        self._request = request
        self._master_side.acknowledgements.ack_listeners[self._check] = None
        self._server.shutdown_postponed = True
        self._end_ns = self.engine.clock.monotonic_ns() + seconds * SECOND_NS
        return True

    def abort(self) -> bool:
        """Cancel the postponed shutdown (SHUTDOWN ABORT). Return False if there is none."""
        if self._request is None:
            return False
        self._cancel()
        self._log.notice("Shutdown manually aborted.")
        return True

    def _cancel(self) -> None:
        self._request = None
        self._master_side.acknowledgements.ack_listeners.pop(self._check, None)
        self._server.shutdown_postponed = False
        self._sync.handover.shutdown_at = 0
        blocking = self.engine.blocking
        for wait in list(blocking.waits):
            if wait.command.name == b"shutdown":
                blocking.end(wait, Error(SHUTDOWN_FAILED))
        if self._failover_requested and not self._role.is_replica:
            # Keep writes paused, because the replica may still win its election and would lack any
            # further writes.
            until = self.engine.keyspace.now + ELECTION_NS // 1_000_000
            self._pause.begin(PAUSE_WRITE, until, BY_FAILOVER)
        self._pause.end(BY_SHUTDOWN)

    def tick(self, now_ns: int) -> None:
        if self._sync.handover.shutdown_at:
            self._await_handover(now_ns)
        else:
            self._check()

    def _await_handover(self, now_ns: int) -> None:
        """Poll the sentinels until this node is a replica, or until waiting is of no more use.

        The next tick then shuts down, after the postponed requests have been redirected.
        """
        handover = self._sync.handover
        if self._master_side.replicas:
            self._replica_seen_ns = now_ns
        is_late = now_ns >= min(self._end_ns, self._replica_seen_ns + MAX_ALONE_NS)
        if self._role.is_replica or (is_late and not handover.is_active):
            handover.shutdown_at = 0
            self._end_ns = now_ns
        else:
            self._sync.poll_soon()

    def keep_alive(self, now_ns: int) -> None:
        self.tick(now_ns)

    def idle_time(self) -> float:
        return MAX_IDLE_SECONDS

    def _check(self) -> None:
        """Shut down once the replicas have all data or one has taken over, or the time is up."""
        request = self._request
        if request is None or self._sync.handover.shutdown_at:
            return
        if self._failover_requested and self._role.is_replica and self._pause.holds(BY_SHUTDOWN):
            self._pause.end(BY_SHUTDOWN)
            return  # shut down in the next tick, after the paused clients have been redirected
        if self._pause.holds(BY_SHUTDOWN):
            self._request_failover(request)
        is_done = self._role.is_replica if self._failover_requested else self._is_ready
        if is_done or self.engine.clock.monotonic_ns() >= self._end_ns:
            try:
                self._server.finish_shutdown(request)
            except ShutdownTooEarly:
                return  # the next tick tries again
            except ShutdownRefused:
                self._cancel()

    def _find_candidates(self, request: ShutdownRequest) -> list[Replica]:
        """Return the replicas that could take over once they have all data.

        The list is empty if any replica has not sent its node ID, because such a replica would not
        understand the takeover request.
        """
        replicas = self._master_side.replicas
        if not request.failover or self._role.is_replica:
            return []
        if not all(replica.node_id for replica in replicas):
            return []
        return self._master_side.list_successors()

    def _request_failover(self, request: ShutdownRequest) -> None:
        """Ask a caught-up replica to take over, unless a replica has already been asked."""
        if self._failover_requested:
            return
        is_caught_up = self._master_side.acknowledgements.is_caught_up
        for replica in filter(is_caught_up, self._find_candidates(request)):
            self._log.notice(f"Perform auto failover to replica {replica.name} on shutdown.")
            self._master_side.request_takeover(replica)
            self._failover_requested = True
            self._end_ns = self.engine.clock.monotonic_ns() + ELECTION_NS
            return

    def report(self, request: ShutdownRequest) -> None:
        """Log which replicas lack data."""
        if request.failover and not self._failover_requested and not self._role.is_replica:
            self._log.warning("Unable to find a replica to perform the auto failover on shutdown.")
        replicas = self._master_side.replicas
        if not replicas:
            return
        lagging = [
            replica
            for replica in replicas
            if not self._master_side.acknowledgements.is_caught_up(replica)
        ]
        now = self.engine.keyspace.now
        for replica in lagging:
            lag = now // 1000 - replica.session.last_read_ms // 1000 if replica.streaming else 0
            self._log.notice(
                f"Lagging replica {replica.name} reported offset "
                f"{self._history.offset - replica.offset} behind master, lag={lag}, "
                f"state={STATE_NAMES[replica.state]}."
            )
        self._log.notice(
            f"{len(replicas) - len(lagging)} of {len(replicas)} replicas are in sync when "
            "shutting down."
        )

    def sections(self) -> Sequence[Section]:
        return (Section("Server", self._collect, watch=lambda: self._request),)

    def _collect(self) -> Fields:
        if self._request is None:
            return []
        left = self._end_ns - self.engine.clock.monotonic_ns()
        return [("shutdown_in_milliseconds", max(0, left // 1_000_000))]
