"""Changes a cluster's members and their roles: `create`, `add-node`, `del-node`, `failover`."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any, Final

import trio

from sentrio.cluster.operator.admin.bootstrap import write_catalog
from sentrio.cluster.operator.admin.layout import (
    MIN_MASTERS,
    Assignment,
    check_size,
    count_colocated,
    plan_layout,
)
from sentrio.cluster.operator.admin.quorum import check_majority_without
from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.balance import plan_evacuation, plan_promotions
from sentrio.cluster.operator.model.deadline import ProgressDeadline
from sentrio.cluster.operator.model.diagnosis import (
    DIVERGED,
    blocking,
    describe_broken_link,
    diagnose,
    diagnose_guarantees,
    diagnose_replicas,
)
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.guarantees import MISSING_SLOTS, STOPS, WAITING
from sentrio.cluster.operator.model.lost_shards import (
    check_loss_is_accepted,
    check_spare,
    check_still_spare,
    may_be_last_copy,
    pipeline_accepting_loss,
)
from sentrio.cluster.operator.model.names import (
    find_master,
    find_member,
    find_node,
    resolve_host,
)
from sentrio.cluster.operator.model.node_pool import (
    NodePool,
    is_stable,
    knows_all,
    pause_polling,
)
from sentrio.cluster.operator.model.ranges import format_ranges
from sentrio.cluster.operator.model.retries import Backoff
from sentrio.cluster.operator.model.topology import Member, Topology
from sentrio.cluster.operator.resharding.data_types import check_replica
from sentrio.cluster.operator.resharding.memory import keep_within_memory
from sentrio.cluster.operator.resharding.move_options import MoveOptions
from sentrio.cluster.operator.resharding.mover import execute_moves
from sentrio.cluster.operator.resharding.planning import plan_drain
from sentrio.cluster.operator.resharding.reshaping import show_moves
from sentrio.cluster.placement.balancing import Move
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Word, finish_call
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.topology import NodeLine
from sentrio.node.protocol.ports import BUS_PORT_OFFSET
from sentrio.node.protocol.slots import SLOTS

JOIN_TIMEOUT_SECONDS: Final = 60.0
FORGET_TIMEOUT_SECONDS: Final = 20.0
"""Seconds that nodes may take to discover each other."""
LEAVE_TIMEOUT_SECONDS: Final = 5.0
"""Seconds that a replica may take to leave its in-sync set before it is removed."""
MEET_INTERVAL_SECONDS: Final = 3.0
"""Seconds after which CLUSTER MEET is sent again."""
POLL_INTERVAL_SECONDS: Final = 0.1


async def create(
    pool: NodePool,
    addresses: Sequence[Address],
    replicas: int,
    display: Display,
    min_masters: int = MIN_MASTERS,
) -> dict[str, Any]:
    """Form a cluster of these nodes, or complete one that an interrupted run began.

    Raises Refused if it would have fewer than ``min_masters`` masters.
    """
    nodes = [Address(await resolve_host(node.host), node.port) for node in addresses]
    check_size(nodes, replicas, min_masters)
    members = await _inspect_all(pool, nodes)
    zones = await pool.fetch_zones(members.values())
    domains = {node: zones.get(member.id, node.host) for node, member in members.items()}
    places = plan_layout(domains, replicas)
    ids = {address: member.id for address, member in members.items()}
    if len(set(ids.values())) != len(ids):
        raise Refused("Two of the addresses belong to the same node. Name each node once.")
    _refuse_mixture(list(members.values()))
    _refuse_other_clusters(members)
    if _is_formed(members):
        _compare_with_plan(members, places)
        display.good(f"These {len(nodes)} nodes already form a cluster. Nothing to do.")
        return {"state": "formed", "nodes": describe_members(members.values()), "changed": False}
    begun = any(len(m.view.members()) > 1 or m.me.slots for m in members.values())
    for place in places:
        _check_assignment(members[place.address], place, ids)
    if begun:
        display.say("An earlier run was interrupted. The cluster will be completed.")
    _show_layout(places, members, display)
    together = count_colocated(places, domains)
    if together and len(set(domains.values())) > 1:
        display.warn(
            f"{together} replicas are on the same host or in the same zone as their master"
        )
    document = {
        "state": "completed" if begun else "created",
        "plan": [_describe_assignment(place, ids) for place in places],
        "changed": not display.dry_run,
    }
    if display.dry_run:
        return document
    display.confirm("Form the cluster?")
    if members[nodes[0]].sync.takes_part:
        display.step("Writing the sentinels' catalog")
        hosts = [await _bootstrap(pool, places, members)]
    else:
        display.step("Assigning slots and epochs")
        await _assign(pool, places, members)
        hosts = nodes  # all pairs of nodes meet, because gossip alone would take seconds
    display.step("Introducing the nodes to each other")
    await meet_all(pool, members, hosts)
    display.step("Making replicas")
    for place in places:
        if place.master and members[place.address].me.master != ids[place.master]:
            await replicate(pool, place.address, ids[place.master])
    display.step("Waiting until all nodes agree")
    masters = {ids[place.address] for place in places if place.slots is not None}
    await pool.wait_for(
        lambda topology: _is_complete(topology, masters, len(nodes)),
        "The nodes did not agree on the topology",
        JOIN_TIMEOUT_SECONDS,
    )
    display.good(f"All {SLOTS} slots are covered by {len(masters)} masters")
    return document


def describe_members(members: Any) -> list[dict[str, Any]]:
    """Describe cluster nodes for the `--json` output."""
    return [describe_member(member) for member in members]


def describe_line(line: NodeLine) -> dict[str, Any]:
    """Return a node's line of CLUSTER NODES for `--json`."""
    return {
        "id": line.id,
        "address": str(line.address),
        "role": "master" if line.is_master else "replica",
        "master": line.master or None,
        "slots": format_ranges(line.slot_set) if line.slots else "",
        "slots_count": line.slots.bit_count(),
    }


