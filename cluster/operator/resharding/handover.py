"""Avoids races between gossip and CLUSTER SETSLOT when a slot changes its owner.

A Redis node deletes the keys of a slot as soon as another node's claim to it wins. Packets of
the former owner may still be in flight, and they can win in two ways:

- The new owner has not yet seen the former owner's config epoch, so its own new epoch is not
  greater.
- Redis 7.0.15 marks a slot as open to any claim when a packet from the slot's owner omits the slot,
  as all of the new owner's packets from before SETSLOT do. The mark stays, even if the node imports
  the slot much later.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

import trio

from sentrio.cluster.operator.model.node_pool import POLL_INTERVAL_SECONDS, NodePool
from sentrio.cluster.operator.model.retries import Backoff, StaleTopology
from sentrio.cluster.operator.model.topology import Member
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.info import parse_info
from sentrio.node.client.topology import NotClusterNodes, parse_view

GOSSIP_TIMEOUT_SECONDS: Final = 5.0
"""How long a node may take to learn of a slot's new owner, which announces itself immediately."""
MIN_POLL_INTERVAL_SECONDS: Final = 0.001


async def await_epoch(
    source: AsyncConnection, target: AsyncConnection, stall_timeout: float
) -> None:
    """Wait until SETSLOT NODE will leave the target with a greater config epoch than the source.

    Raises Failed after ``stall_timeout`` seconds, StaleTopology, and Unreachable.
    """
    backoff = Backoff(stall_timeout)
    while True:
        rival, _ = await _read_epochs(source)
        own, greatest = await _read_epochs(target)
        # Keep waiting while the two config epochs are equal, since either master may then be about
        # to bump its epoch.
        if not rival or (greatest >= rival and own != rival):
            return
        backoff.reason = (
            f"{target.address} has not learned the config epoch of {source.address}. Check that "
            "the nodes can reach each other's bus ports."
        )
        await backoff.wait()


async def _read_epochs(node: AsyncConnection) -> tuple[int, int]:
    """Return a master's config epoch, and the greatest epoch that the master knows."""
    try:
        fields = parse_info(await node.call("CLUSTER", "INFO"))
    except ErrorReply as error:
        raise StaleTopology(f"{node.address}: CLUSTER INFO: {error.text}") from None
    return int(fields.get("cluster_my_epoch", 0)), int(fields.get("cluster_current_epoch", 0))


async def await_claim(
    pool: NodePool, members: Iterable[Member], owner: str, slots: Collection[int]
) -> set[str]:
    """Wait until these nodes have learned the new owner of the slots by gossip.

    Return the IDs of the nodes that timed out or are unreachable.
    """
    late: set[str] = set()

    async def watch(member: Member) -> None:
        interval = MIN_POLL_INTERVAL_SECONDS
        try:
            while not await _has_learned(pool, member, owner, slots):
                await trio.sleep(interval)
                interval = min(2 * interval, POLL_INTERVAL_SECONDS)
        except Unreachable, NotClusterNodes:
            return
        late.remove(member.id)

    with trio.move_on_after(GOSSIP_TIMEOUT_SECONDS):
        async with trio.open_nursery() as nursery:
            for member in members:
                late.add(member.id)
                nursery.start_soon(watch, member)
    return late


async def _has_learned(pool: NodePool, member: Member, owner: str, slots: Collection[int]) -> bool:
    (reply,) = await pool.pipeline(member.address, [["CLUSTER", "NODES"]])
    view = parse_view(reply)
    owned = view.lines[owner].slots if owner in view.lines else 0
    # Gossip does not update a slot that the node is importing, so do not wait for those slots.
    importing = dict(view.own.importing)
    return all(owned >> slot & 1 or slot in importing for slot in slots)
