"""A single server."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from sentrio.testing.group import Obstacle, ServerGroup
from sentrio.testing.process import Node

if TYPE_CHECKING:
    import redis
    import redis.asyncio


class Server(ServerGroup):
    """A data server without replicas.

    ```python
    with Server(directives={"maxmemory": "10mb"}) as server:
        server.client().set("greeting", "hello")
    ```
    """

    def _prepare(self) -> None:
        self._add_node({})

    def _examine(self, present: Sequence[Node]) -> None:
        if not present:
            raise Obstacle("The server has ended")
        self._ask(present, ("PING",))

    @property
    def port(self) -> int:
        """The port at which the server listens."""
        return self.nodes[0].port

    @property
    def pid(self) -> int:
        """The ID of the server's process, another one after each start."""
        return self.nodes[0].pid

    @property
    def log(self) -> str:
        """Everything that the server has logged so far."""
        return self.nodes[0].log

    @property
    def url(self) -> str:
        """The server's address as a URL, as Celery, Django and others expect it."""
        return self.access.make_url(self.port)

    def client(self, **options: Any) -> redis.Redis:
        """Return a new redis-py client. ``options`` are those of `redis.Redis`."""
        return self.nodes[0].client(**options)

    def async_client(self, **options: Any) -> redis.asyncio.Redis:
        """Return a new redis-py client for asyncio. ``options`` are those of
        `redis.asyncio.Redis`.
        """
        return self.nodes[0].async_client(**options)
