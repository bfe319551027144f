"""`form`: makes one cluster out of a list of nodes, whatever state they are in.

Every step is derived from a new survey, so an interrupted run needs no cleanup, and the command can
run whenever a host starts. The steps, in order:

1. Create the cluster if there is none. All nodes must answer for this, since any of them may
   already belong to a cluster.
2. Make all shards use the listed sentinels as their quorum (:mod:`.quorum`).
3. Add the new nodes, and forget the members that they replace.
4. Move all slots away from the shards that will be removed.
5. Give each shard its replicas (:mod:`.placement`).
6. Move slots to the new shards.
7. Remove the pruned members, after a failover if they are masters.
8. Make the listed sentinels forget all other sentinels.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import trio

from sentrio.cluster.operator.admin import membership, quorum
from sentrio.cluster.operator.admin.placement import (
    Attachment,
    PlacedNode,
    choose_masters,
    plan_attachments,
)
from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.deadline import ProgressDeadline
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.names import resolve_host
from sentrio.cluster.operator.model.node_pool import PROGRESS_TIMEOUT_SECONDS, NodePool
from sentrio.cluster.operator.model.slot_sizes import compresses_strings, find_saving
from sentrio.cluster.operator.model.topology import Member, Topology
from sentrio.cluster.operator.resharding.journal import ReshardJournal
from sentrio.cluster.operator.resharding.move_options import MoveOptions
from sentrio.cluster.operator.resharding.reshaping import RebalanceRequest, rebalance
from sentrio.node.client.address import Address
from sentrio.node.client.errors import ErrorReply, Unreachable, WrongPassword
from sentrio.node.client.info import parse_info
from sentrio.node.client.topology import NodeLine
from sentrio.node.protocol.numerals import human_size
from sentrio.node.protocol.slots import SLOTS

POLL_INTERVAL_SECONDS: Final = 0.25
FAILOVER_TIMEOUT_SECONDS: Final = 30.0
LOCK_NAME: Final = "sentrio-form"
"""The client name of the connections that act as a lock between concurrent runs."""


@dataclass(frozen=True, slots=True)
class FormRequest:
    """The options of `form`.

    ``prune`` removes the members that are not in ``nodes``. ``wait`` is how many seconds to wait
    for nodes that do not answer. ``journal`` is the folder that records unfinished rebalancing. If
    ``sentinels`` is not empty, it replaces the sentinels of an existing cluster.
    """

    nodes: Sequence[Address]
    replicas: int
    journal: Path
    prune: bool = False
    wait: float = 0.0
    sentinels: Sequence[Address] = ()


async def form(
    pool: NodePool, request: FormRequest, options: MoveOptions, display: Display
) -> tuple[dict[str, Any], bool]:
    """Create, repair, grow or shrink a cluster until it consists of the requested nodes.

    Return the result for `--json`, and whether all nodes are members now. Raises Declined, Failed,
    Refused, Unreachable.
    """
    if len(set(request.nodes)) != len(request.nodes):
        raise Refused("A node is listed twice. Name each node once.")
    if len(request.nodes) <= request.replicas:
        raise Refused(
            f"A master with {request.replicas} replicas takes {request.replicas + 1} nodes, but "
            f"only {len(request.nodes)} are given."
        )
    roll = await _await_nodes(pool, request, display)
    async with _take_turns(pool, next(iter(roll.answering)), display):
        roll = await _call_roll(pool, request.nodes)
        if roll.entry is None:
            roll.require_all("The cluster cannot be created")
            document = await membership.create(
                pool, request.nodes, request.replicas, display, min_masters=1
            )
            return {"state": "created", "changed": document["changed"], "missing": []}, True
        if request.prune:
            roll.require_all("No node can be removed")
        if request.sentinels:
            roll.require_all("The sentinels cannot be changed")
        pool.entry = roll.entry.address
        changed = await _Formation(pool, request, roll, options, display).run()
    for reason in roll.missing.values():
        display.bad(f"A node has not joined: {reason}")
    missing = [str(address) for address in roll.missing]
    return {"state": "formed", "changed": changed, "missing": missing}, not missing


async def check_memory(pool: NodePool, shards: int) -> None:
    """Raise Refused if the data would not fit in the `maxmemory` of ``shards`` shards."""
    answers = await pool.broadcast((await pool.survey()).masters(), [["INFO", "memory"]])
    infos = [parse_info(each[0]) for each in answers.values() if isinstance(each, list)]
    limits = [limit for info in infos if (limit := int(info.get("maxmemory", 0)))]
    data = sum(int(info.get("used_memory_dataset", 0)) for info in infos)
    if not limits:
        return
    if data > shards * min(limits):
        raise Refused(
            f"The data ({human_size(data)}) would exceed {shards} times the nodes' maxmemory "
            f"({human_size(min(limits))}). Raise maxmemory, or keep more shards."
        )
    plain = data + sum(map(find_saving, infos))
    if plain > shards * min(limits) and not all(map(compresses_strings, infos)):
        raise Refused(
            f"Without compression, the data ({human_size(plain)}) would exceed {shards} times the "
            f"nodes' maxmemory ({human_size(min(limits))}). Set `string-compression yes` on all "
            "nodes, raise maxmemory, or keep more shards."
        )


@dataclass(frozen=True, slots=True)
class _Roll:
    """The result of contacting all listed nodes, keyed by the addresses in the list.

    ``silent`` has the error for each node that does not answer. ``missing`` is the subset of
    ``silent`` whose nodes are not cluster members. ``entry`` is a node whose view describes
    the cluster, or None if there is no cluster yet.
    """

    answering: dict[Address, Member]
    silent: dict[Address, str]
    missing: dict[Address, str]
    entry: Member | None

    def require_all(self, consequence: str) -> None:
        """Raise Unreachable if a node does not answer. ``consequence`` begins the error message."""
        if self.silent:
            reasons = "; ".join(self.silent.values())
            raise Unreachable(f"{consequence} until all nodes answer: {reasons}")


async def _call_roll(pool: NodePool, nodes: Sequence[Address]) -> _Roll:
    """Ask all listed nodes for their views of the cluster. Raises Refused, WrongPassword."""
    found: dict[Address, Member] = {}
    silent: dict[Address, str] = {}
    resolved: dict[Address, Address] = {}

    async def ask(node: Address) -> None:
        try:
            resolved[node] = Address(await resolve_host(node.host), node.port)
            found[node] = await pool.inspect(resolved[node])
        except WrongPassword:
            raise
        except Unreachable as error:
            silent[node] = str(error)

    async with trio.open_nursery() as nursery:
        for node in nodes:
            nursery.start_soon(ask, node)
    answering = {node: found[node] for node in nodes if node in found}
    entry = _choose_entry(list(answering.values()))
    lines = entry.view.members().values() if entry else ()
    missing = {
        node: silent[node]
        for node in nodes
        if node in silent and not any(_is_at(line, resolved.get(node, node)) for line in lines)
    }
    return _Roll(answering, silent, missing, entry)


def _choose_entry(members: Sequence[Member]) -> Member | None:
    """Return a node whose view describes the cluster, or None if there is no cluster yet.

    After a restore, a removed node may know an owner for every slot, while a member does not.
    """
    current = [each for each in members if each.standing != "removed"]
    listed = [each for each in current if each.standing == "member" and each.catalog_slots == SLOTS]
    return next(filter(_knows_all_slots, listed or current), listed[0] if listed else None)


def _knows_all_slots(member: Member) -> bool:
    return sum(line.slots.bit_count() for line in member.view.lines.values()) >= SLOTS


def _is_at(line: NodeLine, address: Address) -> bool:
    return line.port == address.port and address.host in (line.host, line.hostname)


async def _await_nodes(pool: NodePool, request: FormRequest, display: Display) -> _Roll:
    """Wait until the listed nodes answer, or make no progress for ``request.wait`` seconds.

    Nodes that already belong to the cluster are awaited only if the request removes unlisted nodes
    or replaces the sentinels. Raises Unreachable if no node answers at all.
    """
    deadline = ProgressDeadline(request.wait, pool)
    reported: list[Address] = []
    while True:
        roll = await _call_roll(pool, request.nodes)
        awaited = roll.silent if request.prune or request.sentinels else roll.missing
        needed = [node for node in request.nodes if node in awaited]
        if not needed or await deadline.has_passed(*needed):
            if not roll.answering:
                roll.require_all("The cluster cannot be formed")
            return roll
        if needed != reported:
            reported = needed
            display.say(f"Waiting for {', '.join(map(str, needed))}")
        await trio.sleep(POLL_INTERVAL_SECONDS)


@contextlib.asynccontextmanager
async def _take_turns(pool: NodePool, node: Address, display: Display) -> AsyncIterator[None]:
    """Hold a lock on ``node`` that serializes concurrent runs of `form`. Raises Unreachable.

    The oldest connection named LOCK_NAME holds the lock, so a run that dies releases it. If the ACL
    user may not run CLIENT LIST, the run continues without the lock.
    """
    with contextlib.closing(pool.open(node, pool.timeout)) as connection:
        with contextlib.suppress(ErrorReply):
            own = await connection.call("CLIENT", "ID")
            await connection.call("CLIENT", "SETNAME", LOCK_NAME)
            has_waited = False
            while True:
                # Sleep first, since another run may have an older connection that it has not named
                # yet.
                await trio.sleep(POLL_INTERVAL_SECONDS)
                listing = await connection.call("CLIENT", "LIST", "TYPE", "normal")
                if own == min(_list_lock_holders(listing.decode(errors="replace"))):
                    break
                if not has_waited:
                    has_waited = True
                    display.say("Waiting for another `sentrio cluster form` to finish")
        yield


def _list_lock_holders(listing: str) -> list[int]:
    lines = [line for line in listing.splitlines() if f" name={LOCK_NAME} " in line]
    return [int(line.split()[0].removeprefix("id=")) for line in lines]


class _Formation:
    """Changes an existing cluster to match the request (steps 2 to 8 of the module docstring)."""

    def __init__(
        self,
        pool: NodePool,
        request: FormRequest,
        roll: _Roll,
        options: MoveOptions,
        display: Display,
    ) -> None:
        self._pool = pool
        self._request = request
        self._options = options
        self._display = display
        self._listed = {member.id: member for member in roll.answering.values()}
        self._addresses = [*roll.answering, *(member.address for member in self._listed.values())]
        self._shards = (len(request.nodes) - len(roll.missing)) // (request.replicas + 1)

    async def run(self) -> bool:
        """Carry out all steps, and return whether anything has changed."""
        topology = await self._pool.survey()
        owners = sum(bool(line.slots) for line in topology.lines())
        if not self._request.prune:
            self._shards = max(self._shards, owners)
        joining = [m for m in self._listed.values() if m.id not in topology.members]
        replaced = [line.id for line in topology.absent.values() if self._is_replaced(line)]
        nodes = await self._place(topology)
        masters = choose_masters(nodes, self._shards)
        leaving = [node.id for node in nodes if node.is_leaving and node.id not in replaced]
        changes = [
            *(f"{member.name} will join the cluster" for member in joining),
            *(
                f"{topology.name(each)} has been replaced, and will be forgotten"
                for each in replaced
            ),
            *(f"{topology.name(each)} will be removed" for each in leaving),
        ]
        if self._shards != owners and (joining or len(masters) != owners):
            changes.append(f"Slots will move from {owners} shards to {self._shards}")
        elif self._open_journal(topology).load() is not None:
            changes.append("An interrupted run will finish moving slots")
        if not changes and plan_attachments(nodes, masters, self._request.replicas):
            changes.append("Spare nodes will become replicas")
        sentinels, outdated = self._request.sentinels, []
        if sentinels:
            outdated = await quorum.find_outdated_nodes(self._pool, topology, sentinels)
            if outdated or await quorum.find_outdated_sentinels(self._pool, topology, sentinels):
                changes.append(f"The sentinels will be {', '.join(map(str, sentinels))}")
        if not changes:
            if topology.stranded():
                await membership.await_service(self._pool, FAILOVER_TIMEOUT_SECONDS)
            self._display.good("These nodes already form a cluster. Nothing to do.")
            return False
        for change in changes:
            self._display.say(change)
        if self._display.dry_run:
            return False
        if self._shards < owners:
            await check_memory(self._pool, self._shards)
        self._display.confirm("Change the cluster?")
        self._display.yes = True
        if sentinels:
            await quorum.replace_voters(self._pool, outdated, sentinels, self._display)
        await self._change(joining, replaced)
        if sentinels:
            await quorum.dismiss_others(self._pool, sentinels, self._display)
        return True

    async def _change(self, joining: Sequence[Member], replaced: Sequence[str]) -> None:
        pool, display = self._pool, self._display
        topology = await pool.survey()
        if restored := [each for each in joining if membership.is_restored_member(topology, each)]:
            for member in restored:
                await membership.add_node(pool, member.address, False, "", display)
            raise Failed(
                "Nodes have returned with restored files. Do what `sentrio status` says, and then "
                "run this again."
            )
        # Wait for a pending failover: a master that has restarted empty keeps its slots until a
        # replica has taken over.
        await membership.await_service(pool, FAILOVER_TIMEOUT_SECONDS)
        await membership.survey_healthy(pool, FAILOVER_TIMEOUT_SECONDS)
        for node_id in replaced:
            await membership.del_node(pool, node_id, False, self._options, display)
        for member in joining:
            await membership.add_node(pool, member.address, False, "", display)
        topology = await pool.survey_when_loaded()
        masters = choose_masters(await self._place(topology), self._shards)
        if any(master.me.slots and master.id not in masters for master in topology.masters()):
            await self._rebalance(topology, masters)
            topology = await pool.survey_when_loaded()
        for step in plan_attachments(await self._place(topology), masters, self._request.replicas):
            await self._attach(topology, step)
        topology = await pool.survey_when_loaded()
        is_unfinished = self._open_journal(topology).load() is not None
        if is_unfinished or any(
            not master.me.slots for master in topology.masters() if master.id in masters
        ):
            await self._rebalance(topology, masters)
        if self._request.prune:
            await self._remove_unlisted()
        if len(masters) < self._shards:
            display.warn(
                f"The cluster has {len(masters)} shards instead of {self._shards}, because all "
                "other nodes are replicas. Remove some with `del-node`, and run this again."
            )
        display.good(f"The cluster has {len(masters)} shards")

    def _is_replaced(self, line: NodeLine) -> bool:
        """Return whether a different node now answers at this cluster node's address."""
        if line.id in self._listed:
            return False
        # Nodes set `noaddr` on a known node when they find a different node at its address.
        return "noaddr" in line.flags or any(_is_at(line, each) for each in self._addresses)

    async def _place(self, topology: Topology) -> list[PlacedNode]:
        """Return all cluster nodes as input for :mod:`.placement`, the requested nodes first."""
        zones = await self._pool.fetch_zones(topology.members.values())
        order = {node_id: position for position, node_id in enumerate(self._listed)}
        nodes = []
        for line in sorted(topology.lines(), key=lambda line: order.get(line.id, len(order))):
            member = topology.members.get(line.id)
            nodes.append(
                PlacedNode(
                    line.id,
                    zones.get(line.id) or (member.address.host if member else line.host),
                    line.master,
                    line.slots.bit_count(),
                    is_up=member is not None,
                    is_leaving=self._request.prune and line.id not in self._listed,
                )
            )
        return nodes

    def _open_journal(self, topology: Topology) -> ReshardJournal:
        return ReshardJournal(
            self._request.journal / "form", [each.id for each in topology.lines()]
        )

    async def _rebalance(self, topology: Topology, masters: Sequence[str]) -> None:
        """Divide the slots evenly among ``masters``.

        The journal records that this rebalancing is unfinished, so that a later run resumes it.
        Uneven slot counts alone would not show that it is unfinished, since the operator may have
        chosen them.
        """
        journal = self._open_journal(topology)
        try:
            journal.save({}, "", [])
        except OSError as error:
            self._display.warn(
                f"{journal.path} cannot be written: {error.strerror}. If this run is interrupted, "
                "finish it with `sentrio cluster rebalance`."
            )
        weights = {master.id: float(master.id in masters) for master in topology.masters()}
        request = RebalanceRequest(weights, threshold=0.0, use_empty=True)
        await rebalance(self._pool, request, self._options, self._display)
        journal.clear()

    async def _attach(self, topology: Topology, step: Attachment) -> None:
        """Make a node a replica, and wait until it has caught up with its master."""
        name, master = topology.name(step.node), topology.name(step.master)
        self._display.say(f"{name} becomes a replica of {master}")
        await membership.replicate(self._pool, topology.members[step.node].address, step.master)
        await self._await_replica(step, name)

    async def _await_replica(self, step: Attachment, name: str) -> None:
        await self._pool.wait_for(
            lambda now: (
                now.is_caught_up(step.node)
                and all(m.view.lines[step.node].master == step.master for m in now.members.values())
            ),
            f"{name} did not catch up with its master",
            PROGRESS_TIMEOUT_SECONDS,
        )

    async def _remove_unlisted(self) -> None:
        pool, display = self._pool, self._display
        topology = await pool.survey_when_loaded()
        for master in topology.masters():
            if master.me.slots and master.id not in self._listed:
                heirs = [
                    each for each in topology.replicas_of(master.id) if each.id in self._listed
                ]
                if not heirs:
                    raise Failed(f"No listed node can take over from {master.name}.")
                await self._await_replica(Attachment(heirs[0].id, master.id), heirs[0].name)
                await membership.fail_over(pool, heirs[0].id, "", FAILOVER_TIMEOUT_SECONDS, display)
        topology = await pool.survey_when_loaded()
        unlisted = [line for line in topology.lines() if line.id not in self._listed]
        # Remove replicas first. Otherwise they would be given another master and copy its data,
        # only to be removed.
        for line in sorted(unlisted, key=lambda line: line.is_master):
            await membership.del_node(pool, line.id, False, self._options, display)
