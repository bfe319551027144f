"""The invariants of synchronous replication that one node can check by itself.

`tests/models/replication.pml` shows why they matter: together they keep every acknowledged write on
every member. They are checked in production too. A node that breaks an invariant has a bug.
Stopping does less harm than acknowledging more writes, because the node's shard then fails over.
"""

from __future__ import annotations

from sentrio.node.replication.sync.protocol.machine_state import SyncMachineState
from sentrio.node.replication.sync.protocol.record import Record
from sentrio.node.system.assertions import fatal


def check_state(machine: SyncMachineState) -> None:
    """Raise AssertionError if the node's state after an event is impossible."""
    assert not (machine.is_linked and machine.is_fenced), fatal("a candidate acknowledges a master")
    in_sync = machine.in_sync
    if in_sync is None:
        return
    record, commit = in_sync.record, in_sync.commit
    assert record == machine.record, fatal("a master acts on an outdated record")
    assert record.members[0].run == machine.run, fatal("a master was not promoted in this run")
    assert not machine.is_linked, fatal("a master acknowledges another master")
    proposed = () if in_sync.proposed is None else in_sync.proposed.members[1:]
    for member in (*record.members[1:], *proposed):
        progress = in_sync.replicas[member.run]
        assert progress.is_required, fatal("a master does not wait for a member")
        assert commit.offset <= progress.offset, fatal("a member lacks a committed write")
    if machine.settings.has_aof and in_sync.may_be_alone:
        assert commit.needs_disk, fatal("the only member commits writes that are not on its disk")


def check_proposal(machine: SyncMachineState, record: Record) -> None:
    """Raise AssertionError if the node must not propose this master and in-sync set."""
    old = machine.record
    assert record.epoch == (0 if old is None else old.epoch) + 1, fatal("a record skips an epoch")
    nodes = {member.node for member in record.members}
    assert len(nodes) == len(record.members), fatal("two members share the files of one node")
    if not record.members:
        return
    assert record.members[0].run == machine.run, fatal("a node proposes another one as the master")
    if not record.is_promotion:
        in_sync = machine.in_sync
        assert in_sync is not None, fatal("a node that is not the master changes the in-sync set")
        assert record.master_epoch == in_sync.record.master_epoch, fatal(
            "a change hides a promotion"
        )
        for member in record.members[1:]:
            assert in_sync.replicas[member.run].is_required, fatal(
                "a replica joins before it is awaited"
            )
    elif old is not None and old.members:
        assert set(record.members[1:]) <= set(old.members), fatal("a promotion adds a member")
        has_files = old.find_node(machine.state.node) is not None
        assert machine.is_member or has_files or record.has_new_loss(old), fatal(
            "a node outside the in-sync set promotes itself and reports no loss"
        )
