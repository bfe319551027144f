"""`fix`: carries out the repairs that :mod:`.repair` plans."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from typing import Any, Final

import trio

from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.diagnosis import (
    EPOCHS,
    Finding,
    blocking,
    diagnose,
    diagnose_guarantees,
    disputed,
)
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.lost_shards import (
    check_no_copy_survives,
    check_still_lost,
    find_masterless,
    pipeline_accepting_loss,
)
from sentrio.cluster.operator.model.node_pool import (
    POLL_INTERVAL_SECONDS,
    NodePool,
    total_keys,
)
from sentrio.cluster.operator.model.ranges import format_ranges
from sentrio.cluster.operator.model.retries import StaleTopology
from sentrio.cluster.operator.model.topology import Topology
from sentrio.cluster.operator.resharding.atomic_moves import await_jobs
from sentrio.cluster.operator.resharding.data_types import check_moves
from sentrio.cluster.operator.resharding.move_options import MoveOptions
from sentrio.cluster.operator.resharding.mover import Mover, execute_moves
from sentrio.cluster.operator.resharding.repair import Repair, plan_repairs, slots_to_examine
from sentrio.cluster.operator.resharding.resolution import find_in_doubt, resolve_in_doubt
from sentrio.cluster.placement.balancing import Move
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Request, Word
from sentrio.node.client.errors import ErrorReply, Unreachable

SETTLE_TIMEOUT_SECONDS: Final = 5.0
"""How long to wait for gossip to settle a disagreement, before repairing it."""
STATE_TIMEOUT_SECONDS: Final = 30.0
"""How long to wait for all masters to report `cluster_state:ok` after slots were assigned."""


async def fix(
    pool: NodePool,
    options: MoveOptions,
    ignore_unreachable: bool,
    display: Display,
    lost_slots: Collection[int] = (),
) -> tuple[dict[str, Any], bool]:
    """Repair the cluster. Return the result for `--json`, and whether no error remains.

    Raises Refused if masters with slots are unreachable or a shard has no master, unless
    ``ignore_unreachable`` is set and no running node has their keys. It must also be set to end the
    transactions that wait for slots without a master. Stranded slots are served only if all are
    among ``lost_slots``. Raises Failed if a master returns or fails while the operator is asked.
    """
    topology = await (settle(pool) if display.dry_run else _settle_moves(pool, display))
    strays = await pool.find_strays(topology)
    found = diagnose(topology, strays) + blocking(diagnose_guarantees(topology))
    show_findings(found, display)
    slots = {*slots_to_examine(topology), *strays}
    # Any keys in slots without a master are strays, and have just been counted.
    owned = slots - topology.uncovered()
    keys = await pool.count_keys(topology.masters(), owned)
    repairs = plan_repairs(topology, sorted(slots), strays | keys)
    takes_slots = any(repair.claim for repair in repairs)
    if takes_slots:
        _check_one_master_per_shard(topology)
        check_no_copy_survives(topology)
        _check_loss_is_accepted(topology, ignore_unreachable, display)
        _check_stranded_are_named(topology, lost_slots, display)
    in_doubt = await find_in_doubt(pool, topology)
    for transaction in in_doubt:
        display.warn(f"In doubt: the {transaction}")
    if in_doubt and not ignore_unreachable:
        raise Refused(
            "Transactions wait for a shard that has no master. Start its nodes. To end them "
            "without that shard and lose its part of them, use --fix-with-unreachable-masters."
        )
    epochs = [finding for finding in found if finding.kind == EPOCHS]
    disputes = disputed(topology)
    document: dict[str, Any] = {
        "found": [finding.as_json() for finding in found],
        "repairs": describe_repairs(repairs),
        "transactions": [transaction.as_json() for transaction in in_doubt],
        "changed": False,
    }
    if not repairs and not disputes and not epochs:
        if not blocking(found):
            display.good("Nothing to fix")
        return document, not blocking(found)
    show_repairs(repairs, topology, display)
    if in_doubt:
        display.say("Each transaction in doubt will be committed, unless a survivor lacks it")
    if disputes:
        display.say(f"All masters will be told the owners of {len(disputes)} disputed slots")
    if epochs:
        display.say("Masters with conflicting config epochs will get new ones")
    if display.dry_run:
        return document, not blocking(found)
    display.confirm("Apply these repairs?")
    if ignore_unreachable:
        document["transactions"] = await resolve_in_doubt(pool, topology, display)
    if takes_slots:
        await check_still_lost(pool, topology)
    await apply_repairs(pool, topology, repairs, options, display)
    await _settle_disputes(pool)
    await _settle_epochs(pool)
    topology = await _settle_moves(pool, display)
    # Assigning slots that had neither a master nor keys cannot have left strays.
    left = diagnose(
        topology, await pool.find_strays(topology) if strays or disputes or owned else None
    )
    left += blocking(diagnose_guarantees(topology))
    document["left"] = [finding.as_json() for finding in left]
    document["changed"] = True
    if blocking(left):
        display.step("Remaining problems")
        show_findings(left, display)
    else:
        display.good("All slots are served")
    return document, not blocking(left)


async def _settle_moves(pool: NodePool, display: Display) -> Topology:
    """Wait for the atomic moves that can end without a repair, and return the topology."""
    topology = await settle(pool)
    # A move waits for the transactions of its slots, and those may wait for a lost shard.
    lost = topology.uncovered() if topology.is_managed else None
    if await await_jobs(pool, topology.masters(), display, slots=lost):
        return await settle(pool)
    return topology


def _check_one_master_per_shard(topology: Topology) -> None:
    """Raise Refused if a replaced master still claims slots. Only the sentinels may settle that."""
    names: dict[str, str] = {}
    for master in topology.masters():
        if master.me.slots and master.sync.shard:
            other = names.setdefault(master.sync.shard, master.name)
            if other != master.name:
                raise Refused(
                    f"{other} and {master.name} both act as the master of one shard. The replaced "
                    "one steps down once it reaches the sentinels. Reconnect it, or stop it."
                )


def _check_loss_is_accepted(topology: Topology, is_accepted: bool, display: Display) -> None:
    """Raise Refused if unassigned slots may be a shard's, unless ``is_accepted``. Warn if it is."""
    if node_ids := [line.id for line in topology.absent_masters()]:
        problem = "Masters with slots cannot be reached: {}. Start them, or their replicas."
    elif node_ids := find_masterless(topology):
        problem = "The unassigned slots may belong to {}. Start all nodes of their shard, and wait."
    else:
        return
    names = ", ".join(map(topology.name, node_ids))
    if not is_accepted:
        raise Refused(
            f"{problem.format(names)} To assign their slots to other masters and lose their keys, "
            "use --fix-with-unreachable-masters."
        )
    display.warn(f"Other masters will get the slots of {names}. Their keys will be lost.")


