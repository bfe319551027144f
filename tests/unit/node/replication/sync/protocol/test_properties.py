"""The invariants of the commit point and the in-sync set, under random events from seeds."""

from dataclasses import dataclass, field, replace
from random import Random

import pytest

from sentrio.node.engine.reply_marks import ACCESS_MESSAGE, ACCESS_READ, ACCESS_WRITE
from sentrio.node.replication.sync.protocol.commit import (
    GRANT_MS,
    LEASE_MS,
    UNLIMITED,
    CommitPoint,
    Progress,
)
from sentrio.node.replication.sync.protocol.in_sync_set import MAX_SILENCE_MS, InSyncSet
from sentrio.node.replication.sync.protocol.record import InSyncMember, Record
from sentrio.node.replication.sync.protocol.timing import TICK_MS

SEEDS = range(40)
TIMEOUT_MS = 1000
MASTER = InSyncMember("master", "master-1", "master")


def test_a_grant_outlasts_the_lease_on_a_clock_that_runs_a_tenth_faster():
    assert (LEASE_MS + 1) * 1.1 <= GRANT_MS


@pytest.mark.parametrize("seed", SEEDS)
def test_the_commit_point_covers_exactly_what_all_have_confirmed(seed):
    draw, commit, now = Random(seed), CommitPoint(), 1
    replicas = [Progress(InSyncMember(name, name, name), 0, now) for name in "abc"]
    acknowledged = {each: [] for each in replicas}
    granted = {each: [] for each in replicas}
    on_disk = dict.fromkeys(replicas, UNLIMITED)
    required, is_open, needs_disk, synced, requests = [], False, False, [], []
    assert not commit.covers(0, now)
    for step in range(150):
        now += draw.choice([0, 1, 20, LEASE_MS // 2])
        replica, offset = draw.choice(replicas), draw.randint(0, step // 4)
        match draw.randrange(7):
            case 0:
                required = draw.sample(replicas, draw.randint(0, 3))
                is_open, needs_disk = draw.random() < 0.9, draw.random() < 0.5
                commit.configure(required, is_open, needs_disk)
            case 1:
                synced.append(offset)
                commit.note_synced(offset)
            case 2:
                is_due = bool(required) and (not requests or now - requests[-1] >= LEASE_MS // 2)
                assert commit.renew(now) == is_due
                requests += [now] * is_due
            case 3:
                # A replica may also grant what another master, or nobody, has asked for.
                lease = draw.choice([0, now + 1, *requests[-3:]])
                acknowledged[replica].append(offset)
                granted[replica] += [lease] * (lease in requests)
                commit.acknowledge(replica, offset, lease)
            case 4:
                is_first = on_disk[replica] == UNLIMITED
                on_disk[replica] = offset if is_first else max(on_disk[replica], offset)
                replica.note_synced(offset)
        for offset in range(step // 4 + 2):
            is_synced = offset <= max(synced, default=-1)
            is_copied = all(offset <= max(acknowledged[each], default=-1) for each in required)
            is_committed = is_open and is_copied and (is_synced or not needs_disk)
            assert commit.covers_reply(ACCESS_MESSAGE, offset, now + LEASE_MS) == is_committed
            is_on_disks = is_synced and all(offset <= on_disk[each] for each in required)
            assert commit.is_durable(offset) == (is_committed and is_on_disks)
            time = draw.choice([now, *(each + LEASE_MS - 1 for each in requests[-2:])])
            time += draw.randrange(2)
            is_leased = all(time < max(granted[each], default=-1e9) + LEASE_MS for each in required)
            expected = is_committed and is_leased
            assert commit.covers(offset, time) == expected
            for access in (ACCESS_READ, ACCESS_WRITE):
                assert commit.covers_reply(access, offset, time) == expected


@dataclass(eq=False)
class Replica:
    """One run of a replica: what it really has, whatever its master believes."""

    member: InSyncMember
    offset: int = -1
    synced: int = -1
    is_stalled: bool = False
    has_stalled_disk: bool = False
    is_eligible: bool = True
    needs_resync: bool = True
    progress: Progress | None = None  # while it is connected
    replies: list = field(default_factory=list)  # those that are under way


class Shard:
    """A master that uses its in-sync set as `SyncMachine` does, and its replicas."""

    def __init__(self, draw, nodes="abc"):
        self.draw, self.now, self.written = draw, 10_000, 0
        self.confirmed = self.durable = -1  # the highest offsets that clients have been told of
        self.needs_disk = draw.random() < 0.5
        self.needed = draw.randrange(2)
        record = Record("shard", 1, 1, (MASTER,), ("sentinel",))
        self.set = InSyncSet(record, self.now + draw.choice([0, 600]), self.written, self.now)
        self.runs = {}
        self.replicas = [self.start(node) for node in nodes]

    def start(self, node):
        replica = Replica(InSyncMember(node, f"{node}-{len(self.runs)}", node))
        self.runs[replica.member.run] = replica
        return replica

    @property
    def members(self):
        return {each.run for each in self.set.record.members[1:]}

    def connect(self, replica):
        if replica.progress is not None:
            return
        replica.progress = self.set.connect(replica.member, self.written, self.now)
        if replica.needs_resync:
            if not self.set.admit_full_resync(replica.progress):
                self.disconnect(replica)
                return
            listed = [run for run in self.runs if self.set.is_listed(run)]
            assert all(self.runs[run].member.node != replica.member.node for run in listed)
            replica.offset, replica.synced, replica.needs_resync = -1, -1, False

    def disconnect(self, replica):
        if replica.progress is not None:
            self.set.disconnect(replica.progress, self.now)
            replica.progress, replica.replies = None, []

    def write(self):
        self.written += self.draw.randint(1, 3)
        if self.needs_disk or self.draw.random() < 0.3:
            self.set.commit.sync_wanted = self.written

    def execute(self, replica):
        if replica.progress is not None and not replica.is_stalled:
            replica.offset = self.written
            if not replica.has_stalled_disk:
                replica.synced = replica.offset
            # If all replies wait for the disks, a replica acknowledges only what it has synced.
            offset = replica.synced if self.needs_disk else replica.offset
            replica.replies.append((offset, replica.synced, self.set.commit.asked))

    def deliver(self, replica):
        for offset, synced, lease in replica.replies:
            if replica.is_eligible:
                replica.progress.note_synced(synced)
                self.set.commit.acknowledge(replica.progress, offset, lease)
            else:
                replica.progress.is_eligible = False
        replica.replies = []

    def update_commit(self):
        self.set.update_commit(is_open=self.now >= self.set.open_at, needs_disk=self.needs_disk)

    def review(self):
        self.update_commit()
        self.set.review(self.written, TIMEOUT_MS, self.needed, 0, self.now)
        self.update_commit()

    def propose(self):
        record, wanted = self.set.record, self.set.list_wanted()
        if self.set.proposed is None and wanted != record.members:
            self.set.proposed = replace(record, epoch=record.epoch + 1, members=wanted)
            self.set.proposed.validate()
            assert wanted[0] == MASTER
            assert self.now >= self.set.open_at
            self.update_commit()

    def decide(self):
        if self.set.proposed is not None:
            self.set.adopt(self.set.proposed)
            self.update_commit()

    def check(self):
        """Every replica that could be promoted has all that clients have been told of."""
        commit = self.set.commit
        self.confirmed = max(self.confirmed, min(commit.offset, self.written))
        if commit.is_durable(commit.sync_wanted):
            self.durable = max(self.durable, commit.sync_wanted)
        for record in filter(None, (self.set.record, self.set.proposed)):
            for member in record.members[1:]:
                assert self.runs[member.run].offset >= self.confirmed
                assert self.runs[member.run].synced >= self.durable
            assert self.set.may_be_alone or len(record.members) > 1

    def disturb(self):
        draw = self.draw
        replica = draw.choice(self.replicas)
        match draw.randrange(7):
            case 0:
                self.disconnect(replica)
            case 1:
                self.disconnect(replica)
                self.replicas[self.replicas.index(replica)] = self.start(replica.member.node)
            case 2:
                self.disconnect(replica)
                replica.needs_resync = True
            case 3:
                replica.is_stalled = not replica.is_stalled
            case 4:
                replica.has_stalled_disk = not replica.has_stalled_disk
            case 5:
                replica.is_eligible = not replica.is_eligible
            case 6:
                self.set.note_long_write(draw.randrange(500), self.now)

    def run_randomly(self, steps):
        draw = self.draw
        for _ in range(steps):
            self.now += draw.choice([0, 0, 1, 10, 30])
            replica = draw.choice(self.replicas)
            if draw.random() < 0.015:
                self.disturb()
            elif draw.random() < 0.5:
                draw.choice([self.connect, self.execute, self.deliver])(replica)
            elif draw.random() < 0.3:
                self.set.commit.note_synced(self.written)
                self.set.commit.renew(self.now)
            else:
                draw.choice([self.write, self.review, self.review, self.propose, self.decide])()
            self.check()

    def run_orderly(self, milliseconds, *, writes=True):
        for _ in range(milliseconds // TICK_MS):
            self.now += TICK_MS
            if writes:
                self.write()
                self.set.commit.renew(self.now)
            self.set.commit.note_synced(self.written)
            for replica in self.replicas:
                self.connect(replica)
                self.execute(replica)
                self.deliver(replica)
            for step in (self.review, self.propose, self.check, self.decide, self.check):
                step()


@pytest.mark.parametrize("seed", SEEDS)
def test_members_have_every_confirmed_write_and_healed_replicas_return(seed):
    shard = Shard(Random(seed))
    shard.run_randomly(2500)
    for replica in shard.replicas:
        replica.is_stalled, replica.has_stalled_disk, replica.is_eligible = False, False, True
    shard.run_orderly(32 * TIMEOUT_MS)  # which outlasts the longest probation
    assert shard.members == {replica.member.run for replica in shard.replicas}
    assert shard.set.replicas.keys() == shard.members
    assert shard.confirmed == shard.written
    assert shard.set.commit.covers(shard.written, shard.now)
    assert shard.set.is_settled
    assert not shard.set.may_be_alone


@pytest.mark.parametrize("fault", ["stall", "disk", "death", "refusal", "silence"])
@pytest.mark.parametrize("seed", range(8))
def test_only_the_faulty_replica_leaves_and_the_shard_goes_on(fault, seed):
    draw = Random(seed)
    shard = Shard(draw, "abc"[: draw.randint(1, 3)])
    shard.run_orderly(2000)
    everyone = shard.members
    assert len(everyone) == len(shard.replicas)
    victim = draw.choice(shard.replicas)
    victim.is_stalled = fault in ("stall", "silence")
    victim.has_stalled_disk, victim.is_eligible = fault == "disk", fault != "refusal"
    if fault == "death":
        shard.disconnect(victim)
        shard.replicas.remove(victim)
    shard.needs_disk |= fault == "disk"
    limits = {"death": 0, "refusal": 0, "silence": MAX_SILENCE_MS + TIMEOUT_MS}
    limit, writes = limits.get(fault, TIMEOUT_MS), fault != "silence"
    if limit:
        shard.run_orderly(limit - 2 * TICK_MS, writes=writes)
        assert shard.members == everyone
        assert not shard.set.is_settled
    shard.run_orderly(5 * TICK_MS, writes=writes)
    for _ in range(20):
        assert shard.members == everyone - {victim.member.run}
        assert shard.confirmed == shard.written
        assert shard.set.is_settled
        shard.run_orderly(TICK_MS)