def describe_member(member: Member) -> dict[str, Any]:
    """Describe one cluster node for the `--json` output."""
    return {
        **describe_line(member.me),
        "address": str(member.address),
        "keys": member.keys,
        "epoch": member.me.epoch,
        "state": member.state,
    }


def _describe_assignment(place: Assignment, ids: dict[Address, str]) -> dict[str, Any]:
    return {
        "id": ids[place.address],
        "address": str(place.address),
        "role": "replica" if place.master else "master",
        "master": ids[place.master] if place.master else None,
        "slots": format_ranges(place.slots) if place.slots else "",
    }


async def _inspect_all(pool: NodePool, nodes: Sequence[Address]) -> dict[Address, Member]:
    found: dict[Address, Member] = {}
    errors: list[Exception] = []

    async def inspect(node: Address) -> None:
        try:
            found[node] = await pool.inspect(node)
        except (Unreachable, Refused) as error:
            errors.append(error)

    async with trio.open_nursery() as nursery:
        for node in nodes:
            nursery.start_soon(inspect, node)
    if errors:
        raise errors[0]
    return {node: found[node] for node in nodes}


def _refuse_mixture(members: Sequence[Member]) -> None:
    """Raise Refused unless all nodes are plain, or all are managed and have one catalog at most."""
    managed = [member for member in members if member.sync.takes_part]
    plain = [member for member in members if not member.sync.takes_part]
    if managed and plain:
        raise Refused(
            f"{managed[0].name} has sync-sentinels, and {plain[0].name} has none. A managed "
            "cluster needs Sentrio with sync-sentinels on all nodes, and a plain one on none. To "
            "move data from one kind to the other, use `sentrio migrate`."
        )
    catalog = ""
    for member in managed:
        catalog = catalog or member.catalog
        if member.catalog not in ("", catalog):
            raise Refused(
                f"{member.name} belongs to another cluster. To use it here, send it CLUSTER RESET."
            )


def _refuse_other_clusters(members: dict[Address, Member]) -> None:
    ids = {member.id for member in members.values()}
    for member in members.values():
        unknown = set(member.view.members()) - ids
        if unknown:
            raise Refused(
                f"{member.name} belongs to another cluster: it knows {len(unknown)} nodes that are "
                "not in the list. To use it here, send it CLUSTER RESET."
            )


