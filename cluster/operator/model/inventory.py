"""Collects the configuration of a cluster's nodes, sentinels and routers, for :mod:`.risks`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Final

import trio

from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.routers import RouterReport
from sentrio.cluster.operator.model.topology import Topology
from sentrio.cluster.operator.model.users import UserReports, fetch_user_reports
from sentrio.node.client.address import Address, parse_address
from sentrio.node.client.codec import parse_pairs
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.info import parse_info

OPTIONAL_TIMEOUT_SECONDS: Final = 1.0
"""The timeout for sentinels and routers. It is short because they may be on a network that this
program cannot reach.
"""


@dataclass(eq=False, slots=True)
class ServerFacts:
    """What a server has reported about itself. Fields that it refused to report are empty.

    ``is_open`` means that the server executes commands without a password. ``settings`` are a
    node's directives. ``down_after`` is a sentinel's greatest `down-after-milliseconds` for the
    cluster.
    """

    address: Address
    is_open: bool = False
    info: Mapping[str, str] = field(default_factory=dict)
    settings: Mapping[str, str] = field(default_factory=dict)
    down_after: int = 0

    @property
    def zone(self) -> str:
        """The server's `availability-zone`, or "" if it has none."""
        return self.info.get("availability_zone", "")

    @property
    def program(self) -> str:
        """The name and version of the program."""
        names = ("sentrio_version", "valkey_version", "redis_version")
        return next((f"{name} {self.info[name]}" for name in names if name in self.info), "")


@dataclass(frozen=True, slots=True)
class Inventory:
    """All servers of a cluster, and what the nodes of a managed one report about its users."""

    nodes: Sequence[ServerFacts]
    sentinels: Sequence[ServerFacts] = ()
    routers: Sequence[ServerFacts] = ()
    users: UserReports = field(default_factory=dict)

    @property
    def servers(self) -> list[ServerFacts]:
        """The nodes, sentinels and routers."""
        return [*self.nodes, *self.sentinels, *self.routers]


async def take_inventory(
    pool: NodePool, topology: Topology, routers: Iterable[RouterReport], sentinel: Address | None
) -> Inventory:
    """Query all servers. ``sentinel`` is a sentinel that the operator has named, if any."""
    nodes = [ServerFacts(member.address) for member in topology.in_order()]
    others = [ServerFacts(router.address) for router in routers if router.is_up]
    async with trio.open_nursery() as nursery:
        for node in nodes:
            nursery.start_soon(_inspect_node, pool, node)
        for router in others:
            nursery.start_soon(_inspect_router, pool, router)
    known = [] if sentinel is None else [sentinel]
    for node in nodes:
        known += map(parse_address, node.settings.get("sync-sentinels", "").split())
    users = await fetch_user_reports(pool, [n.address for n in nodes if topology.is_managed])
    return Inventory(nodes, await _inspect_sentinels(pool, topology, known), others, users)


async def _is_open(pool: NodePool, address: Address, limit: float) -> bool:
    """Return whether a server needs no password. Raises Unreachable."""
    with closing(pool.open_anonymous(Address(*address), limit)) as connection:
        (reply,) = await connection.pipeline([["INFO", "server"]])
    return not isinstance(reply, ErrorReply)


async def _inspect_node(pool: NodePool, node: ServerFacts) -> None:
    with suppress(Unreachable):
        requests = [["INFO", section] for section in ("server", "tls", "stats", "modules")]
        *reports, settings = await pool.pipeline(node.address, [*requests, ["CONFIG", "GET", "*"]])
        node.info = {name: value for each in reports for name, value in parse_info(each).items()}
        if isinstance(settings, list):
            node.settings = parse_pairs(settings)
        node.is_open = await _is_open(pool, node.address, pool.timeout)


async def _inspect_router(pool: NodePool, router: ServerFacts) -> None:
    with suppress(Unreachable), closing(pool.open(router.address, OPTIONAL_TIMEOUT_SECONDS)) as own:
        router.is_open = await _is_open(pool, router.address, OPTIONAL_TIMEOUT_SECONDS)
        tls, about = await own.pipeline([["INFO", "tls"], ["INFO", "router"]])
        router.info = parse_info(tls) | parse_info(about)


async def _inspect_sentinels(
    pool: NodePool, topology: Topology, known: Iterable[Address]
) -> list[ServerFacts]:
    """Query the ``known`` sentinels and their peers. The result includes unreachable sentinels."""
    found: dict[Address, ServerFacts] = {}
    ids = topology.members.keys() | topology.absent.keys()

    def add(address: Address) -> None:
        if address not in found:
            found[address] = ServerFacts(address)
            nursery.start_soon(inspect, found[address])

    async def inspect(sentinel: ServerFacts) -> None:
        with suppress(ErrorReply, Unreachable):
            sentinel.is_open = await _is_open(pool, sentinel.address, OPTIONAL_TIMEOUT_SECONDS)
            connect = pool.open_anonymous if sentinel.is_open else pool.open
            with closing(connect(sentinel.address, OPTIONAL_TIMEOUT_SECONDS)) as connection:
                sentinel.info = parse_info(await connection.call("INFO", "server", "tls", "stats"))
                masters = map(parse_pairs, await connection.call("SENTINEL", "MASTERS"))
                shards = [shard for shard in masters if shard.get("node-id") in ids]
                for shard in shards:
                    timeout = int(shard["down-after-milliseconds"])
                    sentinel.down_after = max(sentinel.down_after, timeout)
                for shard in shards[:1]:
                    for peer in await connection.call("SENTINEL", "SENTINELS", shard["name"]):
                        fields = parse_pairs(peer)
                        add(Address(fields["ip"], int(fields["port"])))

    async with trio.open_nursery() as nursery:
        for address in known:
            add(address)
    # Deduplicate by run ID, since a sentinel may be known both by host name and by IP address.
    distinct = {each.info.get("run_id") or each.address: each for each in found.values()}
    return sorted(distinct.values(), key=lambda each: each.address)