def _check_stranded_are_named(topology: Topology, named: Collection[int], display: Display) -> None:
    """Raise Refused unless the operator has named all stranded slots. Warn if there are any."""
    if not (stranded := topology.stranded()):
        return
    ranges = format_ranges(stranded)
    if not stranded.issubset(named):
        raise Refused(
            f"The keys of the slots {ranges} may be in the restored folder of a node that has left "
            "the cluster. Bring that node back with `sentrio cluster add-node`. To serve the slots "
            f"without those keys, use --accept-loss {ranges}."
        )
    display.warn(f"The slots {ranges} will be served without their keys.")


async def settle(pool: NodePool, limit: float = SETTLE_TIMEOUT_SECONDS) -> Topology:
    """Return the topology once no slot owners or epochs conflict, or after ``limit`` seconds."""
    deadline = trio.current_time() + limit
    while True:
        topology = await pool.survey()
        found = diagnose(topology)
        is_transient = disputed(topology) or any(finding.kind == EPOCHS for finding in found)
        if not is_transient or trio.current_time() > deadline:
            return topology
        await trio.sleep(POLL_INTERVAL_SECONDS)


async def examine(pool: NodePool, topology: Topology, slots: Sequence[int]) -> list[Repair]:
    """Count the keys of these slots on all masters, and return the repairs that the slots need."""
    return plan_repairs(topology, slots, await pool.count_keys(topology.masters(), slots))


def show_findings(found: Sequence[Finding], display: Display) -> None:
    """Print one line for each finding."""
    for finding in found:
        (display.warn if finding.warning else display.bad)(finding.text)


def _group(repairs: Sequence[Repair]) -> dict[tuple[object, ...], list[int]]:
    groups: dict[tuple[object, ...], list[int]] = defaultdict(list)
    for r in repairs:
        groups[r.reason, r.owner, r.claim, r.unassign, r.finish, r.collect, r.close].append(r.slot)
    return groups