def _is_formed(members: dict[Address, Member]) -> bool:
    topology = Topology({member.id: member for member in members.values()})
    return (
        all(knows_all(member.view, topology.members) for member in members.values())
        and not topology.uncovered()
        and is_stable(topology)
        and all(member.me.slots or not member.is_master for member in members.values())
    )


def _compare_with_plan(members: dict[Address, Member], places: Sequence[Assignment]) -> None:
    masters = sum(member.is_master for member in members.values())
    wanted = sum(place.slots is not None for place in places)
    if masters != wanted:
        raise Refused(
            f"These nodes already form a cluster, but it has {masters} masters and "
            f"{len(members) - masters} replicas instead of {wanted} and {len(members) - wanted}"
        )


def _check_assignment(member: Member, place: Assignment, ids: dict[Address, str]) -> None:
    """Raise Refused if a node's role, slots or keys contradict the layout."""
    planned = set(place.slots or ())
    if member.keys and not member.me.slots and member.is_master:
        raise Refused(
            f"{member.name} has {member.keys} keys. Delete them with FLUSHALL, or use another node."
        )
    if foreign := member.me.slot_set - planned:
        raise Refused(
            f"{member.name} already has slots that the layout assigns to other nodes "
            f"({format_ranges(foreign, 5)}). To use it here, send it CLUSTER RESET."
        )
    if place.slots is not None and not member.is_master:
        raise Refused(
            f"{member.name} is a replica, but the layout makes it a master. To use it here, send "
            "it CLUSTER RESET."
        )


def _show_layout(
    places: Sequence[Assignment], members: dict[Address, Member], display: Display
) -> None:
    rows: list[list[object]] = []
    for place in places:
        what = f"replica of {place.master}" if place.master else "master"
        slots = format_ranges(place.slots) if place.slots else ""
        rows.append([what, place.address, slots, members[place.address].id])
    display.table(["role", "node", "slots", "id"], rows, "Layout")


async def _bootstrap(
    pool: NodePool, places: Sequence[Assignment], members: dict[Address, Member]
) -> Address:
    """Write the first catalog of a managed cluster, and return a node that has it."""
    shards = [
        (members[place.address], sum(1 << slot for slot in place.slots))
        for place in places
        if place.slots is not None
    ]
    # An interrupted run may have left the catalog's ID at any node.
    founder = next((each for each in members.values() if each.catalog), shards[0][0])
    if not await write_catalog(pool, founder, shards):
        raise Refused(
            f"The catalog of {founder.name} has another layout. List the nodes as when the cluster "
            "was begun, or send all of them CLUSTER RESET."
        )
    return founder.address


async def _assign(
    pool: NodePool, places: Sequence[Assignment], members: dict[Address, Member]
) -> None:
    for number, place in enumerate(places, start=1):
        member = members[place.address]
        missing = sorted(set(place.slots or ()) - member.me.slot_set)
        # Set the config epoch only on a node that knows no others yet. Once nodes know each other,
        # they resolve equal epochs themselves.
        if member.me.epoch == 0 and len(member.view.lines) == 1:
            await _send(pool, place.address, "CLUSTER", "SET-CONFIG-EPOCH", number)
        if missing:
            await _send(pool, place.address, "CLUSTER", "ADDSLOTS", *missing)


async def _send(pool: NodePool, address: Address, *words: Word) -> None:
    try:
        await pool.call(address, *words)
    except ErrorReply as error:
        raise Failed(f"{address}: {' '.join(map(str, words[:3]))}: {error.text}") from None


async def meet_arguments(member: Member) -> list[Word]:
    """Return the arguments of CLUSTER MEET for a node, including a non-default bus port."""
    bus_port = member.me.bus_port
    usual = bus_port in (0, member.address.port + BUS_PORT_OFFSET)
    host = await resolve_host(member.address.host)
    return [host, member.address.port, *([] if usual else [bus_port])]


