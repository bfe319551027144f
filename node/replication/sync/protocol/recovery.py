"""The choice of a master after all members have restarted uncleanly, as in a power cut.

No member can prove that its data are complete. So the shard waits until all members are back, and
promotes the one with the longest log of the newest epoch.

That comparison is invalid if a member is back with damaged files, or without its files. Then only a
*good copy* is promoted: a member whose files provably have every acknowledged write.
"""

from __future__ import annotations

from collections.abc import Sequence

from sentrio.node.replication.sync.protocol.messages import Report
from sentrio.node.replication.sync.protocol.record import InSyncMember, Record


def list_missing(record: Record, reports: Sequence[Report]) -> list[InSyncMember]:
    """Return the members of the in-sync set that have not reported an unclean restart.

    Only reports from nodes that know ``record``, the sentinels' entry that lists the set, count.
    """
    return [member for member in record.members if _find(record, member, reports) is None]


def choose_successor(record: Record, reports: Sequence[Report]) -> Report | None:
    """Return the report of the node to promote after the whole in-sync set has crashed.

    The node with the newest data wins, and the former master wins a tie. The result is None while a
    member of the set is missing. If any member has lost data, only a node whose files provably have
    every acknowledged write can win.
    """
    if not is_everyone_back(record, reports):
        return None
    found = [_find(record, member, reports) for member in record.members]
    restarted = [report for report in found if report is not None]
    if len(restarted) < len(found) or any(report.is_damaged for report in restarted):
        restarted = [report for report in restarted if report.is_complete]
    return max(restarted, key=_rank, default=None)


def is_everyone_back(record: Record, reports: Sequence[Report]) -> bool:
    """Return whether each in-sync node has restarted uncleanly, or a new node has its address.

    A new node at the address proves nothing about the data. It only shows that waiting for the old
    node is futile.
    """
    nodes = {report.node for report in reports}
    names = {report.name for report in reports if record.find_node(report.node) is None}
    return all(
        member.node not in nodes and member.name in names
        for member in list_missing(record, reports)
    )


def _find(record: Record, member: InSyncMember, reports: Sequence[Report]) -> Report | None:
    own = [report for report in reports if report.node == member.node]
    # A second process may be running on a copy of the node's files. While the original process is
    # still in the in-sync set, the second process must not count as a restart of it.
    if any(report.run == member.run and report.is_member for report in own):
        return None
    current = [report for report in own if report.epoch == record.epoch]
    if any(report.is_member for report in current):
        return None
    return max(current, key=_rank, default=None)


def _rank(report: Report) -> tuple[int, int]:
    return report.log_epoch, report.offset
