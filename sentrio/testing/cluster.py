"""A cluster, and the sentinels that monitor it."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import chain
from typing import TYPE_CHECKING, Any, Final, Self

from sentrio.node.client.codec import parse_pairs, raise_if_error
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.info import parse_info
from sentrio.node.client.topology import View, parse_view
from sentrio.node.config import Scope
from sentrio.node.config.directives import find_scope
from sentrio.node.protocol.slots import ALL_SLOTS, SLOTS, find_ranges, format_slots
from sentrio.testing.cluster_node import ClusterNode
from sentrio.testing.errors import NotHealthy, Unsupported
from sentrio.testing.group import (
    FAILOVER_TIMEOUT_MS,
    PERIODS,
    SETTINGS,
    SYNC_LOG_LINES,
    ServerGroup,
    list_available,
)
from sentrio.testing.in_sync import SyncInfo, check_in_sync
from sentrio.testing.outages import kill_all
from sentrio.testing.process import RouterProcess
from sentrio.testing.programs import (
    EMBEDDED,
    SENTINEL,
    Command,
    Directives,
    format_directives,
    is_sentrio,
)
from sentrio.testing.sentinel_process import SentinelProcess, parse_shards
from sentrio.testing.target import FaultTarget
from sentrio.testing.waiting import TIMEOUT

if TYPE_CHECKING:
    import redis.asyncio
    import redis.cluster

NODE_TIMEOUT_MS: Final = 2000
DATABASES: Final = 16


class Shard(FaultTarget):
    """A master, its replicas and its slots, as of the time of the lookup.

    Bit n of ``slots`` is set if the shard has slot n.

    Example::

        with cluster.shard_of("order:1").killed():
            ...  # the master and all its replicas are down
    """

    def __init__(
        self, cluster: Cluster, slots: int, master: ClusterNode, replicas: Sequence[ClusterNode]
    ) -> None:
        self.slots = slots
        self.master = master
        self.replicas = list(replicas)
        self._cluster = cluster

    @property
    def members(self) -> Sequence[ClusterNode]:
        """The shard's master, followed by its replicas."""
        return [self.master, *self.replicas]

    def wait_until_healthy(self, timeout: float = TIMEOUT) -> None:
        """Wait until the cluster is healthy. Raises NotHealthy after ``timeout`` seconds."""
        self._cluster.wait_until_healthy(timeout)