async def meet_all(
    pool: NodePool, members: dict[Address, Member], hosts: Sequence[Address]
) -> None:
    """Introduce the nodes to ``hosts`` until all nodes know each other. Raises Failed."""
    nodes = list(members)
    first = members[nodes[0]]
    ids = [member.id for member in members.values()]
    deadline = trio.current_time() + JOIN_TIMEOUT_SECONDS
    meet_again = 0.0
    while True:
        began = trio.current_time()
        now = await _inspect_all(pool, nodes)
        missing = [node for node in nodes if not knows_all(now[node].view, ids)]
        if not missing:
            return
        if trio.current_time() > deadline:
            raise Failed(
                f"{missing[0]} did not connect to all other nodes within "
                f"{JOIN_TIMEOUT_SECONDS:g} s. Check that the nodes can reach each other's bus "
                f"ports (such as {first.me.bus_port})."
            )
        if trio.current_time() >= meet_again:
            meet_again = trio.current_time() + MEET_INTERVAL_SECONDS
            for node in nodes:
                known = now[node].view.members()
                for other in hosts[: hosts.index(node)] if node in hosts else hosts:
                    if members[other].id not in known:
                        words = await meet_arguments(members[other])
                        await _send(pool, node, "CLUSTER", "MEET", *words)
        await pause_polling(began)


async def replicate(pool: NodePool, node: Address, master: str) -> None:
    """Send CLUSTER REPLICATE, retrying until the node knows the master. Raises Failed."""
    deadline = trio.current_time() + JOIN_TIMEOUT_SECONDS
    while True:
        try:
            await pool.call_when_loaded(node, "CLUSTER", "REPLICATE", master)
        except ErrorReply as error:
            is_transient = "Unknown node" in error.text or "only replicate a master" in error.text
            if not is_transient or trio.current_time() > deadline:
                raise Failed(f"{node}: CLUSTER REPLICATE: {error.text}") from None
            await trio.sleep(POLL_INTERVAL_SECONDS)
        else:
            return


def _is_complete(topology: Topology, masters: set[str], count: int) -> bool:
    """Return whether all nodes agree on roles and slots, and report `cluster_state:ok`."""
    if len(topology.members) != count or topology.uncovered() or not topology.agreed():
        return False
    return all(
        member.state == "ok"
        and {node_id for node_id, line in member.view.members().items() if line.is_master}
        == masters
        for member in topology.members.values()
    )


async def survey_healthy(pool: NodePool, limit: float = 5.0) -> Topology:
    """Survey the cluster until it has no blocking problems, and return the topology.

    Raises Refused if problems remain after ``limit`` seconds without progress.
    """
    deadline = ProgressDeadline(limit, pool)
    while True:
        topology = await pool.survey()
        problems = blocking(diagnose(topology))
        if not problems:
            return topology
        if await deadline.has_passed():
            raise Refused(
                "The cluster has problems: "
                + "; ".join(finding.text for finding in problems[:3])
                + ". Fix them first with `sentrio cluster fix`."
            )
        await trio.sleep(POLL_INTERVAL_SECONDS)


async def await_service(pool: NodePool, limit: float) -> None:
    """Wait until no shard waits for its nodes or for the keys of its slots.

    Until then, a node that looks spare may have the only copy of some keys. Raises Refused at once
    if only an operator can help, and otherwise after ``limit`` seconds without progress.
    """
    deadline = ProgressDeadline(limit, pool)
    while True:
        found = diagnose_guarantees(await pool.survey())
        outages = [each for each in found if each.kind in (WAITING, MISSING_SLOTS, *STOPS)]
        if not outages:
            return
        if any(each.kind in STOPS for each in outages) or await deadline.has_passed():
            texts = (each.text for each in outages)
            raise Refused("\n".join(["The cluster cannot be changed yet.", *texts]))
        await trio.sleep(POLL_INTERVAL_SECONDS)


