"""Moves slots with the operator's tool (`sentrio cluster`)."""

from __future__ import annotations

import threading
from collections.abc import Collection

import trio

from sentrio.cluster.operator.cli.display import EventDisplay
from sentrio.cluster.operator.model.encryption import open_network
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.resharding.move_options import MoveOptions
from sentrio.cluster.operator.resharding.mover import execute_moves
from sentrio.cluster.placement.balancing import Move
from sentrio.node.client.address import Address
from sentrio.node.system.network import SystemNetwork
from sentrio.testing.access import Access

TIMEOUT = 10.0


def move_slots(entry: tuple[str, int], access: Access, slots: Collection[int], target: str) -> None:
    """Move slots with their keys to the master with the ID ``target``. Raises ToolError."""
    errors: list[BaseException] = []

    def run() -> None:
        try:
            trio.run(_move_slots, entry, access, slots, target)
        except BaseException as error:
            errors.append(error)

    # Use a new thread, because the caller may be a trio task, and trio allows only one event loop
    # per thread.
    thread = threading.Thread(target=run)
    thread.start()
    thread.join()
    if errors:
        raise errors[0]


async def _move_slots(
    entry: tuple[str, int], access: Access, slots: Collection[int], target: str
) -> None:
    authority = access.authority
    network = SystemNetwork() if authority is None else open_network(cacert=str(authority))
    pool = NodePool(network, Address(*entry), access.credentials, TIMEOUT)
    try:
        topology = await pool.survey()
        owners = topology.effective_owners()
        moves = [
            Move(slot, owners[slot], target) for slot in sorted(slots) if owners[slot] != target
        ]
        await execute_moves(pool, topology, moves, MoveOptions(), EventDisplay(lambda _: None))
    finally:
        pool.close()
