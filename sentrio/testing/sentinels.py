"""A master with replicas, and the sentinels that monitor it."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from sentrio.node.client.codec import parse_pairs, raise_if_error
from sentrio.node.client.info import parse_info
from sentrio.testing.group import Obstacle, ServerGroup, await_condition
from sentrio.testing.ports import HOST
from sentrio.testing.process import Node
from sentrio.testing.programs import Directives

if TYPE_CHECKING:
    import redis
    import redis.asyncio

SERVICE: Final = "sentrio"
"""The name under which sentinels know the master."""


class Sentinels(ServerGroup):
    """A master, its replicas, and sentinels that replace the master when it fails.

    ```python
    with Sentinels(replicas=1) as shop:
        client = shop.client()
        with shop.master.killed():
            client.set("greeting", "hello")  # as soon as a replica has taken over
    ```
    """

    service = SERVICE
    """The name under which sentinels know the master."""

    def __init__(
        self,
        *,
        replicas: int = 2,
        sentinels: int = 3,
        directives: Directives | None = None,
        password: str = "",
        tls: bool = False,
        engine: str = "",
    ) -> None:
        super().__init__(directives=directives, password=password, tls=tls, engine=engine)
        self._replicas = replicas
        self._sentinel_count = sentinels

    def _has_sentinels(self) -> bool:
        return True

    def _prepare(self) -> None:
        master = self._add_node({})
        for _ in range(self._replicas):
            self._add_node({}, master)
        ids = {self._add_sentinel(): os.urandom(20).hex() for _ in range(self._sentinel_count)}
        quorum = self._sentinel_count // 2 + 1
        for sentinel, own_id in ids.items():
            # They would find the replicas and each other by themselves, but only in some seconds.
            self._write_sentinel(
                sentinel,
                SERVICE,
                f"myid {own_id}",
                f"monitor {SERVICE} {HOST} {master.port} {quorum}",
                *(f"known-replica {SERVICE} {HOST} {node.port}" for node in self.nodes[1:]),
                *(
                    f"known-sentinel {SERVICE} {HOST} {other.port} {other_id}"
                    for other, other_id in ids.items()
                    if other is not sentinel
                ),
            )

    def _examine(self, present: Sequence[Node]) -> None:
        nodes = [node for node in self.nodes if node in present]
        sentinels = [node for node in self.sentinels if node in present]
        found = self._ask(nodes, ("INFO", "replication"))
        roles = {node: parse_info(raise_if_error(replies[0])) for node, replies in found.items()}
        masters = [node for node, fields in roles.items() if fields["role"] == "master"]
        if len(masters) != 1:
            raise Obstacle(f"{len(masters)} servers are masters")
        (master,) = masters
        for node, fields in roles.items():
            if node is not master:
                if int(fields["master_port"]) != master.port:
                    raise Obstacle(f"{node.name} is not a replica of {master.name}")
                if fields["master_link_status"] != "up":
                    raise Obstacle(f"{node.name} is not connected to its master")
        requests = (("SENTINEL", "MASTER", SERVICE), ("SENTINEL", "REPLICAS", SERVICE))
        for node, (first, second) in self._ask(sentinels, *requests).items():
            known = parse_pairs(first)
            if int(known["port"]) != master.port or known["flags"] != "master":
                raise Obstacle(f"{node.name} reports {known['port']} as {known['flags']}")
            if int(known["num-other-sentinels"]) < self._sentinel_count - 1:
                raise Obstacle(f"{node.name} does not know all other sentinels")
            replicas = {int(fields["port"]): fields for fields in map(parse_pairs, second)}
            for other in nodes:
                if other is not master and (
                    other.port not in replicas
                    or replicas[other.port]["flags"] != "slave"
                    or replicas[other.port]["master-link-status"] != "ok"
                ):
                    raise Obstacle(f"{node.name} does not see {other.name} as a replica")

    @property
    def master(self) -> Node:
        """The server that is the master now, as the sentinels see it."""
        for node in self._find_present():
            if node in self.sentinels:
                _, port = node.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", SERVICE)
                return next(each for each in self.nodes if each.port == int(port))
        raise Obstacle("No sentinel runs")

    @property
    def replicas(self) -> list[Node]:
        """All other data servers."""
        master = self.master
        return [node for node in self.nodes if node is not master]

    def failover(self) -> None:
        """Let the sentinels replace the master, which runs, and wait until everything is whole."""
        before = self.master
        present = self._find_present()
        next(node for node in self.sentinels if node in present).call(
            "SENTINEL", "FAILOVER", SERVICE
        )
        await_condition(lambda: "No replica has replaced the master" * (self.master is before))
        self.wait_until_whole()

    def client(self, **options: Any) -> redis.Redis:
        """Return a new redis-py client, which asks the sentinels for the master.

        ``options`` are those of `redis.Redis`.
        """
        from sentrio.testing import clients

        return clients.connect_to_master(self._addresses, SERVICE, self.access, options)

    def async_client(self, **options: Any) -> redis.asyncio.Redis:
        """Return the same for asyncio."""
        from sentrio.testing import clients

        return clients.connect_to_master_async(self._addresses, SERVICE, self.access, options)

    @property
    def _addresses(self) -> list[tuple[str, int]]:
        return [sentinel.address for sentinel in self.sentinels]
