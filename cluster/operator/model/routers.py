"""Finds a managed cluster's routers by asking its nodes. A plain cluster has none."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from typing import Any, Final

import trio

from sentrio.cluster.managed.commands.routers import MAX_ROUTER_SILENCE_MS, UNREACHED_FIELD
from sentrio.cluster.operator.model.diagnosis import Finding
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.address import Address, parse_address
from sentrio.node.client.codec import Reply, parse_pairs
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.info import parse_info

ROUTER_DOWN: Final = "router-down"
PING_TIMEOUT_SECONDS: Final = 0.5


@dataclass(frozen=True, slots=True)
class RouterReport:
    """A router, and the seconds since it last announced itself or lost its connection."""

    address: Address
    is_up: bool
    silent: int
    clock_skew_ms: int = 0  # how far it is ahead of some node, or 0 if it agrees with all
    times: Mapping[str, str] = field(default_factory=dict)  # its recent figures, as in INFO

    @property
    def unreached(self) -> list[Address]:
        """Some of the nodes that the router has been unable to reach for a while."""
        names = self.times.get(UNREACHED_FIELD, "")
        return [parse_address(name) for name in names.split(",") if name]

    @property
    def is_cut_off(self) -> bool:
        """Whether the router answers this program, but has stopped announcing itself."""
        return self.is_up and 1000 * self.silent > MAX_ROUTER_SILENCE_MS

    def as_json(self) -> dict[str, Any]:
        """Return the report for `--json`."""
        return {"address": str(self.address), "state": "ok" if self.is_up else "down"}


async def find_entry(pool: NodePool, servers: Sequence[Address]) -> Address:
    """Return one of ``servers`` that answers. If that is a router, return one of its nodes.

    Raises Unreachable.
    """
    address, nodes = await find_answering(pool, servers)
    if not nodes:
        return address
    try:
        return (await find_answering(pool, nodes))[0]
    except Unreachable as error:
        raise Unreachable(
            f"{address} is a router, and none of its nodes can be reached from here, which this "
            f"command needs. {error}"
        ) from None


async def find_answering(
    pool: NodePool, servers: Sequence[Address]
) -> tuple[Address, list[Address]]:
    """Return the first server to answer, and its nodes if it is a router. Raises Unreachable.

    A node that knows no slots, as after the loss of its files, is chosen only if no other answers.
    """
    requests = [["INFO", "router"], *([["CLUSTER", "INFO"]] if len(servers) > 1 else [])]
    empty: list[Address] = []
    found: list[tuple[Address, list[Address]]] = []
    errors: dict[Address, Unreachable] = {}

    async def ask(server: Address) -> None:
        try:
            replies = await pool.send_repeatable(server, requests)
        except Unreachable as error:
            errors[server] = error
        else:
            if parse_info(replies[-1]).get("cluster_slots_assigned") == "0":
                empty.append(server)
                return
            nodes = parse_info(replies[0]).get("router_nodes")
            if nodes == "":
                errors[server] = Unreachable(f"The router {server} has not found its cluster yet.")
                return
            found.append(
                (server, [parse_address(node) for node in (nodes or "").split(",") if node])
            )
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for server in servers:
            nursery.start_soon(ask, server)
    found += [(server, []) for server in empty]
    if not found:
        raise errors[servers[0]]
    return found[0]


async def fetch_routers(pool: NodePool, nodes: Iterable[Address]) -> list[RouterReport]:
    """Return the routers according to the one of ``nodes`` that knows the most.

    A node that has just started or joined knows none yet. The lists are not merged, because two
    nodes may see one router at different addresses.

    A router counts as up if that node reports it as up, so this program need not be able to reach
    the router. A router that is reported as down still counts as up if it answers a PING, since it
    may have only briefly lost its connection to the node.
    """
    lists: dict[Address, list[RouterReport]] = {node: [] for node in nodes}

    async def ask(node: Address) -> None:
        with suppress(ErrorReply, Unreachable):
            lists[node] = list(map(_read_report, await pool.call(node, "CLUSTER", "ROUTERS")))

    async with trio.open_nursery() as nursery:
        for node in lists:
            nursery.start_soon(ask, node)
    reports = max(lists.values(), key=_measure_knowledge, default=[])

    async def ping(number: int) -> None:
        connection = pool.open_anonymous(reports[number].address, PING_TIMEOUT_SECONDS)
        with closing(connection), suppress(Unreachable):
            await connection.pipeline([["PING"]])
            reports[number] = replace(reports[number], is_up=True)

    async with trio.open_nursery() as nursery:
        for number, report in enumerate(reports):
            if not report.is_up:
                nursery.start_soon(ping, number)
    return reports


def _read_report(entry: Reply) -> RouterReport:
    fields = parse_pairs(entry)
    return RouterReport(
        parse_address(fields["address"]),
        fields["state"] == "ok",
        fields["silent-ms"] // 1000,
        fields.get("clock-skew-ms", 0),
        parse_info(fields.get("times")),
    )


def _measure_knowledge(reports: Sequence[RouterReport]) -> tuple[int, int]:
    return len(reports), sum(report.is_up for report in reports)


def is_router_expected(info: Mapping[str, str]) -> bool:
    """Return whether a node remembers that its cluster has had a router, given its INFO HEALTH."""
    return info.get("expects_router") == "1"


async def find_router(pool: NodePool, nodes: Iterable[Address]) -> Address | None:
    """Return a router of the nodes' cluster that answers from here, or None if no router runs.

    Raises Unreachable if routers run, but none answers.
    """
    running = [report.address for report in await fetch_routers(pool, nodes) if report.is_up]
    for address in running:
        with suppress(ErrorReply, Unreachable):
            await pool.call(address, "INFO", "router")
            return address
    if running:
        raise Unreachable(f"the router {running[0]} cannot be reached from here")
    return None


def diagnose_routers(routers: Sequence[RouterReport]) -> list[Finding]:
    """Return a finding for each router that is down. It is only a warning if any router is up."""
    is_any_up = any(router.is_up for router in routers)
    return [
        Finding(
            ROUTER_DOWN,
            f"The router {router.address} has been down for {router.silent} s. Start it again "
            "(`sentrio router`), or if it is gone for good, run `sentrio cluster call ENTRY "
            f"CLUSTER ROUTERS FORGET {router.address}`. For a host of `sentrio deploy`, use "
            "`sentrio deploy --replace` instead.",
            warning=is_any_up,
        )
        for router in routers
        if not router.is_up
    ]
