"""The master's side of synchronous replication: the replicas' handshakes and acknowledgements."""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.acl.control import NEEDS_CLUSTER_SECRET, SERVERS
from sentrio.node.consensus.codec import decode, encode
from sentrio.node.protocol.resp import Reply, ReplyError, Status
from sentrio.node.replication.replica import ONLINE, Replica
from sentrio.node.replication.sync.frames import LEASE, RECORD, encode_frame
from sentrio.node.replication.sync.handover import SUCCESSOR_GRACE_MS
from sentrio.node.replication.sync.introduction import (
    ASYNC,
    NOT_MASTER,
    STILL_MEMBER,
    Introduction,
)
from sentrio.node.replication.sync.protocol.timing import TICK_MS

if TYPE_CHECKING:
    from sentrio.node.replication.role import Role
    from sentrio.node.replication.sync.component import SyncReplication
    from sentrio.node.replication.sync.protocol.in_sync_set import InSyncSet

# The minimum interval between reviews of the in-sync set that acknowledgements trigger.
MIN_REVIEW_INTERVAL_MS: Final = TICK_MS // 5


class SyncMasterSide:
    """Maps the replicas' connections to their progress in the current in-sync set."""

    def __init__(self, sync: SyncReplication, role: Role) -> None:
        self._sync = sync
        self._role = role
        self._in_sync: InSyncSet | None = None  # the set that the replicas in `_epochs` belong to
        # The replicas whose progress is tracked, each with the epoch of the last record sent to it.
        self._epochs: dict[Replica, int] = {}
        # Replicas that asked for synchronous replication, but were told ASYNC because this node was
        # not yet the shard's master.
        self._early: set[Replica] = set()
        self._reviewed_at = 0
        sync.on_event.append(self._update)

    def introduce(self, replica: Replica, argv: list[bytes]) -> Reply:
        """Answer ``REPLCONF in-sync`` (:mod:`.introduction`). Raises ReplyError."""
        sync = self._sync
        # The other members would send the secret to the addresses in a record.
        if replica.session.lacks_secret(SERVERS):
            raise ReplyError(NEEDS_CLUSTER_SECRET % b"REPLCONF in-sync")
        if not sync.is_enabled:
            self._early.add(replica)
            return Status(ASYNC)
        try:
            introduction = decode(Introduction, argv[2])
        except ValueError as error:
            raise ReplyError(f"ERR REPLCONF in-sync is malformed: {error}".encode()) from None
        machine = sync.active_machine
        if machine is None:
            raise ReplyError(NOT_MASTER)
        is_same_shard = introduction.shard == machine.shard
        # In a cluster, a replica adopts its master's shard. Outside a cluster, both must be
        # configured with the same shard name.
        if not is_same_shard and not self._role.clustered:
            sync.log(
                "warning",
                f"Replica {replica.name} has sync-master-name {introduction.shard}, not "
                f"{machine.shard}. It cannot join the in-sync set.",
            )
            return Status(ASYNC)
        if introduction.record is not None:
            with sync.event():
                machine.learn(introduction.record, sync.now())
        if introduction.is_handover and self._role.is_replica:
            sync.check_promotion()
            sync.request_promotion(is_planned=True)
            return sync.await_promotion(replica.session, argv, argv)
        if sync.in_sync is not None:
            return self._connect(sync.in_sync, replica, introduction)
        if not machine.may_serve_async(introduction.member):
            raise ReplyError(NOT_MASTER)
        self._early.add(replica)
        return Status(ASYNC)

    def _connect(self, in_sync: InSyncSet, replica: Replica, introduction: Introduction) -> Reply:
        member = introduction.member
        if member.run == in_sync.record.members[0].run:
            raise ReplyError(NOT_MASTER)
        for old in list(self._epochs):
            if old is not replica and old.progress and old.progress.member.run == member.run:
                old.disconnect()
        self._early.discard(replica)
        replica.progress = in_sync.connect(member, self._sync.written(), self._sync.now())
        self._epochs[replica] = in_sync.record.epoch
        self._sync.poke()
        return Status(encode(in_sync.record))

    def check_resync(self, replica: Replica, *, discards_data: bool) -> None:
        """Raise ReplyError unless this server's data may be sent to a replica now.

        ``discards_data`` means that the replica would truncate its log, or take a full copy.
        """
        sync = self._sync
        machine = sync.active_machine
        if sync.in_sync is None:
            if not self._role.is_replica and machine is not None and machine.has_members:
                raise ReplyError(NOT_MASTER)
            if machine is not None and machine.state.damage:
                raise ReplyError(NOT_MASTER)
        elif replica in self._early:
            # The replica was told ASYNC before this node became the shard's master. It must repeat
            # REPLCONF in-sync, or it would never join the in-sync set.
            raise ReplyError(NOT_MASTER)
        elif discards_data and replica.progress is not None:
            is_admitted = sync.in_sync.admit_full_resync(replica.progress)
            sync.poke()
            if not is_admitted:
                raise ReplyError(STILL_MEMBER)

    def acknowledge(self, replica: Replica, argv: list[bytes]) -> None:
        """Process REPLCONF ACK from a replica that takes part in synchronous replication."""
        sync = self._sync
        if argv[-2] != LEASE and replica is sync.handover.successor:
            # This replica was asked to take over, and now sends ACKs without LEASE. Ignore them:
            # they would remove the replica from the in-sync set, and its promotion would fail.
            return
        if not sync.replies.acknowledge(replica, argv):
            now = sync.now()
            if now - self._reviewed_at >= MIN_REVIEW_INTERVAL_MS:
                self._reviewed_at = now
                sync.poke()

    def may_take_over(self, replica: Replica) -> bool:
        """Return whether this master may hand its role over to a replica."""
        if not self._sync.is_enabled or self._sync.in_sync is None:
            return not self._sync.is_enabled
        progress = replica.progress
        return progress is not None and bool(self._sync.in_sync.record.find((progress.member.run,)))

    @property
    def is_holding_replies(self) -> bool:
        """Whether any reply to a client is waiting for the in-sync replicas or the disk."""
        return self._sync.replies.count_waiting() > 0

    def remove(self, replica: Replica) -> None:
        """Note that a replica has disconnected."""
        self._early.discard(replica)
        progress, replica.progress = replica.progress, None
        if self._epochs.pop(replica, None) is not None and self._in_sync and progress:
            grace = SUCCESSOR_GRACE_MS if replica is self._sync.handover.successor else 0
            self._in_sync.disconnect(progress, self._sync.now() + grace)
            self._sync.poke()

    def _update(self) -> None:
        in_sync = self._sync.in_sync
        if in_sync is not self._in_sync:
            self._in_sync = in_sync
            former, self._epochs = self._epochs, {}
            for replica in former:
                replica.progress = None
                replica.kill()
        for replica, epoch in self._epochs.items():
            if in_sync and epoch != in_sync.record.epoch and replica.state == ONLINE:
                self._epochs[replica] = in_sync.record.epoch
                replica.push(encode_frame(RECORD, encode(in_sync.record)))