async def add_node(
    pool: NodePool, address: Address, replica: bool, master: str, display: Display
) -> dict[str, Any]:
    """Add an empty node as a master without slots, or as a replica.

    ``master`` names the master to replicate. With ``replica`` and no master, the one with the
    fewest replicas is chosen. Raises Declined, Failed, Refused, Unreachable.
    """
    topology = await pool.survey()
    if restored := await _find_restored(pool, topology, address):
        return await _readmit(pool, topology, restored, display)
    # A managed shard may need a replica in order to accept writes, even while another one is down.
    if not (topology.is_managed and (replica or master)):
        topology = await survey_healthy(pool)
    new = await pool.inspect(Address(await resolve_host(address.host), address.port))
    address = new.address
    _refuse_mixture([topology.members[topology.entry], new])
    member = topology.members.get(new.id)
    wanted = ""
    if master:
        wanted = (await find_master(topology, master)).id
    elif replica and not (member and member.me.master):
        wanted = topology.master_with_fewest_replicas(address.host, {new.id}).id
    document: dict[str, Any] = {
        "id": new.id,
        "address": str(address),
        "master": wanted or (new.me.master or None),
        "changed": not display.dry_run,
    }
    role = f"a replica of {topology.name(wanted)}" if wanted else "a master without slots"
    if member is not None:
        if not wanted or member.me.master == wanted:
            display.good(f"{new.name} is already a member. Nothing to do.")
            return {**document, "changed": False}
        if member.me.slots:
            raise Refused(
                f"{new.name} is already a member, and has slots. Move them to other masters before "
                "you make it a replica."
            )
        check_spare(topology, member.id)
    elif new.view.members().keys() - {new.id, *topology.members}:
        # Refuse the new node only if it knows nodes outside this cluster. It may already know this
        # cluster's nodes, if an earlier handshake succeeded only on its side.
        raise Refused(
            f"{new.name} belongs to another cluster. To use it here, send it CLUSTER RESET."
        )
    elif new.keys or new.me.slots:
        raise Refused(
            f"{new.name} is not empty: it has {new.keys} keys and {len(new.me.slot_set)} slots. "
            "Send it FLUSHALL and CLUSTER RESET, or use another node."
        )
    if wanted:
        await check_replica(pool, topology.members[wanted], address, display)
    display.say(f"{new.name} will be {role}")
    if display.dry_run:
        return document
    display.confirm("Add it?")
    if member is None:
        if not wanted:
            await _copy_functions(pool, topology, address, display)
        await _join(pool, topology, address, new)
    else:
        await check_still_spare(pool, member.id)
    if wanted:
        await replicate(pool, address, wanted)
    await pool.wait_for(
        lambda now: all(
            new.id in m.view.members() and m.view.lines[new.id].master == wanted
            for m in now.members.values()
        ),
        f"Not all nodes learned of {new.name}",
    )
    display.good(f"{new.name} is now {role}")
    return document


def is_restored_member(topology: Topology, node: Member) -> bool:
    """Return whether a former member of the cluster still has keys or slots from that time."""
    is_needed = node.keys or (node.standing == "removed" and topology.stranded())
    return bool(is_needed and node.catalog == topology.members[topology.entry].catalog != "")


async def _find_restored(pool: NodePool, topology: Topology, address: Address) -> Member | None:
    """Return the node at an address if it is a former member with keys, or else None."""
    try:
        node = await pool.inspect(Address(await resolve_host(address.host), address.port))
    except Unreachable:
        return None  # the cluster's own problems are reported first
    return node if node.id not in topology.members and is_restored_member(topology, node) else None


async def _readmit(
    pool: NodePool, topology: Topology, node: Member, display: Display
) -> dict[str, Any]:
    """Let a node rejoin with its role and its keys, which may be the only copy."""
    display.say(f"{node.name} was a member, and will return with its {node.keys} keys")
    if not display.dry_run:
        display.confirm("Add it?")
        await _join(pool, topology, node.address, node)
        display.good(f"{node.name} has returned. `sentrio status` says what its shard needs.")
    master = node.me.master or None
    return {
        "id": node.id,
        "address": str(node.address),
        "master": master,
        "changed": not display.dry_run,
    }