def _describe(repair: Repair, name: Callable[[str], str]) -> str:
    steps = []
    if repair.claim:
        steps.append(f"assign to {name(repair.owner)}")
    steps += [f"unassign from {name(node_id)}" for node_id in repair.unassign]
    if repair.finish:
        steps.append(f"finish the move from {name(repair.owner)} to {name(repair.finish)}")
    steps += [
        f"move keys from {name(node_id)} to {name(repair.last_owner)}" for node_id in repair.collect
    ]
    if repair.close:
        steps.append("close on " + ", ".join(map(name, repair.close)))
    return "; ".join(steps)


def show_repairs(repairs: Sequence[Repair], topology: Topology, display: Display) -> None:
    """Print a table of the repairs. Slots that need the same repair share a row."""
    by_slot = {repair.slot: repair for repair in repairs}
    rows: list[list[object]] = []
    for slots in _group(repairs).values():
        first = by_slot[slots[0]]
        rows.append([format_ranges(slots, 8), first.reason, _describe(first, topology.name)])
    if rows:
        display.table(["slots", "reason", "repair"], rows, "Repairs")


def describe_repairs(repairs: Sequence[Repair]) -> list[dict[str, Any]]:
    """Return the repairs for `--json`. Slots that need the same repair share a row."""
    by_slot = {repair.slot: repair for repair in repairs}
    rows = []
    for slots in _group(repairs).values():
        r = by_slot[slots[0]]
        rows.append(
            {
                "slots": format_ranges(slots),
                "reason": r.reason,
                "owner": r.last_owner,
                "claim": r.claim,
                "unassign": list(r.unassign),
                "finish": r.finish or None,
                "collect": list(r.collect),
                "close": list(r.close),
            }
        )
    return rows


async def apply_repairs(
    pool: NodePool,
    topology: Topology,
    repairs: Sequence[Repair],
    options: MoveOptions,
    display: Display,
) -> None:
    """Carry out the repairs. Raises Failed, Refused, Unreachable."""
    if any(repair.claim for repair in repairs):
        display.step("Assigning slots to their owners")
        await _assign(pool, topology, [repair for repair in repairs if repair.claim])
        topology = await pool.wait_for(
            lambda now: all(m.state == "ok" for m in now.masters() if m.me.slots),
            "Not all masters reported cluster_state:ok",
            STATE_TIMEOUT_SECONDS,
        )
    finish = [Move(r.slot, r.owner, r.finish) for r in repairs if r.finish]
    if finish:
        # The slots must be assigned first, because keys can be neither examined nor deleted while
        # the cluster is down.
        await check_moves(pool, topology, finish)
        await execute_moves(pool, topology, finish, options, display, "Finishing moves")
        topology = await pool.survey()
    routes: dict[tuple[str, str], list[int]] = defaultdict(list)
    for repair in repairs:
        for holder in repair.collect:
            routes[holder, repair.last_owner].append(repair.slot)
    await _close(pool, topology, _open_on_owners(repairs, topology))
    if routes:
        counts = await pool.count_keys(
            [
                topology.members[node_id]
                for node_id in {holder for holder, _ in routes}
                if node_id in topology.members
            ],
            {slot for slots in routes.values() for slot in slots},
        )
        keys = total_keys(counts)
        with display.progress("Moving stray keys", sum(map(len, routes.values())), keys) as meter:
            mover = Mover(pool, topology, options, meter)
            for (holder, owner), slots in routes.items():
                try:
                    await mover.collect(holder, owner, slots)
                except StaleTopology as problem:
                    raise Failed(str(problem)) from None
                meter.add(slots=len(slots))
    closing: dict[str, set[int]] = defaultdict(set)
    for repair in repairs:
        for node_id in repair.close:
            closing[node_id].add(repair.slot)
    await _close(pool, topology, closing)


def _open_on_owners(repairs: Sequence[Repair], topology: Topology) -> dict[str, set[int]]:
    """Return the slots that need SETSLOT STABLE before their stray keys are moved, by owner.

    An owner that is migrating a slot does not accept keys for it.
    """
    found: dict[str, set[int]] = defaultdict(set)
    for repair in repairs:
        if repair.collect and repair.last_owner in repair.close:
            found[repair.last_owner].add(repair.slot)
    return found


