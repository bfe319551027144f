"""A single server as a fixture."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from sentrio.testing.errors import NotHealthy
from sentrio.testing.group import ServerGroup
from sentrio.testing.process import ServerProcess
from sentrio.testing.programs import Command
from sentrio.testing.sentinel_process import SentinelProcess

if TYPE_CHECKING:
    import redis
    import redis.asyncio


class Server(ServerGroup[ServerProcess]):
    """A data server without replicas. :class:`ServerGroup` describes the arguments.

    Example::

        with Server(directives={"maxmemory": "10mb"}) as server:
            server.client().set("greeting", "hello")
    """

    _node_type = ServerProcess

    def _prepare_fixture(self, command: Command) -> None:
        self._create_node(command).configure()

    def _check_healthy(
        self, nodes: Sequence[ServerProcess], sentinels: Sequence[SentinelProcess]
    ) -> None:
        if not nodes:
            raise NotHealthy("The server has ended")
        self._ask(nodes, ("PING",))

    @property
    def port(self) -> int:
        """The port at which clients connect."""
        return self.nodes[0].port

    @property
    def pid(self) -> int:
        """The server's process ID, which changes with each start."""
        return self.nodes[0].pid

    @property
    def log(self) -> str:
        """Everything that the server has logged so far."""
        return self.nodes[0].log

    @property
    def url(self) -> str:
        """The server's URL for Celery, Django and similar libraries: `redis://127.0.0.1:PORT/0`.

        The URL includes the password and the TLS options, if there are any.
        """
        return self.access.make_url(self.port)

    def client(self, **options: Any) -> redis.Redis:
        """Return a new redis-py client. ``options`` are those of `redis.Redis`.

        Example::

            server.client(decode_responses=True).set("greeting", "hello")
        """
        return self.nodes[0].client(**options)

    def async_client(self, **options: Any) -> redis.asyncio.Redis:
        """Return a new asyncio client. ``options`` are those of `redis.asyncio.Redis`.

        Example::

            async with server.async_client() as client:
                await client.set("greeting", "hello")
        """
        return self.nodes[0].async_client(**options)
