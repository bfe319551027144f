"""The feed: distributes the replication stream to the replicas.

Each logged request is appended to the backlog at once. Before a batch's replies are sent, the hub
calls :meth:`Feed.flush`, which joins what the batch has added, and queues the same bytes object for
all replicas that are ONLINE.

A replica that lags after a resync is sent the backlog in chunks, and gets the next chunk whenever
its output buffer is empty. So the data that several lagging replicas need are in memory only once.
An archiver (a client that copies the stream for backups) is always served in this way, a few times
per second, so it adds no work to a batch.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.replication.replica import CATCHING_UP, ONLINE, Replica

if TYPE_CHECKING:
    from sentrio.node.engine.engine import Engine
    from sentrio.node.replication.history import History
    from sentrio.node.replication.role import Role

# Bytes of the backlog, or of a snapshot's file, that are queued for a replica at once.
CHUNK_BYTES: Final = 64 * 1024
# Bytes by which the backlog may grow before it is trimmed again.
TRIM_SLACK_BYTES: Final = 64 * 1024
UNLIMITED: Final = 1 << 62


class Feed:
    """Sends the replication stream to all replicas of this server."""

    def __init__(self, engine: Engine, role: Role, history: History) -> None:
        # Clients whose PSYNC or SYNC was accepted, by session ID, in the order of these requests.
        self.replicas: dict[int, Replica] = {}
        # The replicas in the state ONLINE. After flush(), their positions equal the replication
        # offset.
        self.online: list[Replica] = []
        # Bytes that may be queued for one replica: the hard limit of client-output-buffer-limit.
        self.limit = UNLIMITED
        self.output_bytes = 0  # bytes queued since CONFIG RESETSTAT, snapshots included
        self.is_delayed = False  # new data wait for more (`sync/commit_delay.py`)
        self._engine = engine
        self._role = role
        self._history = history
        # Whether append() is attached to the command log, as on a master that has a backlog.
        self._reading_log = False
        # `_pending` has the data that were appended to the backlog, but are not yet queued for the
        # online replicas. It is empty while no replica is online. `_pending_start` is the offset at
        # which these data begin.
        self._pending: list[bytes] = []
        self._pending_start = 0
        self._trim_threshold = 0  # the length at which the backlog is trimmed next
        # The start and end offsets of the last run of requests that change no data (PING, GETACK).
        # If `_control_end` equals the replication offset, the stream ends with this run.
        self._control_start = 0
        self._control_end = -1
        engine.command_log.backlogs.append(self.measure)

    def follow_log(self) -> None:
        """Feed the stream from the command log if this is a master with a backlog, or else stop."""
        log = self._engine.command_log
        wanted = not self._role.is_replica and self._history.backlog is not None
        if wanted and not self._reading_log:
            log.attach(self.append, messages=True)
        elif self._reading_log and not wanted:
            log.detach(self.append)
        self._reading_log = wanted

    def append(self, wire: bytes) -> None:
        """Append to the stream: logged requests on a master, the master's stream on a replica."""
        backlog = self._history.backlog
        if backlog is None:
            return
        if self.online:
            if not self._pending:
                self._pending_start = backlog.end
                session = self.online[0].session
                if session.wake is not None:
                    session.wake()  # make the hub (the event loop) run, so that it calls flush()
            self._pending.append(wire)
        backlog.append(wire)
        if backlog.end - backlog.start > self._trim_threshold:
            self.trim()

    def append_control(self, wire: bytes) -> None:
        """Append requests that change no data (PING, REPLCONF GETACK)."""
        start = self._history.offset
        self.append(wire)
        if start != self._control_end:
            self._control_start = start
        self._control_end = self._history.offset

    @property
    def written(self) -> int:
        """The offset after the last request that changed data."""
        offset = self._history.offset
        return self._control_start if offset == self._control_end else offset

    def end_batch(self) -> None:
        """Flush, unless ``is_delayed`` is set. The hub calls this before it sends replies."""
        if not self.is_delayed:
            self.flush()

    def flush(self) -> None:
        """Queue new data for the ONLINE replicas."""
        pending = self._pending
        if not pending:
            return
        data = pending[0] if len(pending) == 1 else b"".join(pending)
        self._pending = []
        start = self._pending_start
        end = start + len(data)
        for replica in self.online:
            if replica.position == start:
                self.output_bytes += len(data)
                replica.push(data)
            elif replica.position < end:
                # The replica came online after the first part of the data was appended, and has
                # already been sent that part from the backlog.
                self.send(replica, data[replica.position - start :])
            replica.position = end

    def trim(self) -> None:
        """Free the part of the backlog that is beyond its size and that no replica needs."""
        backlog = self._history.backlog
        if backlog is not None:
            lagging = [each.position for each in self.replicas.values() if each.needs_backlog]
            backlog.trim(min(lagging, default=backlog.end))
            self._trim_threshold = max(len(backlog), backlog.size) + TRIM_SLACK_BYTES

    def measure(self) -> tuple[int, int]:
        """Return the backlog's memory in bytes: up to ``repl-backlog-size``, and the excess."""
        backlog = self._history.backlog
        if backlog is None:
            return 0, 0
        within = min(backlog.memory, backlog.size)
        return within, backlog.memory - within

    def send(self, replica: Replica, data: bytes) -> None:
        """Queue bytes for one replica, and count them."""
        self.output_bytes += len(data)
        replica.push(data)

    @property
    def chunk_size(self) -> int:
        """How many bytes may be queued for a lagging replica at once."""
        return min(CHUNK_BYTES, self.limit // 2)

    def begin(self, replica: Replica) -> None:
        """Start streaming to a replica that has all data up to ``replica.position``."""
        replica.state = CATCHING_UP
        replica.session.last_read_ms = self._engine.keyspace.now
        replica.session.on_drained = lambda: self._catch_up(replica)
        self._catch_up(replica)

    def serve_archiver(self, replica: Replica) -> None:
        """Send the stream up to the current offset to an archiver (a backup client)."""
        self.trim()  # otherwise the backlog would keep a burst of writes until the next burst
        replica.requested = self._history.offset
        if not replica.unsent:
            self._catch_up(replica)

    def _catch_up(self, replica: Replica) -> None:
        """Send more of the backlog. Called when the replica's output buffer is empty."""
        backlog = self._history.backlog
        if replica.state != CATCHING_UP:
            return
        if backlog is None or not backlog.holds(replica.position):
            replica.kill()  # the replica's position is no longer in the backlog
            return
        if replica.is_archiver and replica.position >= replica.requested:
            return
        data = backlog.read(replica.position, self.chunk_size)
        if data:
            replica.position += len(data)
            self.send(replica, data)
            return
        replica.state = ONLINE
        replica.session.on_drained = None
        self.online.append(replica)

    def remove(self, replica: Replica) -> None:
        """Remove a replica that has disconnected."""
        del self.replicas[replica.session.id]
        if replica in self.online:
            self.online.remove(replica)
        if not self.online:
            self._pending = []
        if replica.is_archiver:
            self.trim()
