"""Creates the redis-py clients that fixtures return."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from inspect import signature
from typing import Any, Final

import redis
import redis.asyncio
import redis.asyncio.retry
import redis.asyncio.sentinel
import redis.sentinel
from redis.backoff import ConstantBackoff
from redis.retry import Retry

from sentrio.testing.access import Access
from sentrio.testing.ports import HOST

PAUSE: Final = 0.05
"""Seconds between a client's retries."""
ATTEMPTS: Final = 600
"""The retry limit of sentinel and cluster clients: enough for a failover on a slow
machine.
"""

_IS_OLD: Final = int(redis.__version__.partition(".")[0]) < 6
_OLDER: Final = {"cluster_error_retry_attempts": ATTEMPTS} if _IS_OLD else {}
"""The extra retry option for redis-py before version 6, where ``retry`` did not apply to the
cluster as a whole.
"""


class MasterConnection(redis.sentinel.SentinelManagedConnection):
    """A connection to the master that the sentinels currently report.

    redis-py would otherwise retry a command on the server that has just failed.
    """

    def send_packed_command(self, command: Any, check_health: bool = True) -> None:
        """Send a command. If disconnected, connect to the current master first."""
        self._connect_retry()  # type: ignore[no-untyped-call]
        super().send_packed_command(command, check_health)  # type: ignore[no-untyped-call]


class AsyncMasterConnection(redis.asyncio.sentinel.SentinelManagedConnection):
    """The asyncio version of :class:`MasterConnection`."""

    async def send_packed_command(self, command: Any, check_health: bool = True) -> None:
        """Send a command. If disconnected, connect to the current master first."""
        if not self.is_connected:
            await self._connect_retry()  # type: ignore[no-untyped-call]
        await super().send_packed_command(command, check_health)


class EncryptedMasterConnection(MasterConnection, redis.SSLConnection):
    """A :class:`MasterConnection` over TLS."""


class AsyncEncryptedMasterConnection(AsyncMasterConnection, redis.asyncio.SSLConnection):
    """An :class:`AsyncMasterConnection` over TLS."""


Addresses = Sequence[tuple[str, int]]
Options = Mapping[str, Any]


def connect(port: int, access: Access, options: Options) -> redis.Redis:
    """Return a redis-py client for a single server."""
    return redis.Redis(**{"host": HOST, "port": port, **access.options, **options})


def connect_async(port: int, access: Access, options: Options) -> redis.asyncio.Redis:
    """Return an asyncio redis-py client for a single server."""
    given = {"host": HOST, "port": port, **access.options, **options}
    return redis.asyncio.Redis(**given)


def connect_to_master(
    sentinels: Addresses, service: str, access: Access, options: Options
) -> redis.Redis:
    """Return a redis-py client that asks the sentinels for the master of ``service``."""
    given = {
        **access.options,
        "retry": Retry(ConstantBackoff(PAUSE), ATTEMPTS),
        "connection_class": EncryptedMasterConnection if access.authority else MasterConnection,
    }
    found = redis.Sentinel(sentinels, sentinel_kwargs=access.options)
    client: redis.Redis = found.master_for(service, **{**given, **options})
    return client


def connect_to_master_async(
    sentinels: Addresses, service: str, access: Access, options: Options
) -> redis.asyncio.Redis:
    """Return an asyncio redis-py client that asks the sentinels for the master of ``service``."""
    retry = redis.asyncio.retry.Retry(ConstantBackoff(PAUSE), ATTEMPTS)
    given = {
        **access.options,
        "retry": retry,
        "connection_class": (
            AsyncEncryptedMasterConnection if access.authority else AsyncMasterConnection
        ),
    }
    found = redis.asyncio.Sentinel(sentinels, sentinel_kwargs=access.options)
    client: redis.asyncio.Redis = found.master_for(service, **{**given, **options})
    return client


def connect_to_cluster(
    nodes: Addresses, access: Access, options: Options
) -> redis.cluster.RedisCluster:
    """Return a redis-py cluster client that retries long enough to survive a failover."""
    given = {
        "startup_nodes": [
            redis.cluster.ClusterNode(*address)  # type: ignore[no-untyped-call]
            for address in nodes
        ],
        **access.options,
        "retry": Retry(ConstantBackoff(PAUSE), ATTEMPTS),
        # Keep the startup nodes. Otherwise, the client may end up knowing only a failed node.
        "dynamic_startup_nodes": False,
        **_OLDER,
    }
    return redis.cluster.RedisCluster(**{**given, **options})


def connect_to_cluster_async(
    nodes: Addresses, access: Access, options: Options
) -> redis.asyncio.RedisCluster:
    """Return an asyncio redis-py cluster client that retries long enough to survive a failover."""
    given: dict[str, Any] = {
        "startup_nodes": [redis.asyncio.cluster.ClusterNode(*address) for address in nodes],
        **access.options,
        "retry": redis.asyncio.retry.Retry(ConstantBackoff(PAUSE), ATTEMPTS),
        **_OLDER,
    }
    # The asyncio client has this option only in redis-py 6.2 and later.
    if "dynamic_startup_nodes" in signature(redis.asyncio.RedisCluster).parameters:
        given["dynamic_startup_nodes"] = False
    return redis.asyncio.RedisCluster(**{**given, **options})
