"""Which replies the commit point lets pass."""

from __future__ import annotations

from sentrio.node.engine.reply_marks import ACCESS_MESSAGE, ACCESS_READ, ACCESS_WRITE
from sentrio.node.replication.sync.protocol.commit import GRANT_MS, LEASE_MS, CommitPoint, Progress
from sentrio.node.replication.sync.protocol.in_sync_set import InSyncSet
from sentrio.node.replication.sync.protocol.record import InSyncMember
from tests.unit.node.replication.sync.protocol.records import BASE

NOW = 1_000


def make_commit_point(count: int, needs_disk: bool = False) -> tuple[CommitPoint, list[Progress]]:
    commit = CommitPoint()
    replicas = [Progress(InSyncMember(str(n), str(n), str(n)), 0, NOW) for n in range(count)]
    commit.configure(replicas, True, needs_disk)
    commit.renew(NOW)
    return commit, replicas


def test_the_slowest_replica_and_the_oldest_lease_count() -> None:
    commit, (b, c) = make_commit_point(2)
    commit.acknowledge(b, 10, NOW)
    assert not commit.covers(0, NOW)
    commit.renew(NOW + 60)
    commit.acknowledge(c, 7, NOW + 60)
    assert (commit.offset, commit.lease_end) == (7, NOW + LEASE_MS)


def test_stale_acknowledgement_does_not_lower_the_commit_point() -> None:
    commit, (b,) = make_commit_point(1)
    commit.acknowledge(b, 10, NOW)
    commit.acknowledge(b, 5, 0)
    assert commit.covers(10, NOW)


def test_a_lease_that_was_not_requested_does_not_count() -> None:
    commit, (b,) = make_commit_point(1)
    commit.acknowledge(b, 10, NOW + 1)
    assert not commit.covers(10, NOW)


def test_only_pushed_messages_pass_without_a_lease() -> None:
    commit, (b,) = make_commit_point(1)
    commit.acknowledge(b, 10, NOW)
    for access in (ACCESS_READ, ACCESS_WRITE, ACCESS_MESSAGE, ACCESS_MESSAGE | ACCESS_READ):
        assert commit.covers_reply(access, 10, NOW + LEASE_MS - 1)
        assert commit.covers_reply(access, 10, NOW + LEASE_MS) == (access == ACCESS_MESSAGE)
        assert not commit.covers_reply(access, 11, NOW)


def test_leases_are_requested_at_most_every_50_ms() -> None:
    commit, _ = make_commit_point(1)
    assert [commit.renew(NOW + ms) for ms in (49, 50, 51)] == [False, True, False]


def test_the_only_member_needs_its_disk_but_no_lease() -> None:
    commit, _ = make_commit_point(0, needs_disk=True)
    commit.note_synced(5)
    assert not commit.renew(NOW + 10_000)
    assert commit.covers(5, NOW + 10_000)
    assert not commit.covers(6, NOW)


def test_nothing_passes_until_the_previous_lease_has_expired() -> None:
    commit = CommitPoint()
    commit.configure([], False, False)
    assert not commit.covers(0, NOW)


def test_a_grant_outlasts_its_lease_on_a_clock_that_is_a_tenth_faster() -> None:
    assert (GRANT_MS - 1) / 1.1 > LEASE_MS  # the replica's reading was rounded down


def test_durability_needs_every_disk_that_is_reported() -> None:
    """A replica with `appendfsync no` reports none."""
    commit, (reporting, silent) = make_commit_point(2)
    reporting.note_synced(5)
    for replica in (reporting, silent):
        commit.acknowledge(replica, 9, 0)
    assert not commit.is_durable(5)
    commit.note_synced(9)
    assert (commit.is_durable(5), commit.is_durable(9)) == (True, False)


def test_a_replica_joins_only_with_the_durable_writes_on_its_disk() -> None:
    in_sync = InSyncSet(BASE, 0, 10, NOW)
    in_sync.commit.sync_wanted = 8
    replica = in_sync.connect(InSyncMember("n", "r", "b"), 10, NOW)
    replica.offset = replica.join_offset = 10
    for synced in (7, 8):
        replica.note_synced(synced)
        assert (replica.member in in_sync.list_wanted()) == (synced == 8)