class Cluster(ServerGroup[ClusterNode]):
    """A cluster of masters and replicas, with sentinels that replace failed masters.

    Example::

        with Cluster(shards=3, replicas=1) as cluster:
            client = cluster.client()
            with cluster.master_of("order:1").killed():
                client.set("order:1", "paid")  # as soon as the replica has taken over

    ``replicas`` is the number of replicas per shard. The cluster is *managed*, unless it has
    ``sentinels=0`` or an engine other than `sentrio` and `embedded`. Then it is *plain*: it has no
    sentinels and no router, replicates asynchronously, and its nodes elect new masters themselves.

    A test that restricts the default user or changes its password needs a ``secret``, which becomes
    the `cluster-secret` of all servers. The servers' ``call`` then logs in with it.

    :class:`ServerGroup` describes the other arguments. To build a cluster step by step, from nodes
    that may run different programs, use :meth:`of`.
    """

    _node_type = ClusterNode
    _monitor_statement = "monitor-cluster"

    def __init__(
        self,
        *,
        shards: int = 3,
        replicas: int = 1,
        sentinels: int = 3,
        directives: Directives | None = None,
        password: str = "",
        secret: str = "",
        tls: bool = False,
        engine: str | Command = "",
    ) -> None:
        super().__init__(directives=directives, password=password, tls=tls, engine=engine)
        self.access.secret = secret
        self._shard_count = shards
        self._replica_count = replicas
        self._sentinel_count = sentinels
        self._first_slots: set[int] = set()  # each shard's initial slots, as a bitmask
        self._last_view: View | None = None  # a CLUSTER NODES reply from the last health check
        self._router: RouterProcess | None = None

    def _create_node(self, command: Command, *directives: str) -> ClusterNode:
        node = super()._create_node(command, *directives)
        if self._is_fixture and self.access.password and not self.access.secret:
            self._close_bus(node)
        return node

    def _close_bus(self, new: ClusterNode) -> None:
        """Use the password as the new node's `cluster-secret`.

        If the cluster has Redis or Valkey nodes, make the secret optional on all Sentrio nodes.
        """
        ours = [node for node in self.nodes if node.is_ours]
        if new.is_ours:
            new.directives[:0] = ["--cluster-secret", self.access.password]
        for node in ours if len(ours) < len(self.nodes) else ():
            node.directives += ["--cluster-secret-optional", "yes"]
            if node.is_running:
                node.call("CONFIG", "SET", "cluster-secret-optional", "yes")

    # Forming a cluster from files.

    def _prepare_fixture(self, command: Command) -> None:
        """Write the nodes' files as if the cluster had existed before.

        The nodes then know each other at startup. The only delay is the two seconds for which a
        master refuses requests after its start, as in Redis.
        """
        is_ours = is_sentrio(command) or tuple(command) == EMBEDDED
        if not is_ours:
            self._sentinel_count = 0
        directives = {
            "cluster-node-timeout": NODE_TIMEOUT_MS,
            # Keep serving the other shards if one has no master, as Sentrio's deployments do.
            "cluster-require-full-coverage": False,
            # The sentinels decide when to fail over.
            "cluster-replica-no-failover": bool(self._sentinel_count),
            # Tests expect that a shard keeps its replicas.
            "cluster-allow-replica-migration": False,
        }
        # A Redis cluster has only one database.
        if is_ours:
            directives["cluster-databases"] = DATABASES
        for _ in range(self._shard_count * (self._replica_count + 1)):
            self._create_node(command, *format_directives(directives)).configure()
        bounds = [SLOTS * n // self._shard_count for n in range(self._shard_count + 1)]
        ranges = [(bounds[n], bounds[n + 1] - 1) for n in range(self._shard_count)]
        self._first_slots = {(2 << last) - (1 << first) for first, last in ranges}
        ids = [os.urandom(20).hex() for _ in self.nodes]
        for node in self.nodes:
            (node.folder / "nodes.conf").write_text(self._format_nodes_file(node, ids, ranges))
        self._create_sentinels([SENTINEL] * self._sentinel_count)

    def _format_nodes_file(
        self, myself: ClusterNode, ids: Sequence[str], ranges: Sequence[tuple[int, int]]
    ) -> str:
        """Return the `nodes.conf` of a node. The masters come first."""
        lines = []
        for index, node in enumerate(self.nodes):
            shard = index % len(ranges)
            flags, master, slots = "slave", ids[shard], ""
            if index == shard:
                flags, master, slots = "master", "-", " {}-{}".format(*ranges[shard])
            if node is myself:
                flags = f"myself,{flags}"
            address = f"{node.ip}:{node.port}@{node.bus_port}"
            fields = [f"shard-id={ids[shard][::-1]}"] if self._sentinel_count else []
            if self.tls:
                fields.append("tcp-port=0")  # marks the port in `address` as the TLS port
            if fields:
                address = ",".join([address, "", *fields])
            epoch = shard + 1
            lines.append(f"{ids[index]} {address} {flags} {master} 0 0 {epoch} connected{slots}\n")
        catalog = f" catalog {ids[0]}" if self._sentinel_count else ""
        return "".join([*lines, f"vars currentEpoch {len(ranges)} lastVoteEpoch 0{catalog}\n"])

    def _form_fixture(self) -> None:
        if self.sentinels:
            self._bootstrap(sorted(self._first_slots))
        super()._form_fixture()

    def _bootstrap(self, shares: Sequence[int]) -> None:
        """Write the catalog, in which each of the first nodes has one of these masks of slots."""
        words = []
        for node, slots in zip(self.nodes, shares, strict=False):
            if slots:
                words += [node.id, node.call("CLUSTER", "MYSHARDID"), format_slots(slots)]

        def is_written() -> bool:
            try:
                self.nodes[0].call("CLUSTER", "BOOTSTRAP", *words, "NEW")
            except ErrorReply as error:
                if error.code != "TRYAGAIN":
                    raise
                return False
            return True

        self.wait_until(is_written, "the sentinels' catalog")

    # Forming a cluster by commands.

    def with_sentinels(
        self,
        count: int = 3,
        *directives: str,
        down_after_ms: int | None = None,
        failover_timeout_ms: int = FAILOVER_TIMEOUT_MS,
        periods: Mapping[str, int] = PERIODS,
        secret: str = "",
    ) -> Self:
        """Make a cluster from :meth:`of` a managed one with ``count`` sentinels, and return it.

        All nodes must run Sentrio. They get append-only files, and the sentinels get the cluster's
        password. All servers get the ``secret``. :meth:`Sentinels.monitor` describes the other
        arguments. Raises ValueError if the nodes have started, since the kind of a cluster cannot
        change.

        Example::

            with Cluster.of([NODE] * 2).with_sentinels(1) as cluster:
                cluster.form(2).router.call("MSET", "a", 1, "b", 2)
        """
        if not self.nodes or self._list_running():
            raise ValueError("Call with_sentinels() on Cluster.of(...), before its nodes start.")
        self.access.secret = secret
        for node in self.nodes if secret else ():
            node.directives += ["--cluster-secret", secret]
        commands = [SENTINEL] * count
        for sentinel in self._create_sentinels(commands, down_after_ms, failover_timeout_ms):
            sentinel.directives += directives
            sentinel.periods = periods
            self._require_password(sentinel)
        for node in self.nodes:
            self._configure_sync(node)
        return self

    def _configure_sync(self, node: ClusterNode) -> None:
        if self.sentinels:
            node.configure(*SYNC_LOG_LINES, "cluster-replica-no-failover yes")
        super()._configure_sync(node)

    def form(
        self,
        masters: int | Sequence[int],
        replicas: Mapping[int, int] | None = None,
        *,
        stripes: int = 1,
    ) -> Self:
        """Form a cluster from the nodes given to :meth:`of`, and wait until all report it as up.

        masters    how many of the first nodes share the slots, or a slot count for each master
        replicas   maps the index of each replica to the index of its master
        stripes    splits each master's slots into this many ranges of equal width, which alternate
                   with the ranges of the other masters, as after rebalancing

        The nodes are joined with CLUSTER MEET. Any remaining nodes become masters without slots.
        Raises ErrorReply if a node refuses its slots or its role, and TimeoutError if the nodes do
        not agree in time.

        Example::

            with Cluster.of([NODE] * 4) as cluster:
                cluster.form(3, {3: 0})  # three masters, and a replica of the first
        """
        if isinstance(masters, int):
            share = SLOTS // masters
            masters = [share] * (masters - 1) + [SLOTS - share * (masters - 1)]
        for epoch, node in enumerate(self.nodes, start=1):
            node.call("CLUSTER", "SET-CONFIG-EPOCH", epoch)
        assigned = 0  # the slots assigned so far within each stripe
        shares = []
        for share in masters:
            width = share // stripes
            firsts = range(assigned, SLOTS, SLOTS // stripes)
            shares.append(sum((1 << width) - 1 << first for first in firsts))
            assigned += width
        if self.sentinels:
            self._bootstrap(shares)
        else:
            for node, slots in zip(self.nodes, shares, strict=False):
                node.call("CLUSTER", "ADDSLOTSRANGE", *chain.from_iterable(find_ranges(slots)))
        for node in self.nodes[1:]:
            self.meet(node)
        self.wait_for_members(len(self.nodes))
        for replica, master in (replicas or {}).items():
            self.nodes[replica].call("CLUSTER", "REPLICATE", self.nodes[master].id)
        self.wait_for_agreement()
        for replica in replicas or {}:
            self.nodes[replica].wait_until_synchronized()
        if self.sentinels:
            self.wait_until_healthy()
        return self

    def meet(self, node: ClusterNode) -> None:
        """Send CLUSTER MEET for ``node`` to the first node, without waiting for the handshake.

        Raises ErrorReply if the first node refuses, and OSError if that node does not answer.
        """
        self.nodes[0].call("CLUSTER", "MEET", node.ip, node.port, node.bus_port)

    def wait_for_members(self, count: int) -> None:
        """Wait until each running node knows exactly ``count`` nodes, with no pending handshake.

        Raises TimeoutError after 60 seconds.

        Example::

            cluster.meet(cluster.add(NODE))
            cluster.wait_for_members(len(cluster.nodes))
        """

        def knows_all(view: View) -> bool:
            return len(view.lines) == len(view.members()) == count

        self.wait_until(
            lambda: all(knows_all(node.view()) for node in self._list_running()),
            f"a cluster of {count}",
        )

    def wait_for_agreement(self, timeout: float = TIMEOUT) -> None:
        """Wait until all running nodes report the same topology and `cluster_state:ok`.

        Unlike :meth:`wait_until_healthy`, this method also compares epochs and failure flags, and
        it ignores links and sentinels. Raises TimeoutError after ``timeout`` seconds.
        """

        def agree() -> bool:
            nodes = self._list_running()
            topologies = {summarize_topology(node.view()) for node in nodes}
            return len(topologies) <= 1 and all(node.is_up for node in nodes)

        self.wait_until(agree, "the agreement of all nodes", timeout)

    def _list_running(self) -> list[ClusterNode]:
        return [node for node in self.nodes if node.is_running]

    # Cluster health.

    def _check_healthy(
        self, nodes: Sequence[ClusterNode], sentinels: Sequence[SentinelProcess]
    ) -> None:
        requests = (("CLUSTER", "NODES"), ("CLUSTER", "INFO"), ("INFO", "replication"))
        replies = self._ask(nodes, *requests)
        views = {node: parse_view(raise_if_error(found[0])) for node, found in replies.items()}
        self._last_view = next(iter(views.values()), None)
        masters = _check_views(views)
        statuses = {node: SyncInfo(node, found[2]) for node, found in replies.items()}
        for node, (_, state, _) in replies.items():
            if parse_info(raise_if_error(state))["cluster_state"] != "ok":
                raise NotHealthy(f"{node.name} reports that the cluster is down")
            if statuses[node].fields.get("master_link_status", "up") != "up":
                raise NotHealthy(f"{node.name} is not connected to its master")
        in_sync: set[str] = set()
        for node, view in views.items():
            if view.own.id in masters:
                shard = [statuses[each] for each in nodes if views[each].own.master == view.own.id]
                members = check_in_sync(statuses[node], shard, self.sentinels)
                in_sync.update(views[each].own.id for each in nodes if each in members)
        replicas = {view.own.id for view in views.values() if view.own.master in masters}
        for sentinel, (reply,) in self._ask(
            sentinels, ("SENTINEL", "CLUSTER", self.service)
        ).items():
            self._check_sentinel(sentinel, parse_shards(reply).values(), masters, replicas, in_sync)

    def _check_sentinel(
        self,
        sentinel: SentinelProcess,
        shards: Collection[dict[str, Any]],
        masters: set[str],
        replicas: set[str],
        in_sync: set[str],
    ) -> None:
        """Raise NotHealthy unless the sentinel knows enough to fail over every master."""
        known = set()
        for shard in shards:
            master = shard["master"]
            known.add(master["id"])
            if master["flags"] != "master":
                raise NotHealthy(f"{sentinel.name} reports {master['port']} as {master['flags']}")
            if int(shard["num-other-sentinels"]) < len(self.sentinels) - 1:
                raise NotHealthy(f"{sentinel.name} does not know all other sentinels")
        if known != masters:
            raise NotHealthy(f"{sentinel.name} does not know all masters")
        if replicas - {replica["id"] for shard in shards for replica in shard["replicas"]}:
            raise NotHealthy(f"{sentinel.name} does not know all replicas")
        for replica in (replica for shard in shards for replica in shard["replicas"]):
            if replica["id"] in in_sync and not replica["slave-priority"]:
                raise NotHealthy(f"{sentinel.name} does not know that {replica['port']} is in sync")
            # A sentinel does not promote a replica until it has seen the replica's first sync
            # complete.
            if replica["id"] in replicas - in_sync and replica["master-link-status"] != "ok":
                raise NotHealthy(f"{sentinel.name} does not see {replica['port']} as connected")

    def _has_first_shape(self) -> bool:
        assert self._last_view is not None
        shards = self._list_shards(self._last_view)
        return {shard.slots for shard in shards} == self._first_slots and all(
            len(shard.replicas) == self._replica_count for shard in shards
        )

    def _describe_state(self) -> str:
        texts = []
        for node in list_available(self.nodes):
            with suppress(OSError, ErrorReply):
                texts.append(f"--- CLUSTER NODES of {node.name}\n{node.call('CLUSTER', 'NODES')}")
        return "".join(texts)

    # The topology.

    @property
    def shards(self) -> list[Shard]:
        """All shards in the order of their slots, as the first available node sees them.

        Raises NotHealthy if no node is available.
        """
        return self._list_shards(self._find_node().view())

    def _list_shards(self, view: View) -> list[Shard]:
        # Match by bus port, because the client port in CLUSTER NODES depends on TLS.
        nodes = {node.bus_port: node for node in self.nodes}
        lines = view.lines.values()
        shards = []
        for line in sorted(lines, key=lambda line: line.slots & -line.slots):
            if line.slots:
                replicas = [nodes[other.bus_port] for other in lines if other.master == line.id]
                shards.append(Shard(self, line.slots, nodes[line.bus_port], replicas))
        return shards

    def _find_node(self) -> ClusterNode:
        for node in list_available(self.nodes):
            return node
        raise NotHealthy("No node is available")

    @property
    def masters(self) -> list[ClusterNode]:
        """The masters, in the order of their slots. Raises NotHealthy if no node is available."""
        return [shard.master for shard in self.shards]

    @property
    def replicas(self) -> list[ClusterNode]:
        """The replicas of all shards. Raises NotHealthy if no node is available."""
        return [node for shard in self.shards for node in shard.replicas]

    def shard_of(self, key: str | bytes) -> Shard:
        """Return the shard that owns a key's slot.

        Raises LookupError if the slot is not assigned, and NotHealthy if no node is available.
        """
        slot = self._find_node().call("CLUSTER", "KEYSLOT", key)
        for shard in self.shards:
            if shard.slots >> slot & 1:
                return shard
        raise LookupError(f"No shard has slot {slot}, which holds {key!r}. Assign the slot first.")

    def master_of(self, key: str | bytes) -> ClusterNode:
        """Return the master of a key's shard.

        Raises LookupError if the key's slot is not assigned, and NotHealthy if no node is
        available.

        Example::

            cluster.master_of("order:1").call("GET", "order:1")
        """
        return self.shard_of(key).master

    def replica_of(self, key: str | bytes) -> ClusterNode:
        """Return the first replica of a key's shard.

        Raises LookupError if the shard has no replica, and NotHealthy if no node is available.

        Example::

            cluster.replica_of("order:1").info("replication")
        """
        replicas = self.shard_of(key).replicas
        if not replicas:
            raise LookupError(f"The shard of {key!r} has no replica. Start a Cluster(replicas=1).")
        return replicas[0]

    def owner_of(self, slot: int) -> ClusterNode:
        """Return the first running master that reports itself as the owner of ``slot``.

        Raises LookupError if no running master claims the slot, and OSError if a running node does
        not answer.
        """
        for node in self._list_running():
            line = node.myself()
            if line.is_master and line.slots >> slot & 1:
                return node
        raise LookupError(f"No running master claims slot {slot}.")

    # Operator actions.

    def failover(self, key: str) -> None:
        """Promote a replica of a key's shard with CLUSTER FAILOVER, without losing writes.

        Return once the cluster is healthy again.

        Raises LookupError if the shard has no replica, ErrorReply if the replica refuses,
        TimeoutError if the replica is not promoted, and NotHealthy if the cluster does not recover.

        Example::

            cluster.failover("order:1")
        """
        replica = self.replica_of(key)
        replica.call("CLUSTER", "FAILOVER")
        self.wait_until(lambda: self.master_of(key) is replica, f"the promotion of {replica.name}")
        self.wait_until_healthy()

    def reshard(self, slots: int | Iterable[int], to: ClusterNode) -> None:
        """Move slots and their keys to the master ``to``, while clients keep using them.

        ``slots`` is one slot number or an iterable of slot numbers. Return once the cluster is
        healthy again.

        Raises ToolError if a migration fails, and NotHealthy if the cluster does not recover.

        Example::

            cluster.reshard(range(0, 100), to=cluster.masters[1])
        """
        from sentrio.testing.resharding import move_slots

        wanted = {slots} if isinstance(slots, int) else set(slots)
        move_slots(to.address, self.access, wanted, to.id)
        self.wait_until_healthy()

    # The router.

    @property
    def router(self) -> RouterProcess:
        """A router that presents the cluster as a single server. It starts on first use.

        The router has the cluster's password, TLS setup, modules and directives for clients. In a
        fixture, it supports the same faults as a node. Raises StartFailed, or Unsupported if the
        cluster is plain.

        Example::

            with cluster.router.killed():
                ...  # only cluster clients are served
        """
        if not self.sentinels:
            raise Unsupported(
                "A plain cluster has no router. Use the engine `sentrio` and at least one "
                "sentinel, or connect with cluster_client()."
            )
        if self._router is None:
            router = RouterProcess(self.nodes, parent_folder=self._folder)
            if self.access.password and not self.access.secret:
                router.directives += ["--requirepass", self.access.password]
            if self.tls:
                router.directives += ["--tls-cluster", "yes"]
            router.directives += format_directives(
                {
                    name: value
                    for name, value in self.directives.items()
                    if find_scope(name) in (Scope.CLUSTER, Scope.ENDPOINT) or name == "loadmodule"
                }
            )
            self._adopt(router)
            self._router = router.__enter__()
        return self._router

    @property
    def url(self) -> str:
        """The URL of :attr:`router`, for Celery, Django and similar libraries.

        Starts the router if necessary. Raises StartFailed, or Unsupported if the cluster is plain.
        """
        return self.access.make_url(self.router.port)

    def stop(self) -> None:
        """Kill the router, if one was started, and then stop as :meth:`ServerGroup.stop` does."""
        router, self._router = self._router, None
        try:
            if router is not None:
                kill_all([router])
                router.stop()
        finally:
            super().stop()

    def empty(self) -> None:
        """Reset the cluster as :meth:`ServerGroup.empty` does, and also reset its router.

        The router's faults end, and its scripts are flushed. Raises NotHealthy, StartFailed,
        ErrorReply or OSError if the test has left the servers beyond repair.
        """
        if self._router is not None:
            for outage in [*self._router.outages]:
                outage.repair()
            self._router.recover()
        super().empty()
        if self._router is not None:
            # The router would copy the nodes' restored settings only after a few seconds.
            for name, value in parse_pairs(self._router.call(*SETTINGS)).items():
                if find_scope(name) is Scope.CLUSTER and value != self._settings[self[0]][name]:
                    self._router.call("CONFIG", "SET", name, self._settings[self[0]][name])
        # Clear the cluster-wide settings that the sentinels store. Otherwise a restarted node would
        # get the settings of an earlier test.
        if self.sentinels:
            self._ask(self.nodes[:1], ("CLUSTER", "SETTINGS", "FORGET"))
            self._ask(self.nodes, ("CLUSTER", "ROUTERS", "FORGET"))
        if self._router is not None:
            self._router.call("SCRIPT", "FLUSH")
            self._router.mark_log()

    # Clients.

    def client(self, **options: Any) -> redis.Redis | redis.cluster.RedisCluster:
        """Return a new redis-py client for :attr:`router`, to which the cluster is one server.

        ``options`` are those of `redis.Redis`. By default, the client has no timeout, so it waits
        for a failover instead of resending a write. Raises StartFailed if the router cannot start.
        A plain cluster has no router, and returns :meth:`cluster_client`.

        Example::

            cluster.client().mset({"order:1": "paid", "order:2": "new"})
        """
        if not self.sentinels:
            return self.cluster_client(**options)
        return self.router.client(**{"socket_timeout": None, **options})

    def async_client(self, **options: Any) -> redis.asyncio.Redis | redis.asyncio.RedisCluster:
        """Return a new asyncio client for the router, if there is one. See :meth:`client`.

        Example::

            async with cluster.async_client() as client:
                await client.mset({"order:1": "paid", "order:2": "new"})
        """
        if not self.sentinels:
            return self.async_cluster_client(**options)
        return self.router.async_client(**{"socket_timeout": None, **options})

    def cluster_client(self, **options: Any) -> redis.cluster.RedisCluster:
        """Return a new redis-py cluster client, which talks to the nodes directly.

        ``options`` are those of `redis.cluster.RedisCluster`. By default, the client retries long
        enough to survive a failover. Raises redis-py's RedisClusterException if no node answers.

        Example::

            cluster.cluster_client(decode_responses=True).set("order:1", "paid")
        """
        from sentrio.testing import clients

        return clients.connect_to_cluster(self._addresses, self.access, options)

    def async_cluster_client(self, **options: Any) -> redis.asyncio.RedisCluster:
        """Return a new asyncio cluster client. See :meth:`cluster_client`.

        Example::

            async with cluster.async_cluster_client() as client:
                await client.set("order:1", "paid")
        """
        from sentrio.testing import clients

        return clients.connect_to_cluster_async(self._addresses, self.access, options)

    @property
    def _addresses(self) -> list[tuple[str, int]]:
        return [node.address for node in self.nodes]


def summarize_topology(view: View) -> frozenset[tuple[object, ...]]:
    """Return the parts of a node's view on which all nodes must eventually agree."""
    return frozenset(
        (
            *(line.id, line.host, line.port, line.bus_port, line.hostname, *line.fields),
            *(line.flags - {"myself", "fail?"}, line.master, line.epoch, line.slots),
        )
        for line in view.lines.values()
    )


def _check_views(views: Mapping[ClusterNode, View]) -> set[str]:
    """Check that the nodes are connected and agree on an available owner for every slot.

    Return the IDs of the masters. Raises NotHealthy if a check fails.
    """
    nodes = {view.own.id: node for node, view in views.items()}
    owners: dict[str, int] = {}
    for node, view in views.items():
        seen = dict(view.ownership())
        if seen != (owners or seen):
            raise NotHealthy(f"{node.name} does not agree on the slots")
        owners = seen
        for line in view.lines.values():
            if line.id in nodes and (line.is_failing or not line.is_connected):
                raise NotHealthy(f"{node.name} is not connected to {nodes[line.id].name}")
    if sum(owners.values()) != ALL_SLOTS:
        raise NotHealthy("Not all slots have a master")
    if missing := owners.keys() - nodes.keys():
        raise NotHealthy(f"No replica has replaced the master {min(missing)}")
    return set(owners)