async def _join(pool: NodePool, topology: Topology, address: Address, new: Member) -> None:
    host = next(iter(topology.members.values()))
    deadline = trio.current_time() + JOIN_TIMEOUT_SECONDS
    meet_again = 0.0
    while True:
        now = await pool.inspect(address)
        topology = await pool.survey()
        known = all(new.id in member.view.members() for member in topology.members.values())
        if known and knows_all(now.view, topology.members):
            return
        if trio.current_time() > deadline:
            raise Failed(
                f"{new.name} did not connect to all other nodes within "
                f"{JOIN_TIMEOUT_SECONDS:g} s. Check that the nodes can reach each other's bus "
                "ports."
            )
        if trio.current_time() >= meet_again:
            meet_again = trio.current_time() + MEET_INTERVAL_SECONDS
            await _send(pool, address, "CLUSTER", "MEET", *await meet_arguments(host))
        await trio.sleep(POLL_INTERVAL_SECONDS)


async def _copy_functions(
    pool: NodePool, topology: Topology, address: Address, display: Display
) -> None:
    """Copy the function libraries to a new master, since all masters need them."""
    try:
        functions = await pool.call(topology.masters()[0].address, "FUNCTION", "DUMP")
        await pool.call(address, "FUNCTION", "RESTORE", functions, "REPLACE")
    except ErrorReply as error:
        if "unknown" not in error.text.lower():
            display.warn(f"The function libraries were not copied: {error.text}")


async def del_node(
    pool: NodePool,
    name: str,
    drain: bool,
    options: MoveOptions,
    display: Display,
    *,
    accepts_loss: bool = False,
) -> dict[str, Any]:
    """Remove a node from the cluster, and assign its replicas to other masters.

    A node with slots is refused unless ``drain`` is set, which first moves the slots to the other
    masters. One that may have a shard's last copy is refused unless ``accepts_loss`` is set. Raises
    Declined, Failed, Refused, Unreachable.
    """
    # Wait for nodes that are loading. A master that has just lost its last slots is in a full
    # resync, and so are its replicas.
    topology = await pool.survey_when_loaded()
    node_id = await find_node(topology, name)
    moves: list[Move] = []
    plan: list[dict[str, Any]] = []
    if topology.is_owner(node_id) or _find_line(topology, node_id).slots:
        if not drain:
            count = _find_line(topology, node_id).slots.bit_count()
            raise Refused(
                f"{topology.name(node_id)} has {count} slots. "
                "To move them to the other masters first, use --drain, or choose their masters "
                "with `sentrio cluster reshard`."
            )
        topology = await survey_healthy(pool)
        await find_master(topology, node_id)  # raises Refused if it does not answer
        moves = await _plan_removal(pool, topology, node_id, display)
        plan = await show_moves(pool, topology, moves, display)
    others = [m for m in topology.members.values() if m.id != node_id]
    if not others:
        raise Refused(f"{topology.name(node_id)} is the only node that can be reached")
    orphans = topology.replicas_of(node_id)
    check_spare(topology, node_id)
    check_loss_is_accepted(topology, node_id, is_accepted=accepts_loss)
    if may_be_last_copy(topology, node_id):
        display.warn(f"The keys that only {topology.name(node_id)} has will be lost")
    display.say(
        f"{topology.name(node_id)} will be removed from the cluster: {len(others)} nodes forget it"
    )
    document = {
        "id": node_id,
        "address": str(_find_line(topology, node_id).address),
        "orphans": [orphan.id for orphan in orphans],
        "plan": plan,
        "changed": not display.dry_run,
    }
    for orphan in orphans:
        display.say(f"Its replica {orphan.name} will get another master")
    if display.dry_run:
        return document
    display.confirm("Remove it?")
    if not moves:
        present = await check_still_spare(pool, node_id)
        check_loss_is_accepted(present, node_id, is_accepted=accepts_loss)
    while moves:
        await execute_moves(pool, topology, moves, options, display)
        # Survey again, since the drained master and its replicas may now replicate another master.
        topology = await pool.survey_when_loaded()
        others = [m for m in topology.members.values() if m.id != node_id]
        orphans = topology.replicas_of(node_id)
        # A router may have moved hot slots to the node since the plan was made.
        moves = await _plan_removal(pool, topology, node_id, display)
    member = topology.members.get(node_id)
    pool.entry = others[0].address
    for orphan in orphans:
        now = await pool.survey()
        heir = now.master_with_fewest_replicas(orphan.address.host, {node_id})
        await replicate(pool, orphan.address, heir.id)
    if orphans:
        await pool.wait_for(
            lambda now: all(
                m.view.lines[o.id].master not in ("", node_id)
                for m in now.members.values()
                for o in orphans
                if o.id in m.view.lines
            ),
            "The replicas did not get other masters",
        )
    async with _keep_out_of_sync(pool, member):
        await _forget(pool, node_id, others, accepts_loss=accepts_loss)
        if member is not None:
            try:
                await pool.call_when_loaded(member.address, "CLUSTER", "RESET", "SOFT")
            except (ErrorReply, Unreachable) as error:
                display.warn(f"{member.name} was removed, but not reset: {error}")
    for other_id in set(topology.absent) - {node_id}:
        display.warn(f"{topology.name(other_id)} does not answer, and so did not forget the node")
    display.good(f"{topology.name(node_id)} has been removed")
    return document


