"""The invariants of synchronous replication. A violation raises Broken."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from sentrio.node.replication.sync.protocol.record import ALL_CRASHED, Record, describe_loss
from tests.simulation.in_sync.storage import Write, is_prefix
from tests.workload.platform import Broken

if TYPE_CHECKING:
    from tests.simulation.in_sync.server import SimulatedServer


class Proposal(NamedTuple):
    """A node's offset when it proposed a record, and whether an operator had accepted a loss."""

    offset: int
    is_forced: bool


class Request(NamedTuple):
    """A request that a master has executed, and what clients had been told before that.

    write    None for a read
    offset   the master's, afterwards
    time     the master's clock
    seen     how many writes had been acknowledged or read
    epoch    the newest ``master_epoch`` of a master that had replied
    """

    write: Write | None
    offset: int
    time: int
    seen: int
    epoch: int


class Checker:
    """Watches the records, the promotions and the replies of a shard.

    ``seen`` is the longest log that a reply has depended on. No client may ever find less.
    """

    def __init__(self, servers: dict[str, SimulatedServer]) -> None:
        self.records: list[Record] = []  # all that a node has learned, by epoch
        self.seen: list[Write] = []
        self.newest_epoch = 0  # of the masters that have replied
        self.counts = dict.fromkeys(("failovers", "writes", "reads", "losses"), 0)
        # What the deployment has given up.
        self.allows_stale_reads = False  # clocks differ in rate by more than a tenth
        self.allows_switching_off = False  # an operator has brought in asynchronous replication
        self.allows_loss = True  # some node does not sync each write
        self.has_positions = False  # all nodes have append-only files
        self._servers = servers
        self._last_master = ""
        # Earlier masters promise nothing, because of a reported loss or an empty record.
        self._first_epoch = 0
        self._unchecked_loss: Record | None = None
        self._proposals: dict[Record, Proposal] = {}

    @property
    def record(self) -> Record | None:
        """The newest record."""
        return self.records[-1] if self.records else None

    def list_running(self, record: Record) -> list[SimulatedServer]:
        """Return the servers that are still the runs that a record lists."""
        servers = self._servers.values()
        return [each for each in servers if each.is_alive and record.find((each.machine.run,))]

    def note_proposal(self, server: SimulatedServer, record: Record) -> None:
        """Note that a server sends a proposal. The first to send it is its author."""
        request = server.machine.request
        is_forced = request is not None and request.accepts_loss
        self._proposals.setdefault(record, Proposal(len(server.data), is_forced))

    def check_record(self, record: Record) -> bool:
        """Check a record that a node takes for decided. Return whether it is new."""
        if record.epoch <= len(self.records):
            known = self.records[record.epoch - 1]
            if record is not known and record != known:
                raise Broken(f"two records in one epoch: {known} and {record}")
            return False
        old = self.record
        if record.epoch != len(self.records) + 1:
            raise Broken(f"an epoch was skipped before {record}")
        self.records.append(record)
        if old is None or not old.members or not record.members:
            if not record.members and not self.allows_switching_off:
                raise Broken(f"switched off without an operator in epoch {record.epoch}")
            self.seen = []
            self._first_epoch = record.epoch
            self._unchecked_loss = None
        elif record.loss not in ("", old.loss):
            if not self._proposals[record].is_forced and self.list_running(old):
                raise Broken(f"recovery in epoch {record.epoch}, although a member is running")
            self._first_epoch = record.epoch
            if self._unchecked_loss is None or not self._proposals[self._unchecked_loss].is_forced:
                self._unchecked_loss = record
        if self._unchecked_loss is None:
            self._check_members(record)
        return True

    def _check_members(self, record: Record) -> None:
        count = len(self.seen)
        for server in self.list_running(record):
            if not is_prefix(self.seen, count, server.data):
                raise Broken(f"{server.name} has lost writes, and the record does not report it")
            if len(record.members) == 1 and server.has_aof and server.disk.synced.offset < count:
                raise Broken(f"write {count} is only in the memory of {server.name}")

    def check_promotion(self, server: SimulatedServer, record: Record) -> None:
        """Check the data of a server that becomes the master."""
        self.counts["failovers"] += self._last_master not in ("", server.name)
        self._last_master = server.name
        if record.master_epoch < max(self._first_epoch, self.newest_epoch):
            return
        loss, self._unchecked_loss = self._unchecked_loss, None
        kept = len(self.seen)
        while not is_prefix(self.seen, kept, server.data):
            kept -= 1
        if kept == len(self.seen):
            return
        lost = f"{server.name} has lost writes {kept + 1} to {len(self.seen)}"
        if loss is None:
            raise Broken(f"{lost}, and epoch {record.epoch} does not report it")
        offset, is_forced = self._proposals[loss]
        if not is_forced:
            if not self.allows_loss and not self.allows_switching_off:
                raise Broken(f"{lost}, in spite of appendfsync always")
            report = describe_loss(offset, loss.epoch, ALL_CRASHED)
            is_exact = self.has_positions and loss is record and not self.allows_switching_off
            if loss.loss != report or (is_exact and offset > kept):
                raise Broken(f"{lost}, but reports: {loss.loss}")
        self.counts["losses"] += 1
        self.seen = self.seen[:kept]

    def begin(self, write: Write | None, offset: int, time: int) -> Request:
        """Return a request that a master has just executed."""
        return Request(write, offset, time, len(self.seen), self.newest_epoch)

    def check_reply(self, server: SimulatedServer, epoch: int, request: Request) -> None:
        """Check a reply of the master that was promoted in this epoch."""
        if epoch < self._first_epoch:
            return
        write, offset, seen = request.write, request.offset, self.seen
        self.counts["reads" if write is None else "writes"] += 1
        if write is None:
            if offset < request.seen and not self.allows_stale_reads:
                raise Broken(f"stale read: {server.name} has {offset} of {request.seen} writes")
        elif request.epoch > epoch:
            raise Broken(f"two masters acknowledge, of epochs {epoch} and {request.epoch}")
        elif not write.is_replicated and server.disk.synced.offset < offset:
            raise Broken(f"write {offset} is only in the memory of {server.name}")
        if not is_prefix(seen, min(offset, len(seen)), server.data):
            raise Broken(f"{server.name} has lost or rolled back a write that a client has seen")
        seen += server.data[len(seen) : offset]
        self.newest_epoch = max(self.newest_epoch, epoch)
