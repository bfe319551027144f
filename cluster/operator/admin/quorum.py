"""Replaces the sentinels of a managed cluster, as a step of `form`.

Three places list the sentinels, and all must change:

- Each node has the directive `sync-sentinels`.
- Each shard's record lists its voters: the sentinels that vote on its changes. The shard's master
  replaces the voters once all configured sentinels have answered.
- Each sentinel remembers every other sentinel that it has ever met, and counts it in elections.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import Final

import trio

from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.node_pool import NodePool, pause_polling
from sentrio.cluster.operator.model.sentinels import ReportedCluster, fetch_sentinel_view
from sentrio.cluster.operator.model.topology import Member, Topology
from sentrio.node.client.address import Address, parse_address
from sentrio.node.client.codec import parse_pairs
from sentrio.node.client.errors import ErrorReply, Unreachable

DIRECTIVE: Final = "sync-sentinels"
TIMEOUT_SECONDS: Final = 120.0
"""Seconds that masters may take to switch to new sentinels, or a sentinel to find its peers."""


async def check_majority_without(pool: NodePool, topology: Topology, host: str) -> None:
    """Raise Refused unless every shard keeps a running sentinel majority without ``host``."""
    silent: dict[Address, bool] = {}
    for master in topology.masters():
        if not (master.me.slots and master.sync.takes_part):
            continue
        sentinels = await read_sentinels(pool, master)
        others = {sentinel for sentinel in sentinels if sentinel.host != host}
        for sentinel in others - silent.keys():
            silent[sentinel] = not await is_listening(pool, sentinel)
        if 2 * (running := sum(not silent[each] for each in others)) <= len(sentinels):
            raise Refused(
                f"Without {host}, {running} of the {len(sentinels)} sentinels of {master.name} "
                "would be running, which is no majority. Start the others first."
            )


async def is_listening(pool: NodePool, server: Address) -> bool:
    """Return whether a server answers PING. The password is not sent."""
    with contextlib.closing(pool.open_anonymous(server, pool.timeout)) as connection:
        try:
            await connection.pipeline([["PING"]])
        except Unreachable:
            return False
    return True


async def read_sentinels(pool: NodePool, member: Member) -> set[Address]:
    """Return a node's `sync-sentinels`. Raises ErrorReply, Unreachable."""
    reply = await pool.call(member.address, "CONFIG", "GET", DIRECTIVE)
    return set(map(parse_address, parse_pairs(reply)[DIRECTIVE].split()))


async def find_outdated_nodes(
    pool: NodePool, topology: Topology, sentinels: Sequence[Address]
) -> list[Member]:
    """Return the nodes whose `sync-sentinels` differs from ``sentinels``, replicas first.

    Raises Refused if a shard would be unable to switch to ``sentinels``, and Unreachable.
    """
    if not topology.is_managed:
        raise Refused(
            "A plain cluster cannot get sentinels. Leave out --sentinel, or move the data to a "
            "managed cluster with `sentrio migrate`."
        )
    outdated = []
    for member in sorted(topology.members.values(), key=lambda member: member.is_master):
        present = await read_sentinels(pool, member)
        if present == set(sentinels):
            continue
        # A majority of the current sentinels must remain, because they vote on the change, and a
        # node only asks the sentinels in its configuration.
        if 2 * len(kept := present.intersection(sentinels)) <= len(present):
            raise Refused(
                f"Only {len(kept)} of the {len(present)} sentinels of {member.name} would remain, "
                "which is no majority. Replace fewer at a time."
            )
        if member.me.slots and not member.sync.has_majority:
            raise Refused(
                f"Only {member.sync.voters_ok} of the {member.sync.voters} sentinels of "
                f"{member.name} answer it, which is no majority. Start the others first."
            )
        outdated.append(member)
    return outdated


async def set_sentinels(
    pool: NodePool, outdated: Sequence[Member], sentinels: Sequence[Address], display: Display
) -> None:
    """Set and save `sync-sentinels` on the nodes. Raises ErrorReply, Failed, Unreachable."""
    for sentinel in sentinels:
        await pool.call(sentinel, "PING")
    for member in outdated:
        # Send both commands in one pipeline, so that an interrupted run does not leave the change
        # unsaved.
        requests = [
            ["CONFIG", "SET", DIRECTIVE, " ".join(map(str, sentinels))],
            ["CONFIG", "REWRITE"],
        ]
        changed, saved = await pool.send_repeatable(member.address, requests)
        if isinstance(changed, ErrorReply):
            raise Failed(f"{member.name}: CONFIG SET {DIRECTIVE}: {changed.text}")
        if isinstance(saved, ErrorReply):
            display.warn(f"Change {DIRECTIVE} of {member.name} before its restart: {saved.text}")