@asynccontextmanager
async def _keep_out_of_sync(pool: NodePool, member: Member | None) -> AsyncIterator[None]:
    """Have a replica leave its shard's in-sync set, and stay out of it for the duration.

    After a power cut, a shard waits for all members of that set, and would wait in vain for one
    that has been reset. If the replica cannot leave now, its master drops it a moment later.
    """
    if member is None or not (member.sync.takes_part and member.sync.is_eligible):
        yield
        return

    def has_left(now: Topology) -> bool:
        serving = [each for each in now.masters() if each.id != member.id and each.me.slots]
        return all(str(member.me.address) not in each.sync.members for each in serving)

    try:
        with suppress(ErrorReply, Unreachable, Failed):
            await pool.call_when_loaded(member.address, "CONFIG", "SET", "sync-eligible", "no")
            await pool.wait_for(has_left, "The replica is still in sync", LEAVE_TIMEOUT_SECONDS)
        yield
    finally:
        with trio.move_on_after(pool.timeout, shield=True), suppress(ErrorReply, Unreachable):
            await pool.call(member.address, "CONFIG", "SET", "sync-eligible", "yes")


async def _plan_removal(
    pool: NodePool, topology: Topology, node_id: str, display: Display
) -> list[Move]:
    """Return the moves that take all slots off a node. Raises Refused."""
    slots = {master.id: master.me.slot_set for master in topology.masters()}
    if not slots.get(node_id):
        return []
    weights = {each: float(each != node_id) for each in slots}
    return await keep_within_memory(pool, topology, plan_drain(slots, node_id), weights, display)


def _find_line(topology: Topology, node_id: str) -> NodeLine:
    member = topology.members.get(node_id)
    return topology.absent[node_id] if member is None else member.me


async def _forget(
    pool: NodePool, node_id: str, members: Sequence[Member], *, accepts_loss: bool
) -> None:
    failed: list[str] = []

    async def forget(member: Member) -> None:
        try:
            await _order_forget(pool, member, node_id, accepts_loss=accepts_loss)
        except (ErrorReply, Unreachable, Failed) as error:
            if "Unknown node" not in str(error):
                failed.append(f"{member.name}: {error}")

    async with trio.open_nursery() as nursery:
        for member in members:
            nursery.start_soon(forget, member)
    if failed:
        raise Failed("Some nodes did not forget the removed node: " + "; ".join(failed))


async def _order_forget(
    pool: NodePool, member: Member, node_id: str, *, accepts_loss: bool
) -> None:
    """Repeat CLUSTER FORGET after TRYAGAIN. Raises ErrorReply, Unreachable and Failed."""
    backoff = Backoff(FORGET_TIMEOUT_SECONDS)
    words: list[Word] = ["CLUSTER", "FORGET", node_id]
    while True:
        try:
            if accepts_loss:
                (reply,) = await pipeline_accepting_loss(pool, member.address, [words])
                finish_call(member.address, words, reply)
            else:
                await pool.call_when_loaded(member.address, *words)
            return
        except ErrorReply as error:
            if error.code not in ("TRYAGAIN", "LOADING"):
                raise
            backoff.reason = error.text
        await backoff.wait()


