"""A node's place in its shard, which :mod:`.machine` changes and :mod:`.invariants` checks."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

from sentrio.node.replication.sync.protocol.in_sync_set import InSyncSet
from sentrio.node.replication.sync.protocol.proposer import RecordProposer
from sentrio.node.replication.sync.protocol.record import InSyncMember, Record
from sentrio.node.replication.sync.protocol.state import SavedState, generate_id


@dataclass(slots=True)
class SyncSettings:
    """The node's configuration. ``SyncMachine.configure`` applies a change."""

    shard: str  # the shard's name; once there is a `Record`, the name in the record applies
    name: str  # the node's address, used as `InSyncMember.name`
    sentinels: tuple[str, ...]  # the sentinels' addresses
    server_id: str = ""  # ``run_id`` in INFO
    # If synchronous replication is disabled, the node's only action is to empty the in-sync set, if
    # the sentinels' record of the shard names it as the master.
    is_enabled: bool = True
    replica_timeout: int = 1_000
    min_replicas: int = 0
    has_aof: bool = False
    syncs_always: bool = False
    # Set while keys are being imported. The source node deletes each key once this node has
    # acknowledged it.
    is_importing: bool = False
    is_cache: bool = False  # the operator accepts writes whose only copy is in this node's memory
    is_clustered: bool = False  # other shards rely on what the master confirms as durable


@dataclass(frozen=True, slots=True)
class PromotionRequest:
    """A promotion that a sentinel or an operator has asked for."""

    deadline: int
    is_planned: bool  # the old master hands its role over, and stays in the in-sync set
    accepts_loss: bool


class SyncMachineState:
    """Who a node is, and whether it is the master, follows one or asks to become one.

    ``state`` is the part that survives a restart. ``loaded`` is the replication ID and offset of
    the data that the node loaded at startup.
    """

    def __init__(
        self, state: SavedState, settings: SyncSettings, loaded: tuple[str, int], random: Random
    ) -> None:
        self.state = state
        self.settings = settings
        self.run = generate_id(random)
        self.in_sync: InSyncSet | None = None  # set while this node is the shard's master
        self.request: PromotionRequest | None = None
        # The node receives the stream of the master that the sentinels have recorded.
        self.is_linked = False
        self._random = random
        # The IDs of the runs whose data this node has: the current run, and earlier runs that shut
        # down cleanly.
        self._runs = (self.run, *state.take_runs(*loaded))
        self._proposer = self._make_proposer()

    @property
    def record(self) -> Record | None:
        """The newest known record of the shard, which names its master and in-sync replicas."""
        return self.state.record

    @property
    def shard(self) -> str:
        return self.settings.shard if self.record is None else self.record.shard

    @property
    def member(self) -> InSyncMember:
        """The entry that represents this node in the in-sync set."""
        return InSyncMember(self.state.node, self.run, self.settings.name)

    @property
    def has_members(self) -> bool:
        """Whether the shard is known to use synchronous replication."""
        return self.record is not None and bool(self.record.members)

    @property
    def is_member(self) -> bool:
        """Whether this node is in the in-sync set, and so has all acknowledged writes."""
        return self.record is not None and self.record.find(self._runs) is not None

    @property
    def is_fenced(self) -> bool:
        """Whether this node must not follow any master, because it may be promoted."""
        own = self._proposer.own
        return self.request is not None or (own is not None and bool(own.members))

    def _make_proposer(self) -> RecordProposer:
        return RecordProposer(self.record, self.settings.sentinels, self.run, self._random)
