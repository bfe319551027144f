"""A replica's connection to its master: the introduction, PSYNC, the stream, and leases.

It follows ``node/replication/sync/master_side.py`` and ``replica_side.py``.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from sentrio.node.replication.sync.introduction import Introduction
from sentrio.node.replication.sync.protocol.commit import Progress
from sentrio.node.replication.sync.protocol.record import Record
from tests.simulation.in_sync.storage import Snapshot, Write
from tests.simulation.in_sync.transport import Pipe

if TYPE_CHECKING:
    from tests.simulation.in_sync.server import SimulatedServer

SNAPSHOT_SECONDS: Final = 0.02


class Link:
    """Both ends of one connection. Each may still be open when the other has closed."""

    def __init__(self, replica: SimulatedServer, master: SimulatedServer) -> None:
        self.replica = replica
        self.master = master
        self._up = Pipe(replica.shard.transport, replica.name, master.name)
        self._down = Pipe(replica.shard.transport, master.name, replica.name)
        # The master's end.
        self.progress: Progress | None = None
        self.is_streaming = False
        self._is_served = True
        self._sent_epoch = 0
        # The replica's end.
        self.is_up = False
        self._lease = 0

    # Messages. A handler runs only if its end is still open.

    def _to_master(self, handler: Callable[..., None], *arguments: Any) -> None:
        self._up.send(partial(self.master.post, self._on_master, handler, arguments))

    def _to_replica(self, handler: Callable[..., None], *arguments: Any) -> None:
        self._down.send(partial(self.replica.post, self._on_replica, handler, arguments))

    def _on_master(self, handler: Callable[..., None], arguments: tuple[Any, ...]) -> None:
        if self._is_served:
            handler(*arguments)

    def _on_replica(self, handler: Callable[..., None], arguments: tuple[Any, ...]) -> None:
        if self.replica.link is self:
            handler(*arguments)

    def notify_master(self) -> None:
        """Let the master find the connection closed."""
        self._to_master(self._on_close)

    def notify_replica(self) -> None:
        """Let the replica find the connection closed."""
        self._to_replica(self.replica.lose_link)

    # The master's end.

    def close(self) -> None:
        """Disconnect the replica."""
        master = self.master
        if self._is_served:
            self._is_served = self.is_streaming = False
            master.replicas.remove(self)
            if self.progress is not None and master.in_sync is not None:
                master.in_sync.disconnect(self.progress, master.now())
            self.progress = None
            self.notify_replica()

    def _on_close(self) -> None:
        self.close()
        self.master.poke()

    def _on_introduction(self, introduction: Introduction | None) -> None:
        master, machine = self.master, self.master.machine
        if introduction is None or not master.node.is_enabled:
            self._to_replica(self._on_welcome, None)
            return
        if introduction.record is not None:
            machine.learn(introduction.record, master.now())
            master.settle()
        if introduction.is_handover and not master.is_master():
            master.promote(is_planned=True)
            self.close()  # the former master tries again, and then finds a master
        elif master.in_sync is not None and self._is_served:
            member = introduction.member
            for old in list(master.replicas):
                if old.progress is not None and old.progress.member.run == member.run:
                    old.close()
            self.progress = master.in_sync.connect(member, master.written(), master.now())
            self._sent_epoch = master.in_sync.record.epoch
            self._to_replica(self._on_welcome, master.in_sync.record)
            master.poke()
        elif machine.may_serve_async(introduction.member):
            self._to_replica(self._on_welcome, None)
        else:
            self.close()

    def _on_psync(self, record: Record | None, id: str, offset: int) -> None:
        master = self.master
        if not master.may_send_data():
            self._on_close()
        elif master.can_continue(id, offset):
            self._to_replica(self._on_continue, record, master.id)
            self.is_streaming = True
            self.send_writes(master.data[offset:])
        elif (
            master.in_sync and self.progress and not master.in_sync.admit_full_resync(self.progress)
        ):
            self._on_close()
        else:
            self._to_replica(self._on_full_resync, record)
            send = partial(master.post, self._on_master, self._send_snapshot, ())
            master.shard.timeline.after(SNAPSHOT_SECONDS, send)

    def _send_snapshot(self) -> None:
        self.is_streaming = True
        self._to_replica(self._on_snapshot, self.master.take_snapshot())

    def send_writes(self, writes: list[Write]) -> None:
        """Send a chunk of the stream."""
        if self.is_streaming and writes:
            self._to_replica(self._on_writes, writes)

    def request_lease(self, number: int) -> None:
        """Ask for this lease, if replies wait for the replica and it has not been asked."""
        progress = self.progress
        if progress and progress.is_required and progress.asked != number and self.is_streaming:
            progress.asked = number
            self._to_replica(self._on_lease, number)

    def send_record(self, record: Record) -> None:
        """Send the record, unless the replica has been sent it."""
        if self._sent_epoch != record.epoch and self.progress is not None and self.is_streaming:
            self._sent_epoch = record.epoch
            self._to_replica(self._on_record, record)

    def _on_ack(self, offset: int, lease: int | None) -> None:
        master, progress = self.master, self.progress
        if progress is None or master.in_sync is None:
            return
        if lease is None:
            progress.is_eligible = False
            is_settled = not progress.is_required
        else:
            master.in_sync.commit.acknowledge(progress, offset, lease)
            master.release()
            is_settled = progress.is_required and progress.join_offset < 0
        if not is_settled:
            master.poke()

    # The replica's end.

    def open(self, is_handover: bool) -> None:
        """Begin the handshake."""
        machine = self.replica.machine
        introduction = None
        if self.replica.node.is_enabled:
            introduction = Introduction(
                machine.shard, machine.member, machine.record, machine.is_member, is_handover
            )
        self.master.replicas.append(self)  # the kernel accepts it, even for a paused process
        self._to_master(self._on_introduction, introduction)

    def _on_welcome(self, record: Record | None) -> None:
        self._to_master(self._on_psync, record, *self.replica.position())

    def _admit(self, record: Record | None) -> bool:
        replica = self.replica
        if replica.node.is_enabled and not replica.machine.admit_master(record, replica.now()):
            replica.lose_link()
        replica.settle()
        return replica.link is self

    def _on_continue(self, record: Record | None, id: str) -> None:
        if self._admit(record):
            self.replica.rename_history(id)
            self._begin_stream()

    def _on_full_resync(self, record: Record | None) -> None:
        if self._admit(record):
            self.replica.discard_data()

    def _on_snapshot(self, snapshot: Snapshot) -> None:
        self.replica.load_snapshot(snapshot)
        self._begin_stream()

    def _begin_stream(self) -> None:
        replica = self.replica
        self.is_up = True
        if replica.node.is_enabled:
            replica.machine.link_up(replica.now())
            replica.settle()
        self.acknowledge()

    def _on_writes(self, writes: list[Write]) -> None:
        for write in writes:
            write.is_replicated = True
        self.replica.append(writes)
        self.acknowledge()

    def _on_lease(self, number: int) -> None:
        if self.replica.machine.is_linked:
            self.replica.machine.grant(self.replica.now())
            self._lease = number
            self.acknowledge()

    def _on_record(self, record: Record) -> None:
        if self.replica.machine.is_linked:
            self.replica.machine.learn(record, self.replica.now())
            self.replica.settle()

    def acknowledge(self) -> None:
        """Send REPLCONF ACK, if the stream has begun."""
        replica = self.replica
        if self.is_up and replica.link is self and replica.is_alive:
            lease = self._lease if replica.is_eligible else None
            self._to_master(self._on_ack, len(replica.data), lease)
