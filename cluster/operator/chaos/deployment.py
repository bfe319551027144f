"""The deployment under test, as seen over the network: its health, its roles and its clients."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol

from sentrio.cluster.operator.chaos.health import HealthChecker, locate
from sentrio.cluster.operator.chaos.master_client import MasterClient
from sentrio.cluster.operator.chaos.schedule import Victim
from sentrio.cluster.operator.chaos.shard_client import ShardClient
from sentrio.cluster.operator.chaos.target import ChaosTarget
from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.topology import Topology
from sentrio.node.client.address import Address

VIEW_TIMEOUT_SECONDS: Final = 1.0


class ChaosDeployment(Protocol):
    """The servers under test.

    The properties and methods use the state that :meth:`await_healthy` last observed.
    """

    @property
    def is_synchronous(self) -> bool:
        """Whether all masters use synchronous replication."""
        ...

    async def await_healthy(self, limit: float) -> None:
        """Wait until the deployment is healthy.

        Raises Failed after ``limit`` seconds, with the remaining problem.
        """
        ...

    def locate(self, place: Victim) -> Address:
        """Return the address of the server with this role. Raises Failed if there is none."""
        ...

    def make_client(self, pool: NodePool) -> MasterClient:
        """Return a new client that connects through this pool. Raises Refused."""
        ...


class ClusterDeployment:
    """A cluster of either kind. ``pool`` is used for health checks."""

    def __init__(self, pool: NodePool, target: ChaosTarget) -> None:
        self._target = target
        self._health = HealthChecker(pool, target.size, target.entries, target.sentinels)
        self._topology = Topology({})
        self._slots: Sequence[int] = ()  # one slot of each shard, by the clients' shard index

    @property
    def is_synchronous(self) -> bool:
        return self._health.is_synchronous

    async def await_healthy(self, limit: float) -> None:
        self._topology = await self._health.await_healthy(limit)

    def locate(self, place: Victim) -> Address:
        return locate(place, self._topology, self._slots, self._target.sentinels)

    def make_client(self, pool: NodePool) -> MasterClient:
        client = ShardClient(pool, self._topology, VIEW_TIMEOUT_SECONDS)
        if len(client.tags) < self._target.size.shards:
            raise Refused(
                f"The cluster has only {len(client.tags)} masters with slots instead of "
                f"{self._target.size.shards}. Run `sentrio cluster check`."
            )
        self._slots = client.slots
        return client
