"""Keeps the routers from moving hot slots together while a long-running tool works."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from typing import Final

import trio

from sentrio.cluster.operator.model.errors import Refused, find_failure
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.address import Address
from sentrio.node.client.errors import Unreachable

LEASE_MS: Final = 10_000
RENEWAL_SECONDS: Final = 2.0


@asynccontextmanager
async def suspend_colocation(pool: NodePool, entry: Address | None = None) -> AsyncIterator[None]:
    """Suspend colocation during the block, if the deployment is a managed cluster.

    ``entry`` replaces the pool's entry node.

    The suspension lapses within LEASE_MS after the block ends or this process dies. It only saves
    work, so failures are ignored: the caller must still cope with slots that move.
    """
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_suspend, pool, entry or pool.entry, nursery)
            yield
            nursery.cancel_scope.cancel()
    except BaseExceptionGroup as raised:
        raise find_failure(raised) from None


async def _suspend(pool: NodePool, address: Address, nursery: trio.Nursery) -> None:
    with suppress(Refused, Unreachable):
        entry = await pool.inspect(address, pool.timeout)
        # Replicas are included, because they may be promoted.
        for line in entry.view.members().values() if entry.catalog else ():
            if line.is_usable:
                nursery.start_soon(_keep_renewing, pool, line.address)


async def _keep_renewing(pool: NodePool, address: Address) -> None:
    with closing(pool.open(address, pool.timeout)) as connection:
        while True:
            with suppress(Unreachable):
                await connection.pipeline([("CLUSTER", "SUSPEND_COLOCATION", LEASE_MS)])
            await trio.sleep(RENEWAL_SECONDS)
