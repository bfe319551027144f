"""The feed: distributes the replication stream to the replicas.

Each logged request is appended to the backlog at once. Before a batch's replies are sent, the event
loop calls :meth:`Feed.flush`, which joins what the batch has added, and queues the same bytes
object for all replicas that are ONLINE.

With ``appendfsync always``, changes leave in the groups in which they are synced. Under synchronous
replication, a group leaves when its sync begins, so that all members sync it at the same time.
Otherwise it leaves when that sync has ended. An asynchronous replica is thus not ahead of a master
that has restarted, which would look like a loss of writes (:mod:`.restart`). For the same reason, a
resync waits for the disk too.

A replica that lags after a resync is sent the backlog in chunks, and gets the next chunk whenever
its output buffer is empty. So the data that several lagging replicas need are in memory only once.
An archiver is always served in this way, a few times per second, so it adds no work to a batch.

If the append-only file has the stream, memory holds at most MAX_LAG_BYTES for a replica. One that
is further behind is fed from disk (:mod:`.disk_feed`).
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from sentrio.node.replication.replica import CATCHING_UP, ONLINE, Replica

if TYPE_CHECKING:
    from sentrio.node.engine.engine import Engine
    from sentrio.node.persistence.aof import AppendOnlyFile
    from sentrio.node.replication.history import History
    from sentrio.node.replication.role import Role

# Bytes of a snapshot's file that are queued for a replica at once.
CHUNK_BYTES: Final = 64 * 1024
# Bytes of the backlog that are queued at once. A replica catches up only if that is more than the
# clients write between two chunks.
CATCH_UP_BYTES: Final = 1 << 20
MAX_LAG_BYTES: Final = 16 << 20
# Bytes by which the backlog may grow before it is trimmed again.
TRIM_SLACK_BYTES: Final = 64 * 1024
UNLIMITED: Final = 1 << 62


class Feed:
    """Sends the replication stream to all replicas of this server."""

    def __init__(self, engine: Engine, role: Role, history: History, aof: AppendOnlyFile) -> None:
        # Clients whose PSYNC or SYNC was accepted, by session ID, in the order of these requests.
        self.replicas: dict[int, Replica] = {}
        # The replicas in the state ONLINE. After flush(), their positions equal the replication
        # offset.
        self.online: list[Replica] = []
        # Bytes that may be queued for one replica: the hard limit of client-output-buffer-limit.
        self.limit = UNLIMITED
        self.max_lag = MAX_LAG_BYTES  # lower if the output buffer limits demand it
        # Called with a replica whose position is older than the backlog. It gets nothing more from
        # here until it is passed to :meth:`begin` again.
        self.on_backlog_miss: list[Callable[[Replica], None]] = []
        self.output_bytes = 0  # bytes queued since CONFIG RESETSTAT, snapshots included
        self._engine = engine
        self._role = role
        self._history = history
        self._aof = aof
        # Whether append() is attached to the command log, as on a master that has a backlog.
        self._reading_log = False
        # `_pending` has the data that were appended to the backlog, but are not yet queued for the
        # online replicas. It is empty while no replica is online. `_pending_start` is the offset at
        # which these data begin.
        self._pending: list[bytes] = []
        self._pending_start = 0
        self._syncing = 0  # how many items of `_pending` wait for the running sync to end
        # Callbacks that wait for the disk, each with the value of `durable` that it needs.
        self._awaiting_disk: list[tuple[int, Callable[[], None]]] = []
        self._trim_threshold = 0  # the length at which the backlog is trimmed next
        # The start and end offsets of the last run of requests that change no data (PING, GETACK).
        # If `_control_end` equals the replication offset, the stream ends with this run.
        self._control_start = 0
        self._control_end = -1
        engine.command_log.backlogs.append(self.measure)
        aof.writer.on_sync.append(self._begin_group)
        aof.writer.on_progress.append(self._end_group)

    def follow_log(self) -> None:
        """Feed the stream from the command log if this is a master with a backlog, or else stop."""
        log = self._engine.command_log
        wanted = not self._role.is_replica and self._history.backlog is not None
        if wanted and not self._reading_log:
            log.attach(self.append, messages=True)
        elif self._reading_log and not wanted:
            log.detach(self.append)
        self._reading_log = wanted
        self._aof.writer.annotate()  # the file has a new stream only from its first checkpoint on

    def holds(self, position: int) -> bool:
        """Return whether the stream can be sent from ``position`` on, from memory or from disk."""
        backlog = self._history.backlog
        return backlog is not None and (backlog.holds(position) or self._aof.holds(position))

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
                    session.wake()  # make the event loop run, so that it calls flush()
            self._pending.append(wire)
        # Trim first, because the append-only file may not have been given `wire` yet.
        if backlog.end - backlog.start > self._trim_threshold:
            self.trim()
        backlog.append(wire)

    def append_control(self, wire: bytes) -> None:
        """On a master, append requests that change no data (PING, REPLCONF GETACK)."""
        start = self._history.offset
        self._engine.command_log.append_message(wire)
        if start != self._control_end:
            self._control_start = start
        self._control_end = self._history.offset

    @property
    def written(self) -> int:
        """The offset after the last request that changed data."""
        offset = self._history.offset
        return self._control_start if offset == self._control_end else offset

    def end_batch(self) -> None:
        """Flush, unless the changes wait for a sync. This is a barrier of the event loop."""
        writer = self._aof.writer
        if not self._pending:
            return
        if self._follows_disk:
            is_held = writer.durable != writer.logged
        else:
            is_held = writer.is_grouping
        if not is_held:
            self.flush()

    @property
    def _follows_disk(self) -> bool:
        aof = self._aof
        return aof.writer.syncs_each_write and not aof.writer.is_synchronous and aof.is_complete()

    def _sync_position(self) -> None:
        """Have the log sync the current offset, if replicas must not get ahead of the disk."""
        if self._follows_disk and any(each.is_follower for each in self.replicas.values()):
            self._aof.writer.annotate()
            self._aof.writer.request_sync()

    def call_when_synced(self, callback: Callable[[], None]) -> None:
        """Call back once a replica may have the stream up to the current offset."""
        self._sync_position()
        self._awaiting_disk.append((self._aof.writer.logged, callback))
        self.review_disk()

    def review_disk(self) -> None:
        """Run the callbacks whose wait has ended. A failed disk must not prevent a copy."""
        if not self._awaiting_disk:
            return
        writer = self._aof.writer
        is_waiting = self._follows_disk and not writer.error and writer.durable != writer.logged
        waiting, self._awaiting_disk = self._awaiting_disk, []
        for logged, callback in waiting:
            if is_waiting and writer.durable < logged:
                self._awaiting_disk.append((logged, callback))
            else:
                callback()

    def _begin_group(self) -> None:
        if self._follows_disk:
            self._syncing = len(self._pending)
        else:
            self.flush()

    def _end_group(self) -> None:
        if self._syncing:
            self._queue(self._syncing)
        self.end_batch()
        self.review_disk()

    def flush(self) -> None:
        """Queue new data for the ONLINE replicas."""
        if self._pending:
            self._queue(len(self._pending))

    def _queue(self, count: int) -> None:
        pending = self._pending[:count]
        del self._pending[:count]
        self._syncing = 0
        data = pending[0] if len(pending) == 1 else b"".join(pending)
        start = self._pending_start
        end = self._pending_start = start + len(data)
        for replica in self.online:
            if replica.position == start:
                self.output_bytes += len(data)
                replica.push(data)
            elif replica.position < end:
                # The replica came online after the first part of the data was appended, and has
                # already been sent that part from the backlog.
                self.send(replica, data[replica.position - start :])
            replica.position = max(replica.position, end)
            if replica.session.out_size > self.max_lag and self._aof.holds(end):
                self.online = [each for each in self.online if each is not replica]
                self._await_drain(replica)

    def trim(self) -> None:
        """Free the part of the backlog that is beyond its size and that no replica needs."""
        backlog = self._history.backlog
        if backlog is not None:
            needed = backlog.end - self._aof.writer.buffered
            for replica in self.replicas.values():
                if self.measure_lag(replica):
                    needed = min(needed, replica.position)
            backlog.trim(needed)
            self._trim_threshold = max(len(backlog), backlog.size) + TRIM_SLACK_BYTES

    def measure_lag(self, replica: Replica) -> int:
        """Return how many bytes the backlog must keep for a replica."""
        backlog = self._history.backlog
        if backlog is None or not replica.needs_backlog:
            return 0
        if backlog.end - replica.position > self.max_lag and self._aof.holds(replica.position):
            return 0
        return backlog.end - max(replica.position, backlog.start)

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
        """How many bytes of a snapshot may be queued for a replica at once."""
        return min(CHUNK_BYTES, self.limit // 2)

    def begin(self, replica: Replica) -> None:
        """Start streaming to a replica that has all data up to ``replica.position``."""
        replica.session.last_read_ms = self._engine.keyspace.now
        self._await_drain(replica)
        self._catch_up(replica)

    def _await_drain(self, replica: Replica) -> None:
        replica.state = CATCHING_UP
        replica.session.on_drained = lambda: self._catch_up(replica)

    def serve_archiver(self, replica: Replica) -> None:
        """Send the stream up to the current offset to an archiver."""
        self.trim()  # otherwise the backlog would keep a burst of writes until the next burst
        replica.requested = self._history.offset
        if replica.state == CATCHING_UP and not replica.unsent and replica.session.on_drained:
            replica.session.on_drained()

    def _catch_up(self, replica: Replica) -> None:
        """Send more of the backlog. Called when the replica's output buffer is empty."""
        backlog = self._history.backlog
        if replica.state != CATCHING_UP:
            return
        if backlog is None or not backlog.holds(replica.position):
            for notify in self.on_backlog_miss:
                notify(replica)
            return
        if replica.is_archiver and replica.position >= replica.requested:
            return
        size = min(CATCH_UP_BYTES, self.max_lag)
        end = backlog.end
        if self._follows_disk and not replica.is_archiver:
            # What may not be on disk yet must reach this replica as it reaches the online ones.
            if self._pending:
                end = max(self._pending_start, replica.position)
            elif not self.online and end - replica.position <= size:
                end = replica.position
        if replica.position < end:
            data = backlog.read(replica.position, min(size, end - replica.position))
            replica.position += len(data)
            self.send(replica, data)
        if replica.position < end or replica.is_archiver:
            return
        replica.state = ONLINE
        replica.session.on_drained = None
        self.online.append(replica)
        if not self._pending and end < backlog.end:
            self._pending_start = end
            while end < backlog.end:
                self._pending.append(backlog.read(end, size))
                end += len(self._pending[-1])
            self._sync_position()
            self.end_batch()

    def remove(self, replica: Replica) -> None:
        """Remove a replica that has disconnected."""
        del self.replicas[replica.session.id]
        if replica in self.online:
            self.online.remove(replica)
        if not self.online:
            self._pending = []
            self._syncing = 0
        if replica.is_archiver:
            self.trim()