async def replace_voters(
    pool: NodePool, outdated: Sequence[Member], sentinels: Sequence[Address], display: Display
) -> None:
    """Set `sync-sentinels` on the nodes, and wait until every shard uses all of ``sentinels``.

    Raises ErrorReply, Failed, Unreachable.
    """
    await set_sentinels(pool, outdated, sentinels, display)
    await pool.wait_for(
        lambda now: all(
            master.sync.voters == master.sync.voters_ok == len(sentinels)
            for master in now.masters()
            if master.me.slots
        ),
        "Not all masters got the votes of all sentinels",
        TIMEOUT_SECONDS,
    )


async def find_outdated_sentinels(
    pool: NodePool, topology: Topology, sentinels: Sequence[Address]
) -> list[ReportedCluster]:
    """Return the views of the ``sentinels`` that have extra peers or a wrong quorum.

    The quorum must be a simple majority of ``sentinels``. A sentinel that has not found the cluster
    yet is left out. Raises Unreachable.
    """
    outdated = []
    for sentinel in sentinels:
        with contextlib.suppress(Refused):
            view = await fetch_sentinel_view(pool, sentinel, topology)
            peers = await _list_peers(pool, view)
            if view.quorum != len(sentinels) // 2 + 1 or not peers.issubset(sentinels):
                outdated.append(view)
    return outdated


async def dismiss_others(pool: NodePool, sentinels: Sequence[Address], display: Display) -> None:
    """Make ``sentinels`` forget all other sentinels, and set their quorum to a majority.

    The sentinels are reset one at a time, so that the others can still fail over a master. Raises
    ErrorReply, Failed, Unreachable.
    """
    topology = await pool.survey()
    for sentinel in sentinels:
        await _await_peers(pool, sentinel, sentinels)
    for view in await find_outdated_sentinels(pool, topology, sentinels):
        await pool.call(
            view.sentinel, "SENTINEL", "SET", view.name, "quorum", len(sentinels) // 2 + 1
        )
        others = await _list_peers(pool, view) - set(sentinels)
        for other in others:
            # Stop the old sentinel from monitoring the cluster, or it would announce itself again.
            with contextlib.suppress(ErrorReply, Unreachable):
                await pool.call(other, "SENTINEL", "REMOVE", view.name)
        if others:
            display.say(f"The sentinel {view.sentinel} forgets {', '.join(map(str, others))}")
            await pool.call(view.sentinel, "SENTINEL", "RESET", f"{view.name}/*")
            await _await_peers(pool, view.sentinel, sentinels)


async def _list_peers(pool: NodePool, view: ReportedCluster) -> set[Address]:
    """Return the other sentinels that a sentinel knows for any shard."""
    requests = [["SENTINEL", "SENTINELS", shard.name] for shard in view.shards]
    replies = await pool.pipeline(view.sentinel, requests)
    rows = [parse_pairs(row) for reply in replies if isinstance(reply, list) for row in reply]
    return {Address(row["ip"], int(row["port"])) for row in rows}


async def _await_peers(pool: NodePool, sentinel: Address, sentinels: Sequence[Address]) -> None:
    """Wait until a sentinel knows the other sentinels and all replicas. Raises Failed."""
    deadline = trio.current_time() + TIMEOUT_SECONDS
    while (began := trio.current_time()) < deadline:
        topology = await pool.survey()
        with contextlib.suppress(Refused):
            view = await fetch_sentinel_view(pool, sentinel, topology)
            known = {node.id for shard in view.shards for node in (shard.master, *shard.replicas)}
            masters = [master for master in topology.masters() if master.me.slots]
            copies = {n.id for m in masters for n in (m, *topology.replicas_of(m.id))}
            peers = await _list_peers(pool, view) | {sentinel}
            if view.others + 1 >= len(peers) and peers.issuperset(sentinels) and known >= copies:
                return
        await pause_polling(began)
    raise Failed(
        f"The sentinel {sentinel} did not find all nodes and all other sentinels within "
        f"{TIMEOUT_SECONDS:g} s. Check that it monitors this cluster, and can reach them."
    )
