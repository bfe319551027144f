"""The replica's side of synchronous replication."""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING

from sentrio.node.consensus.codec import decode, encode
from sentrio.node.persistence.aof import ON
from sentrio.node.protocol.number import parse_integer
from sentrio.node.replication.stream import StreamError
from sentrio.node.replication.sync.frames import (
    FOR_CLIENT,
    FSYNC,
    LEASE,
    NO_LEASE,
    RECORD,
    TAKEOVER,
)
from sentrio.node.replication.sync.introduction import Introduction
from sentrio.node.replication.sync.protocol.record import Record

if TYPE_CHECKING:
    from sentrio.node.persistence.aof import AppendOnlyFile
    from sentrio.node.replication.control import ReplicationControl
    from sentrio.node.replication.history import History
    from sentrio.node.replication.role import Role
    from sentrio.node.replication.sync.component import SyncReplication


class SyncReplicaSide:
    """Reports events on the master link to ``SyncMachine``, and decides what to acknowledge.

    ``lease`` is the lease number to send in acknowledgements (:mod:`.frames`), or NO_LEASE.
    Acknowledgements also report ``has_disk_fault``.
    """

    def __init__(
        self,
        sync: SyncReplication,
        role: Role,
        history: History,
        aof: AppendOnlyFile,
        control: ReplicationControl,
    ) -> None:
        self.sync = sync
        self.lease = NO_LEASE
        self.has_disk_fault = False
        self._config = sync.engine.config
        self._role = role
        self._history = history
        self._aof = aof
        self._control = control
        # The last lease granted on the current connection.
        self._granted = 0
        sync.on_event.append(self._update)
        aof.writer.on_progress.append(self._on_aof_progress)

    @property
    def is_linked(self) -> bool:
        """Whether the master may be waiting for each chunk of its stream to be acknowledged."""
        return self.sync.machine is not None and self.sync.machine.is_linked

    @property
    def is_damaged(self) -> bool:
        """Whether the node has found damage in its files, and has not had a full copy since."""
        return self.sync.machine is not None and self.sync.machine.state.damage != ""

    def introduce(self, is_handover: bool) -> bytes:
        """Return the value of ``REPLCONF in-sync``, or b"" without synchronous replication."""
        machine = self.sync.active_machine
        if machine is None:
            return b""
        return encode(
            Introduction(
                machine.shard, machine.member, machine.record, machine.is_member, is_handover
            )
        )

    def admit(self, record: Record | None) -> bool:
        """Return whether to sync with a master that has answered with ``record``.

        The record names the shard's master and its in-sync set. It is None if the master does not
        take part in synchronous replication.
        """
        sync = self.sync
        machine = sync.active_machine
        if machine is None:
            return record is None
        is_foreign = record is None or record.shard != machine.shard
        if is_foreign and any(is_bound() for is_bound in sync.bindings):
            # The node's current shard still needs its data, so do not follow a master outside that
            # shard. The master may have moved to another shard, or gossip may have been wrong.
            return False
        with sync.event():
            if record is not None and record.shard != machine.shard:
                if self._role.clustered:
                    machine.adopt_shard(record, sync.now())
                return False  # the next attempt will introduce the node with its current shard
            return machine.admit_master(record, sync.now())

    def discard_data(self) -> None:
        """Note that the data are about to be replaced, or to lose their latest changes."""
        if machine := self.sync.active_machine:
            with self.sync.event():
                machine.discard_data(self.sync.now())

    def link_up(self) -> None:
        """Note that the master's replication stream begins."""
        self._granted = 0
        if machine := self.sync.active_machine:
            with self.sync.event():
                machine.link_up(self.sync.now())

    def link_down(self) -> None:
        """Note that the connection to the master has closed, whatever its state."""
        if machine := self.sync.machine:
            with self.sync.event():
                machine.link_down(self.sync.now())

    def diverge(self) -> None:
        """Note that a command from the master has failed here, so the data have diverged."""
        machine = self.sync.active_machine
        if machine is not None and machine.is_linked:
            with self.sync.event():
                machine.diverge(self.sync.now())

    def receive(self, frame: list[bytes]) -> bool:
        """Process a control message from the master (:mod:`.frames`). Raises StreamError.

        Return whether to acknowledge now, rather than at the end of a sync.
        """
        machine = self.sync.machine if self.sync.is_enabled else None
        if len(frame) == 3 and frame[1] == FSYNC:
            is_waived = parse_integer(frame[2]) == self._history.offset
            if self._aof.is_syncing or frame[2] == FOR_CLIENT:
                self._aof.writer.request_sync()
            return not (is_waived and self._will_report_sync())
        if machine is None or not machine.is_linked or len(frame) != 3:
            return True
        if frame[1] == LEASE:
            machine.grant(self.sync.replies.now())
            self._granted = parse_integer(frame[2]) or 0
            if self.lease != NO_LEASE:
                self.lease = self._granted
        elif frame[1] == RECORD:
            try:
                record = decode(Record, frame[2])
            except ValueError as error:
                raise StreamError(f"malformed record: {error}") from None
            with self.sync.event():
                machine.learn(record, self.sync.now())
        elif frame[1] == TAKEOVER:
            self._take_over()
        return True

    def _will_report_sync(self) -> bool:
        writer = self._aof.writer
        is_unsynced = self._aof.is_syncing and writer.durable != writer.logged
        return is_unsynced and self._aof.is_complete()

    def _take_over(self) -> None:
        self._aof.writer.check_space()  # the master's full disk may be this node's too
        self._update()
        if not self.has_disk_fault:
            self.sync.log("notice", "This replica takes over, as its master has asked.")
            self.sync.request_promotion()

    def _on_aof_progress(self) -> None:
        machine = self.sync.machine
        is_outdated = machine is not None and machine.settings.has_aof != (self._aof.state == ON)
        if is_outdated and self.sync.active_machine is not None:
            self.sync.poke()

    def _update(self) -> None:
        reported = (self.lease != NO_LEASE, self.has_disk_fault)
        self.has_disk_fault = self.sync.handover.sample_disk_fault(self.sync.now())
        self.lease = self._granted if self._is_eligible() else NO_LEASE
        if reported != (self.lease != NO_LEASE, self.has_disk_fault):
            self._control.acknowledge()

    def _is_eligible(self) -> bool:
        machine = self.sync.active_machine
        config = self._config
        if machine is None or not machine.is_linked or self._history.failures:
            return False
        # Do not join the in-sync set while the append-only file lacks data. After a diskless load,
        # it has the old data until it has been rewritten.
        is_unwritten = self._aof.state != ON or self._aof.writer.write_error
        if config.boolean("appendonly") and is_unwritten and not machine.is_member:
            return False
        return self.sync.is_eligible
