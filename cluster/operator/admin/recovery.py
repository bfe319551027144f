"""`recover`: gives a managed cluster a quorum again after most of its sentinels are lost.

What remains of the catalog may be outdated, so the shards' own logs say which slots they have. The
catalog is rewritten first, and then the record of each shard. An interrupted run can be repeated.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import trio

from sentrio.cluster.operator.admin import quorum
from sentrio.cluster.operator.admin.bootstrap import write_catalog
from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.guarantees import ACTING_STATES, find_newest
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.topology import Member
from sentrio.cluster.operator.model.users import OPENING, SEEDED, fetch_user_reports
from sentrio.node.client.address import Address
from sentrio.node.client.info import parse_info
from sentrio.node.protocol.slots import format_slots, parse_slots
from sentrio.node.replication.sync.protocol.timing import REPORT_VALIDITY_MS


async def recover(
    pool: NodePool, sentinels: Sequence[Address], accepts_loss: bool, display: Display
) -> dict[str, Any]:
    """Make the running sentinels the voters of the catalog and of all shards.

    ``sentinels`` replace the nodes' `sync-sentinels` unless they are empty. ``accepts_loss`` allows
    going on without the nodes that do not answer. Return the result for `--json`. Raises Declined,
    ErrorReply, Failed, Refused, Unreachable.
    """
    # For this long, a node may still count the answers that the lost sentinels have given.
    display.step("Waiting for the nodes to poll their sentinels")
    await trio.sleep(REPORT_VALIDITY_MS / 1000)
    topology = await pool.survey()
    members = list(topology.in_order())
    if not all(member.sync.has_catalog for member in members):
        raise Refused("A plain cluster has no sentinels. To repair it, use `sentrio cluster fix`.")
    if all(_has_quorum(member) for member in members):
        display.good("The cluster has a majority of its sentinels. Nothing to do.")
        return {"masters": [], "changed": False}
    await _check_sentinels(pool, members, sentinels)
    if topology.absent and not accepts_loss:
        raise Refused(
            f"No answer from {', '.join(map(topology.name, topology.absent))}, which may have "
            "newer data. Start all nodes. If some are gone for good, add --accept-loss."
        )
    masters = await _choose_masters(pool, members)
    shards = await _read_slots(pool, masters, not topology.absent)
    rows: list[list[object]] = [[each.name, format_slots(slots)] for each, slots in shards]
    display.table(["master", "slots"], rows, "The new catalog")
    infos = {m.id: parse_info(await pool.call(m.address, "CLUSTER", "INFO")) for m in members}
    writer = max(members, key=lambda member: int(infos[member.id]["cluster_catalog_epoch"]))
    is_lost = infos[writer.id]["cluster_catalog_epoch"] == "0"
    if is_lost:
        display.warn(
            "No copy of the catalog is left. Afterwards, set the users and settings again that "
            "commands have changed. If the servers have a cluster secret, only the secret will "
            "log in until then."
        )
    elif topology.absent or any(each["cluster_catalog_epoch"] == "0" for each in infos.values()):
        # A change is acknowledged once the reachable nodes have it, and those may be the ones
        # without a copy now.
        display.warn(
            f"The catalog comes from {writer.address}, and other nodes may have had a newer one. "
            "Users and passwords that were revoked while that node was out of contact would work "
            "again. Afterwards, check ACL LIST."
        )
    document = {"masters": [master.id for master in masters], "changed": not display.dry_run}
    if display.dry_run:
        return document
    display.confirm("Recover the cluster?")
    if sentinels:
        await quorum.set_sentinels(pool, members, sentinels, display)
    if not await write_catalog(pool, writer, shards):
        display.say("The catalog has its majority, so it stays as it is")
    for master in masters:
        if not _has_quorum(await pool.inspect(master.address)):
            await pool.call_when_loaded(master.address, "FAILOVER", "ACCEPT-LOSS")
    await pool.wait_for(
        lambda now: now.agreed() and all(map(_is_recovered, now.members.values())),
        "Not all nodes reached the sentinels, and agreed on the slots",
        quorum.TIMEOUT_SECONDS,
    )
    if sentinels:
        await quorum.dismiss_others(pool, sentinels, display)
    reports = await fetch_user_reports(pool, [writer.address]) if is_lost else {}
    if any(report.state == SEEDED for report in reports.values()):
        display.warn(
            "Only the cluster secret logs in now, because the nodes' configured users may have "
            "been revoked. Check them, and then run `sentrio cluster users --restore`. If the "
            f"cluster had no password, send {OPENING} too."
        )
    if lost := (await pool.survey()).uncovered():
        raise Failed(
            f"The sentinels have a majority again, but {len(lost)} slots have no master. To assign "
            f"them, run `sentrio cluster fix {writer.address}`."
        )
    display.good("The sentinels have a majority again, and all slots are served")
    return document


def _has_quorum(member: Member) -> bool:
    report = member.sync
    return not report.has_lost_voters and (report.has_majority or not report.epoch)


def _is_recovered(member: Member) -> bool:
    return _has_quorum(member) and (member.sync.state in ACTING_STATES or not member.me.slots)


async def _check_sentinels(
    pool: NodePool, members: Sequence[Member], wanted: Sequence[Address]
) -> None:
    """Raise Refused unless all future sentinels run, and the present ones have no majority."""
    configured = {frozenset(await quorum.read_sentinels(pool, member)) for member in members}
    if len(configured) > 1 and not wanted:
        raise Refused("The nodes have different sync-sentinels. Name each with --sentinel.")
    for sentinel in wanted or sorted(next(iter(configured))):
        if not await quorum.is_listening(pool, sentinel):
            raise Refused(
                f"The sentinel {sentinel} does not answer. Start it, with a new config file if "
                "necessary. Or name all sentinels that the cluster should have with --sentinel."
            )
    if any(member.sync.has_lost_voters for member in members):
        return
    for present in configured:
        if 2 * sum([await quorum.is_listening(pool, each) for each in present]) > len(present):
            raise Refused(
                "Most sentinels run, and no node reports that they have lost their state. If they "
                "have just started, try again. Otherwise check that the nodes can log in to them."
            )


async def _choose_masters(pool: NodePool, members: Sequence[Member]) -> list[Member]:
    """Return the node with the newest data of each shard. Of equals, a master is preferred."""
    shards: dict[bytes, dict[str, Member]] = {}
    for member in sorted(members, key=lambda member: not member.is_master):
        shard = await pool.call(member.address, "CLUSTER", "MYSHARDID")
        shards.setdefault(shard, {})[member.name] = member
    return [
        nodes[find_newest({name: node.sync for name, node in nodes.items()})]
        for nodes in shards.values()
    ]


async def _read_slots(
    pool: NodePool, masters: Sequence[Member], is_complete: bool
) -> list[tuple[Member, int]]:
    """Return the masters that have slots, each with a mask of them.

    A slot goes to the shard that serves it according to its log. Unless all nodes answer
    (``is_complete``), a log may be outdated, so those of acting masters count first. A slot in an
    undecided move stays with the source, unless that has given up the keys. A node's view of the
    cluster counts last. A slot with two equal claims stays unassigned, so both shards keep its
    keys.
    """
    claims = []
    for master in masters:
        table = await pool.call_when_loaded(master.address, "CLUSTER", "SLOT-TABLE")
        served, offered, imported = (parse_slots(ranges.decode()) for ranges in table)
        is_current = is_complete or master.sync.state in ACTING_STATES
        head = master.view.lines.get(master.me.master, master.me)
        claims.append((served if is_current else 0, served, offered, imported, head.slots))
    shares = [0] * len(masters)
    claimed = 0
    for level in zip(*claims, strict=True):
        excluded = claimed
        for slots in level:
            excluded |= slots & claimed
            claimed |= slots
        shares = [share | slots & ~excluded for share, slots in zip(shares, level, strict=True)]
    return [(master, slots) for master, slots in zip(masters, shares, strict=True) if slots]