async def fail_over(
    pool: NodePool, name: str, how: str, limit: float, display: Display
) -> dict[str, Any]:
    """Promote a replica to master. ``how`` is empty, `FORCE` or `TAKEOVER`.

    ``limit`` is how many seconds may pass without progress, both while the replica catches up and
    until all nodes see the promotion. Raises Failed, Refused, Unreachable.
    """
    topology = await pool.survey()
    replica = await find_member(topology, name)
    document = {"id": replica.id, "address": str(replica.address), "changed": not display.dry_run}
    if replica.is_master:
        display.good(f"{replica.name} is already a master. Nothing to do.")
        return {**document, "changed": False}
    old = replica.me.master
    for finding in diagnose_replicas(topology):
        if finding.kind == DIVERGED and replica.id in finding.nodes:
            if how != "TAKEOVER":
                raise Refused(f"{finding.text} To promote it all the same, use --takeover.")
            display.warn(f"The data of {replica.name} differ from those of its master")
    if replica.is_link_down:
        display.warn(describe_broken_link(replica))
    display.say(f"{replica.name} will be promoted in place of its master {topology.name(old)}")
    if display.dry_run:
        return document
    display.confirm("Fail over?")
    master = topology.members.get(old)
    if master and not how and (replica.is_link_down or replica.is_far_behind(master)):
        # The master pauses its writes for a failover, and gives the replica only a few seconds.
        await pool.wait_for(
            lambda now: now.is_caught_up(replica.id),
            f"{replica.name} was not promoted, since it did not catch up with its master",
            limit,
        )
    try:
        await pool.call(replica.address, "CLUSTER", "FAILOVER", *([how] if how else []))
    except ErrorReply as error:
        raise Refused(f"{replica.name}: {error.text}") from None
    # Wait only for the new role, and not for agreement about the slots. Gossip does not update the
    # owner of a slot that is being imported, so the nodes might never agree.
    await pool.wait_for(
        lambda now: all(
            replica.id in member.view.lines and member.view.lines[replica.id].is_master
            for member in now.members.values()
        ),
        f"Not all nodes reported {replica.name} as master",
        limit,
    )
    display.good(f"{replica.name} is now the master")
    return document


async def balance_masters(pool: NodePool, limit: float, display: Display) -> dict[str, Any]:
    """Promote replicas until the masters are spread evenly over the hosts and zones.

    ``limit`` is the timeout of each failover in seconds. Raises as :func:`fail_over`.
    """
    topology = await survey_healthy(pool)
    replicas = plan_promotions(topology, await pool.fetch_zones(topology.members.values()))
    if not replicas:
        display.good("The masters are spread as evenly as their replicas allow. Nothing to do.")
    return await _promote_all(pool, topology, replicas, limit, display)


async def evacuate_host(
    pool: NodePool, host: str, limit: float, display: Display
) -> dict[str, Any]:
    """Promote replicas on other hosts until this host can stop without an outage.

    ``limit`` is the timeout of each failover in seconds. Raises as :func:`fail_over`.
    """
    host = await resolve_host(host)
    topology = await survey_healthy(pool, limit)
    await check_majority_without(pool, topology, host)
    replicas = plan_evacuation(topology, host)
    if not replicas:
        display.good(f"The host {host} has no master. Nothing to do.")
    return await _promote_all(pool, topology, replicas, limit, display)


async def _promote_all(
    pool: NodePool, topology: Topology, replicas: Sequence[Member], limit: float, display: Display
) -> dict[str, Any]:
    for replica in replicas:
        display.say(f"{replica.name} will replace {topology.name(replica.me.master)}")
    changed = bool(replicas) and not display.dry_run
    if changed:
        display.confirm("Fail over?")
        display.yes = True
        for replica in replicas:
            await fail_over(pool, replica.id, "", limit, display)
    return {"promoted": [replica.id for replica in replicas], "changed": changed}
