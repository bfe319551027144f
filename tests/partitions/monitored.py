"""A master with replicas and sentinels, for the runs of `sentrio chaos`."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import trio

from sentrio.cluster.operator.chaos.health import POLL_INTERVAL_SECONDS, UP, find_sync_problem
from sentrio.cluster.operator.chaos.history import MasterChange
from sentrio.cluster.operator.chaos.master_client import MasterClient
from sentrio.cluster.operator.chaos.schedule import MASTER, SENTINEL, Victim
from sentrio.cluster.operator.chaos.target import ChaosTarget
from sentrio.cluster.operator.model.errors import Failed
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.address import Address
from sentrio.node.client.codec import parse_pairs, raise_if_error
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.info import parse_info
from sentrio.testing.group import SERVICE


class SentinelClient(MasterClient):
    """A client that believes the sentinel with the highest epoch among those that it reaches."""

    def __init__(self, pool: NodePool, master: Address, sentinels: Sequence[Address]) -> None:
        super().__init__(pool, ["0"], [master])
        self._sentinels = sentinels
        self._epoch = 0

    async def refresh(self, start: float) -> None:
        async with trio.open_nursery() as nursery:
            for sentinel in self._sentinels:
                nursery.start_soon(self._ask, sentinel, start)

    async def _connect(self, connection: AsyncConnection) -> None:
        """Check the role on a new connection, as Sentinel's protocol for clients demands.

        Otherwise an outdated address would lead to a replica, whose reads promise nothing.
        """
        if not connection.is_open:
            (role,) = await connection.pipeline([["ROLE"]])
            if isinstance(role, ErrorReply) or role[0] != b"master":
                connection.close()
                raise Unreachable(f"{connection.address} is not a master")

    async def _ask(self, sentinel: Address, start: float) -> None:
        requests = [["SENTINEL", name, SERVICE] for name in ("MASTER", "GET-MASTER-ADDR-BY-NAME")]
        with suppress(Unreachable, ErrorReply):
            fields, where = map(raise_if_error, await self._pool.pipeline(sentinel, requests))
            epoch = int(parse_pairs(fields)["config-epoch"])
            old, new = self._owners[0], Address(where[0].decode(), int(where[1]))
            if epoch >= self._epoch:
                self._epoch, self._owners[0] = epoch, new
                if new != old:
                    now = trio.current_time() - start
                    self.failovers.append(MasterChange(0, now, str(old), str(new)))


class MonitoredDeployment:
    """The `ChaosDeployment` of one master. ``pool`` is for the checks of its health."""

    def __init__(self, pool: NodePool, target: ChaosTarget) -> None:
        self.is_synchronous = False
        self._pool = pool
        self._target = target
        self._master = target.entries[0]

    async def await_healthy(self, limit: float) -> None:
        deadline = trio.current_time() + limit
        while True:
            try:
                problem = await self._check_nodes() or await self._check_sentinels()
            except (Unreachable, ErrorReply) as error:
                problem = str(error)
            if not problem:
                return
            if trio.current_time() > deadline:
                raise Failed(f"the servers did not become healthy within {limit:g} s: {problem}")
            await trio.sleep(POLL_INTERVAL_SECONDS)

    async def _check_nodes(self) -> str:
        infos = {
            node: parse_info(await self._pool.call(node, "INFO", "replication"))
            for node in self._target.entries
        }
        masters = [node for node, info in infos.items() if info["role"] == "master"]
        if len(masters) != 1:
            return f"{len(masters)} nodes are masters"
        (master,) = masters
        own = infos.pop(master)
        for node, info in infos.items():
            if (info["master_port"], info["master_link_status"]) != (str(master.port), UP):
                return f"the replica {node} has no link to {master}"
        if problem := find_sync_problem(own, len(infos)):
            return f"{master} {problem}"
        self._master, self.is_synchronous = master, "sync_state" in own
        return ""

    async def _check_sentinels(self) -> str:
        target = self._target
        requests = [["SENTINEL", "MASTER", SERVICE], ["SENTINEL", "REPLICAS", SERVICE], ["INFO"]]
        for sentinel in target.sentinels:
            replies = await self._pool.pipeline(sentinel, requests)
            fields, replicas, info = map(raise_if_error, replies)
            master = parse_pairs(fields)
            if (master["port"], master["flags"]) != (str(self._master.port), "master"):
                return f"the sentinel {sentinel} reports {master['ip']} as {master['flags']}"
            if int(master["num-other-sentinels"]) < len(target.sentinels) - 1:
                return f"the sentinel {sentinel} does not know all others"
            if sum(parse_pairs(one)["flags"] == "slave" for one in replicas) < target.size.replicas:
                return f"the sentinel {sentinel} does not reach all replicas"
            if parse_info(info)["sentinel_tilt"] == "1":
                return f"the sentinel {sentinel} is in TILT mode"
        return ""

    def locate(self, place: Victim) -> Address:
        if place.role == SENTINEL:
            return self._target.sentinels[place.number]
        if place.role == MASTER:
            return self._master
        return [node for node in self._target.entries if node != self._master][place.number]

    def make_client(self, pool: NodePool) -> MasterClient:
        return SentinelClient(pool, self._master, self._target.sentinels)