async def _assign(pool: NodePool, topology: Topology, repairs: Sequence[Repair]) -> None:
    """Assign the slots to their owners.

    Masters that lose a slot are updated first. If they learned of the new owner by gossip, they
    would delete the slot's keys.
    """
    unassigning: dict[str, list[list[Word]]] = defaultdict(list)
    taking: dict[str, set[int]] = defaultdict(set)
    closing: dict[str, set[int]] = defaultdict(set)
    telling: dict[str, list[list[Word]]] = defaultdict(list)
    # In a managed cluster, the other masters learn the owners from the sentinels' catalog.
    gossiping = [] if topology.is_managed else topology.masters()
    for repair in repairs:
        slot, owner = repair.slot, repair.owner
        for node_id in repair.unassign:
            unassigning[node_id] += [
                ["CLUSTER", "DELSLOTS", slot],
                ["CLUSTER", "SETSLOT", slot, "NODE", owner],
            ]
            if node_id in repair.collect:
                unassigning[node_id].append(["CLUSTER", "SETSLOT", slot, "IMPORTING", owner])
        taking[owner].add(slot)
        if owner in repair.close:
            closing[owner].add(slot)
        for master in gossiping:
            if master.id != owner and master.id not in repair.unassign:
                telling[master.id].append(["CLUSTER", "SETSLOT", slot, "NODE", owner])
    for node_id, requests in unassigning.items():
        await _send_all(pool, topology, node_id, requests)
    await _close(pool, topology, closing)
    for node_id, slots in taking.items():
        await _take(pool, topology.members[node_id].address, slots)
    for node_id, requests in telling.items():
        await pool.pipeline(topology.members[node_id].address, requests)


async def _take(pool: NodePool, address: Address, slots: set[int]) -> None:
    """Have a master claim slots. Raises Failed, Unreachable.

    It claims all at once, because each change of the catalog takes a vote of the sentinels.
    """
    deadline = trio.current_time() + SETTLE_TIMEOUT_SECONDS
    while True:
        master = await pool.inspect(address)
        missing = slots - master.me.slot_set
        busy = [slot for line in master.view.lines.values() for slot in line.slot_set & missing]
        changes = {"DELSLOTS": busy, "ADDSLOTS": sorted(missing)}
        requests: list[Request] = [
            ["CLUSTER", name, *each] for name, each in changes.items() if each
        ]
        if not master.sync.takes_part:
            requests.append(["CLUSTER", "BUMPEPOCH"])
        replies = await pipeline_accepting_loss(pool, address, requests) if requests else []
        errors = [reply.text for reply in replies if isinstance(reply, ErrorReply)]
        if not errors:
            return
        # The catalog or gossip may have restored the former owner between the two commands.
        if trio.current_time() > deadline:
            raise Failed(f"{master.name} cannot take {len(slots)} slots: {errors[0]}")
        await trio.sleep(POLL_INTERVAL_SECONDS)


async def _send_all(
    pool: NodePool, topology: Topology, node_id: str, requests: Sequence[Request]
) -> None:
    address = topology.members[node_id].address
    for words, reply in zip(requests, await pool.pipeline(address, requests), strict=True):
        if isinstance(reply, ErrorReply):
            raise Failed(f"{address}: {' '.join(map(str, words))}: {reply.text}")


async def _close(pool: NodePool, topology: Topology, closing: dict[str, set[int]]) -> None:
    for node_id, slots in closing.items():
        if node_id in topology.members:
            requests: list[list[Word]] = [
                ["CLUSTER", "SETSLOT", slot, "STABLE"] for slot in sorted(slots)
            ]
            await _send_all(pool, topology, node_id, requests)


async def _settle_disputes(pool: NodePool) -> None:
    """Send SETSLOT NODE to all masters for each slot whose owner is disputed."""
    topology = await settle(pool)
    disputes = disputed(topology)
    if not disputes:
        return
    owners = {
        slot: owner for slot, owner in topology.effective_owners().items() if slot in disputes
    }
    requests: list[list[Word]] = [
        ["CLUSTER", "SETSLOT", slot, "NODE", node_id] for slot, node_id in owners.items()
    ]
    await pool.broadcast(topology.masters(), requests)
    for node_id in set(owners.values()):
        await pool.call(topology.members[node_id].address, "CLUSTER", "BUMPEPOCH")


async def _settle_epochs(pool: NodePool) -> None:
    """Give new config epochs to masters whose epochs conflict.

    One master of each conflict bumps its epoch. Gossip then spreads the new epoch to all nodes.
    """
    topology = await settle(pool)
    for finding in diagnose(topology):
        if finding.kind == EPOCHS:
            for node_id in finding.nodes[:1]:
                try:
                    await pool.call(topology.members[node_id].address, "CLUSTER", "BUMPEPOCH")
                except (ErrorReply, Unreachable) as error:
                    raise Failed(f"{topology.name(node_id)}: BUMPEPOCH: {error}") from None
