"""A master with replicas, and the sentinels that monitor it."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Self

from sentrio.node.client.codec import parse_pairs, raise_if_error
from sentrio.testing.errors import NotHealthy
from sentrio.testing.group import FAILOVER_TIMEOUT_MS, SYNC_LOG_LINES, ServerGroup, list_available
from sentrio.testing.in_sync import SyncInfo, check_in_sync
from sentrio.testing.outages import start_all
from sentrio.testing.process import ServerProcess
from sentrio.testing.programs import SENTINEL, Command, Directives
from sentrio.testing.sentinel_process import SentinelProcess

if TYPE_CHECKING:
    import redis
    import redis.asyncio


class Sentinels(ServerGroup[ServerProcess]):
    """A master, its replicas, and sentinels that replace the master when it fails.

    Example::

        with Sentinels(replicas=1) as shop:
            client = shop.client()
            with shop.master.killed():
                client.set("greeting", "hello")  # as soon as a replica has taken over

    ``sync_replication`` says whether the master replies to a write only once its in-sync replicas
    have the write. This is on by default, unless the fixture has no sentinels, no append-only
    files, or an engine other than `sentrio` and `embedded`. True without sentinels is a ValueError.

    :class:`ServerGroup` describes the other arguments. Use :meth:`of` to mix programs.

    Example::

        with Sentinels.of([["redis-server"], NODE]) as shop:
            shop.form().monitor([["redis-sentinel"], SENTINEL, SENTINEL], down_after_ms=500)
    """

    _node_type = ServerProcess

    def __init__(
        self,
        *,
        replicas: int = 2,
        sentinels: int = 3,
        directives: Directives | None = None,
        password: str = "",
        tls: bool = False,
        engine: str | Command = "",
        sync_replication: bool | None = None,
    ) -> None:
        super().__init__(directives=directives, password=password, tls=tls, engine=engine)
        if sync_replication and not sentinels:
            raise ValueError("sync_replication=True needs sentinels, which store the in-sync sets.")
        self.sync_replication = sync_replication
        self._replica_count = replicas
        self._sentinel_count = sentinels

    @classmethod
    def of(
        cls,
        commands: Iterable[Command],
        *directives: str,
        name: str = "node",
        password: str = "",
        graceful: bool = False,
        sync_replication: bool = False,
    ) -> Self:
        """Return a group with one server for each command, as :meth:`ServerGroup.of` does.

        With ``sync_replication``, Sentrio nodes have append-only files, and :meth:`monitor` enables
        synchronous replication.
        """
        group = super().of((), *directives, name=name, password=password, graceful=graceful)
        group.sync_replication = sync_replication
        for command in commands:
            group._create_node(command)
        return group

    def _create_node(self, command: Command, *directives: str) -> ServerProcess:
        node = super()._create_node(command, *directives)
        node.configure()  # sentinels persist role changes with CONFIG REWRITE
        if not self._is_fixture and self._takes_part(node):
            node.configure(*SYNC_LOG_LINES)
        elif self._is_fixture and self.sync_replication is False and node.is_ours:
            node.configure("sync-replication no")  # or the sentinels would turn it on
        return node

    def _takes_part(self, node: ServerProcess) -> bool:
        if self.sync_replication is None:
            return node.is_ours and self.directives.get("appendonly") not in (False, "no")
        # `is_ours` does not recognize a custom engine command that starts a Sentrio node, so also
        # accept the nodes that run the fixture's engine.
        is_engine = self._is_fixture and node.command == self.nodes[0].command
        return self.sync_replication and (node.is_ours or is_engine)

    def _prepare_fixture(self, command: Command) -> None:
        master, *replicas = (self._create_node(command) for _ in range(self._replica_count + 1))
        for replica in replicas:
            replica.configure(f"replicaof {master.ip} {master.port}")
        sentinels = self._create_sentinels([SENTINEL] * self._sentinel_count)
        ids = {sentinel: os.urandom(20).hex() for sentinel in sentinels}
        for sentinel in sentinels:
            # Automatic discovery of replicas and other sentinels would take several seconds.
            sentinel.add_statements(
                f"myid {ids[sentinel]}",
                *(f"known-replica {self.service} {node.ip} {node.port}" for node in replicas),
                *(
                    f"known-sentinel {self.service} {peer.ip} {peer.port} {ids[peer]}"
                    for peer in sentinels
                    if peer is not sentinel
                ),
            )

    def form(self) -> Self:
        """Make all other servers of a group from :meth:`of` replicas of the first server.

        Wait until the replicas have synced, and return the group. Raises ErrorReply if a server
        refuses its role, and TimeoutError if a replica does not sync.
        """
        master, *replicas = self.nodes
        for replica in replicas:
            replica.call("REPLICAOF", master.ip, master.port)
            replica.call("CONFIG", "REWRITE")
        for replica in replicas:
            replica.wait_until_synchronized()
        return self

    def monitor(
        self,
        commands: Sequence[Command] = (SENTINEL,) * 3,
        *directives: str,
        down_after_ms: int | None = None,
        failover_timeout_ms: int = FAILOVER_TIMEOUT_MS,
        statements: Sequence[str] = (),
        periods: Mapping[str, int] | None = None,
    ) -> Self:
        """Start a sentinel for each command, and wait until the group is healthy with them.

        The group must already be formed. The quorum is a majority of the sentinels, which discover
        the servers and each other by themselves. If the servers are behind a proxy, so are the
        sentinels. With synchronous replication, the new Sentrio sentinels store the in-sync sets
        together with any existing ones.

        ``down_after_ms`` and ``failover_timeout_ms`` set `down-after-milliseconds` and
        `failover-timeout`. The default of ``down_after_ms`` is 2000, scaled by
        :func:`scale_timeout`. :class:`SentinelProcess` describes the other arguments. Return the
        group. Raises StartFailed and NotHealthy.

        Example::

            with Sentinels.of([NODE] * 2) as shop:
                shop.form().monitor(down_after_ms=500)
        """
        added = self._create_sentinels(commands, down_after_ms, failover_timeout_ms)
        for sentinel in added:
            sentinel.directives += directives
            sentinel.add_statements(*statements)
            if proxy := self.nodes[0].proxy:
                sentinel.use_proxy(proxy)
            sentinel.periods = periods or sentinel.periods
        start_all(added)
        nodes = [node for node in self.nodes if self._takes_part(node)]
        masters = self._list_masters(list_available(nodes))
        # Configure the masters last, because their replicas must be ready first.
        for node in sorted(nodes, key=masters.__contains__):
            self._configure_sync(node)
        self.wait_until_healthy()
        return self

    def _check_healthy(
        self, nodes: Sequence[ServerProcess], sentinels: Sequence[SentinelProcess]
    ) -> None:
        replies = self._ask(nodes, ("INFO", "replication"))
        statuses = {node: SyncInfo(node, info) for node, (info,) in replies.items()}
        master = self._check_roles({node: status.fields for node, status in statuses.items()})
        in_sync = check_in_sync(statuses.pop(master), [*statuses.values()], self.sentinels)
        requests = (("SENTINEL", "MASTER", self.service), ("SENTINEL", "REPLICAS", self.service))
        epochs = set()
        for sentinel, (first, second) in self._ask(sentinels, *requests).items():
            known = parse_pairs(first)
            epochs.add(known["config-epoch"])
            if int(known["port"]) != master.port or known["flags"] != "master":
                raise NotHealthy(f"{sentinel.name} reports {known['port']} as {known['flags']}")
            if int(known["num-other-sentinels"]) < len(self.sentinels) - 1:
                raise NotHealthy(f"{sentinel.name} does not know all other sentinels")
            healthy = {
                int(replica["port"]): replica["slave-priority"]
                for replica in map(parse_pairs, raise_if_error(second))
                if replica["flags"] == "slave" and replica["master-link-status"] == "ok"
            }
            for node in nodes:
                if node is not master and node.port not in healthy:
                    raise NotHealthy(f"{sentinel.name} does not see {node.name} as a replica")
                if node in in_sync and healthy[node.port] == "0":
                    raise NotHealthy(f"{sentinel.name} does not know that {node.name} is in sync")
        if len(epochs) > 1:
            raise NotHealthy("The sentinels do not agree on the master's epoch")

    def _check_roles(self, roles: Mapping[ServerProcess, Mapping[str, str]]) -> ServerProcess:
        """Return the only master. Raises NotHealthy unless all other nodes replicate from it."""
        masters = [node for node, fields in roles.items() if fields["role"] == "master"]
        if len(masters) != 1:
            raise NotHealthy(f"{len(masters)} servers are masters")
        (master,) = masters
        for node, fields in roles.items():
            if node is not master:
                if int(fields["master_port"]) != master.port:
                    raise NotHealthy(f"{node.name} is not a replica of {master.name}")
                if fields["master_link_status"] != "up":
                    raise NotHealthy(f"{node.name} is not connected to its master")
        return master

    @property
    def master(self) -> ServerProcess:
        """The master, as the first available sentinel sees it.

        Raises NotHealthy if no sentinel is available, and LookupError if that sentinel does not
        monitor the group.
        """
        return self.node_at(self._find_sentinel().master_port(self.service))

    @property
    def replicas(self) -> list[ServerProcess]:
        """All data servers except :attr:`master`. Raises NotHealthy if no sentinel is available."""
        master = self.master
        return [node for node in self.nodes if node is not master]

    def _find_sentinel(self) -> SentinelProcess:
        for sentinel in list_available(self.sentinels):
            return sentinel
        raise NotHealthy("No sentinel is available")

    def failover(self) -> None:
        """Force a failover with SENTINEL FAILOVER, and wait until the group is healthy.

        Raises ErrorReply if the sentinel refuses, TimeoutError if no replica is promoted, and
        NotHealthy if the group does not recover.

        Example::

            old = shop.master
            shop.failover()
            assert shop.master is not old
        """
        before = self.master
        self._find_sentinel().call("SENTINEL", "FAILOVER", self.service)
        self.wait_until(lambda: self.master is not before, "a new master")
        self.wait_until_healthy()

    def client(self, **options: Any) -> redis.Redis:
        """Return a new redis-py client, which asks the sentinels for the master.

        ``options`` are those of `redis.Redis`. By default, the client retries long enough to
        survive a failover.

        Example::

            shop.client(decode_responses=True).set("greeting", "hello")
        """
        from sentrio.testing import clients

        return clients.connect_to_master(self._addresses, self.service, self.access, options)

    def async_client(self, **options: Any) -> redis.asyncio.Redis:
        """Return a new asyncio client for the master. See :meth:`client`."""
        from sentrio.testing import clients

        return clients.connect_to_master_async(self._addresses, self.service, self.access, options)

    @property
    def _addresses(self) -> list[tuple[str, int]]:
        return [sentinel.address for sentinel in self.sentinels]
