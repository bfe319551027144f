"""A cluster into which another program, such as `deploy/chaos/kill-masters`, injects the faults."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import closing, suppress
from typing import Final

import trio

from sentrio.cluster.operator.chaos.health import SURVEY_TIMEOUT_SECONDS, HealthChecker
from sentrio.cluster.operator.chaos.schedule import ClusterSize
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.routers import find_answering, find_entry, find_router
from sentrio.node.client.address import Address
from sentrio.node.client.errors import Unreachable
from sentrio.node.client.login import Credentials
from sentrio.node.system.network import Connector

REASON: Final = "--observe injects no faults"


class ExternalTarget:
    """The cluster of the nodes at ``entries``. Call :meth:`find` first."""

    def __init__(self, entries: Sequence[Address]) -> None:
        self.size = ClusterSize(0, 0, 0)
        self.entries = entries
        self.sentinels: Sequence[Address] = []
        self.router: Address | None = None

    async def find(self, network: Connector, credentials: Credentials, limit: float) -> None:
        """Learn the cluster's size, and find a router that answers from here.

        Raises Unreachable, or Refused after ``limit`` seconds.
        """
        pool = NodePool(network, self.entries[0], credentials, SURVEY_TIMEOUT_SECONDS)
        with closing(pool):
            pool.entry = await find_entry(pool, self.entries)
            if pool.entry not in self.entries:  # the given entries are routers, not nodes
                self.router = (await find_answering(pool, self.entries))[0]
                self.entries = [each.address for each in (await pool.survey()).in_order()]
            health = HealthChecker(pool, self.size, self.entries, ())
            await health.survey()
            try:
                topology = await health.await_healthy(limit)
            except Failed as error:
                raise Refused(f"No client was started: {error}") from None
            with suppress(Unreachable):
                nodes = [member.address for member in topology.in_order()]
                self.router = self.router or await find_router(pool, nodes)
        masters = [master for master in topology.masters() if master.me.slots]
        replicas = min(len(topology.replicas_of(master.id)) for master in masters)
        self.size = ClusterSize(len(masters), replicas, 0)

    async def find_unsupported(self, kinds: Sequence[str]) -> dict[str, str]:
        return dict.fromkeys(kinds, REASON)

    async def begin(self, kind: str, server: Address) -> None:
        raise Failed(REASON)

    async def end(self, kind: str, server: Address) -> None:
        raise Failed(REASON)

    async def close(self) -> None:
        return None


async def wait_for_end_of_input() -> None:
    """Wait until standard input is closed.

    This replaces a stop signal, because `docker exec` forwards the end of input but not signals.
    """
    while await trio.to_thread.run_sync(os.read, 0, 4096, abandon_on_cancel=True):
        pass
