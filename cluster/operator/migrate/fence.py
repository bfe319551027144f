"""Keeps the source from acknowledging writes after a cutover, until the operator lifts the fence.

A client that still has the old address reconnects and repeats its waiting write. If the source
accepted that write, it would be lost. The fence is a `min-replicas-to-write` that no server can
meet, so such a client gets an error at once. A source that forbids CONFIG SET stays paused instead.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from typing import Final

from sentrio.cluster.operator.backup.attempts import gather, is_transient
from sentrio.cluster.operator.backup.servers import ShardMaster
from sentrio.cluster.operator.migrate.source import Source
from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.routers import find_router
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Request, parse_pairs, raise_if_error
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.info import parse_info
from sentrio.node.protocol.number import MAX_INTEGER

MIN_REPLICAS: Final = "min-replicas-to-write"
MAX_LAG: Final = "min-replicas-max-lag"
FENCE_REPLICAS: Final = 1_000_000
"""What the fence adds to `min-replicas-to-write`. The former value thus stays recognizable."""
DEFAULT_MAX_LAG_SECONDS: Final = 10
READ_SETTINGS: Final = ("CONFIG", "GET", MIN_REPLICAS, MAX_LAG)


class Fence:
    """The fence of one source. Call :meth:`plan` first. Methods raise ErrorReply and Unreachable.

    ``obstacle`` says why the source allows no fence, and is "" if it allows one. ``keeps_pause``
    says whether the cutover's pause has to serve as the fence.
    """

    def __init__(self, source: Source) -> None:
        self.obstacle = ""
        self.keeps_pause = False
        self._source = source
        self._pool = source.pool
        self._router: Address | None = None  # a router of the source that answers from here
        self._is_shared = False  # whether that router stores settings in the cluster's catalog
        self._former: dict[Address, str] = {}  # the arguments of CONFIG SET that lift the fence

    async def plan(self, masters: Sequence[ShardMaster]) -> str:
        """Find out what the source allows, without changing it. Return a text for the operator."""
        for master in masters:
            if not await self._allows(master, "CLIENT", "PAUSE", "probe", "WRITE"):
                self.obstacle = f"{master.name} does not allow CLIENT PAUSE"
                if master.is_sentrio:
                    self.obstacle += " (set SENTRIO_SOURCE_AUTH to the operators' secret)"
            elif not await self._allows(master, "CLIENT", "KILL", "ID", str(MAX_INTEGER)):
                self.obstacle = f"{master.name} does not allow CLIENT KILL"
            for probe in (READ_SETTINGS, ("CONFIG", "SET", MIN_REPLICAS, "probe")):
                self.keeps_pause |= not await self._allows(master, *probe)
        try:
            await self._find_router(masters)
        except Unreachable as error:
            self.obstacle = str(error)
        return self._describe()

    def _describe(self) -> str:
        if self.obstacle:
            return (
                f"The source allows no fence, and so no cutover: {self.obstacle}. Stop all "
                "writers yourself, and type `finish`."
            )
        if self.keeps_pause:
            effect = (
                "CLIENT PAUSE WRITE, since CONFIG is not allowed. Writes then wait, and so do "
                "PUBLISH, PFCOUNT and scripts that may write. Redis's sentinels take a paused "
                "master for dead, so stop them afterwards"
            )
        else:
            effect = (
                f"`{MIN_REPLICAS}`. All users' writes then get NOREPLICAS, also in scripts. Reads "
                "and PUBLISH still work"
            )
        restart = "and" if self._is_shared and not self.keeps_pause else "but not"
        return (
            f"A cutover disconnects the source's clients, and fences all its databases with "
            f"{effect}. The fence survives a failover, {restart} a restart."
        )

    async def refuse_writes(self, masters: Sequence[ShardMaster]) -> list[Address]:
        """Make the paused servers refuse writes. Return the replicas on which that has failed.

        The call may be repeated.
        """
        await self._find_router(masters)
        if self.keeps_pause:
            return []
        if self._is_shared:
            # The router's own connections are held up by the pause, so act as a router.
            request = await self._make_request(masters[0].address)
            with closing(self._pool.open(masters[0].address, self._pool.timeout)) as connection:
                await connection.call("HELLO", 2, "PROXY")
                await connection.call(*request)
        failed = []

        async def configure(address: Address) -> None:
            try:
                await self._pool.call(address, *await self._make_request(address))
            except ErrorReply, Unreachable:
                if any(master.address == address for master in masters):
                    raise
                failed.append(address)

        await gather(configure, self._source.addresses)
        return failed

    async def disconnect_clients(self, masters: Sequence[ShardMaster]) -> None:
        """Disconnect all clients, including subscribers and the readers of replicas."""
        if self._router:
            await self._pool.call(self._router, "CLIENT", "KILL", "SKIPME", "yes")
            return

        async def disconnect(address: Address) -> None:
            requests = [["CLIENT", "KILL", "TYPE", kind] for kind in ("pubsub", "normal")]
            try:
                for reply in await self._pool.send_repeatable(address, requests):
                    raise_if_error(reply)
            except ErrorReply, Unreachable:
                if any(master.address == address for master in masters):
                    raise

        await gather(disconnect, self._source.addresses)

    def list_lifting_commands(self) -> list[str]:
        """Return the shell commands that restore the settings which the fence has changed."""
        former = self._former
        if former and self._router and self._is_shared:
            former = {self._router: next(iter(former.values()))}
        return [format_command(address, f"CONFIG SET {words}") for address, words in former.items()]

    async def _make_request(self, address: Address) -> Request:
        """Return the CONFIG SET that fences a server, and remember the server's settings."""
        settings = parse_pairs(await self._pool.call(address, *READ_SETTINGS))
        replicas = int(settings[MIN_REPLICAS]) % FENCE_REPLICAS
        request = ["CONFIG", "SET", MIN_REPLICAS, str(FENCE_REPLICAS + replicas)]
        former = f"{MIN_REPLICAS} {replicas}"
        if not int(settings[MAX_LAG]):  # a lag of 0 would turn the check off
            request += [MAX_LAG, str(DEFAULT_MAX_LAG_SECONDS)]
            former += f" {MAX_LAG} 0"
        self._former.setdefault(address, former)
        return request

    async def _find_router(self, masters: Sequence[ShardMaster]) -> None:
        """Find a router that answers. Raises Unreachable if routers run, but none answers."""
        self._router, self._is_shared = None, False
        if masters[0].is_managed:
            self._router = await find_router(self._pool, [each.address for each in masters])
        if self._router:
            about = parse_info(await self._pool.call(masters[0].address, "CLUSTER", "INFO"))
            self._is_shared = about.get("cluster_catalog_sharing", "no") != "no"

    async def _allows(self, master: ShardMaster, *probe: str) -> bool:
        """Return whether a request succeeds, or fails only because `probe` is not a number."""
        (reply,) = await self._pool.pipeline(master.address, [probe])
        if isinstance(reply, ErrorReply) and is_transient(reply):
            raise reply
        return "integer" in reply.text if isinstance(reply, ErrorReply) else reply != []


async def check_unfenced(pool: NodePool, targets: Sequence[ShardMaster]) -> None:
    """Raise Refused if the target is the fenced source of an earlier migration."""
    for master in targets:
        (reply,) = await pool.pipeline(master.address, [READ_SETTINGS])
        replicas = int(parse_pairs(reply).get(MIN_REPLICAS, 0)) if isinstance(reply, list) else 0
        if replicas >= FENCE_REPLICAS:
            raise Refused(
                f"An earlier cutover has fenced {master.name}. Make sure that no client uses it, "
                f"and send `CONFIG SET {MIN_REPLICAS} {replicas % FENCE_REPLICAS}` to the target's "
                "router, or else to each of its servers."
            )


def format_command(address: Address, request: str) -> str:
    """Return the shell command that sends a request to a server.

    >>> format_command(Address("10.0.0.1", 6379), "CLIENT UNPAUSE")
    'redis-cli -h 10.0.0.1 -p 6379 CLIENT UNPAUSE'
    """
    return f"redis-cli -h {address.host} -p {address.port} {request}"
