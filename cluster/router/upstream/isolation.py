"""Detects that this router is cut off from the cluster, so that clients can use another router.

A router is cut off if it reaches fewer than half of the nodes that serve slots, replicas included.
Two kinds of trouble would affect every router alike, and therefore do not count:

- A node that the cluster has flagged FAIL is left out. Only a majority can set that flag, so the
  nodes on the smaller side of a partition do not set it for the others.
- A node that is too busy to answer counts as reached if its host accepts a TCP connection.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.router.upstream.discovery import Discovery
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.probe import REPLY_TIMEOUT_SECONDS
from sentrio.node.client.errors import Unreachable

if TYPE_CHECKING:
    from sentrio.node.system.log import Log
    from sentrio.node.system.network import Connector

CHECK_INTERVAL_NS: Final = 1_000_000_000
# How long the checks must keep failing before the router counts as cut off, measured from the end
# of the first failed check. A single check may fail merely because the router has stalled.
MIN_ISOLATION_SECONDS: Final = 4 * CHECK_INTERVAL_NS / 1e9


class IsolationDetector:
    """Checks every second how many nodes are reachable, while some node does not answer probes.

    ``network`` connects without TLS, and ``start`` begins a task.
    """

    def __init__(
        self,
        discovery: Discovery,
        network: Connector,
        log: Log,
        start: Callable[[Callable[[], Awaitable[None]]], None],
    ) -> None:
        self._discovery = discovery
        self._network = network
        self._log = log
        self._start = start
        self._due_ns = 0
        self._is_checking = False
        self._failing_since = math.inf
        self.is_cut_off = False
        self.on_cut_off: list[Callable[[], Awaitable[None]]] = []

    @property
    def state(self) -> str:
        """The field `router_state` of INFO."""
        if not self._discovery.known.is_set():
            return "starting"
        return "cut-off" if self.is_cut_off else "ok"

    def tick(self, now_ns: int) -> None:
        """Begin a check if one is due."""
        if self._is_checking or now_ns < self._due_ns:
            return
        self._due_ns = now_ns + CHECK_INTERVAL_NS
        is_failing = self._failing_since < math.inf
        if is_failing or any(node.has_missed_probe for node in self._discovery.live_nodes):
            self._is_checking = True
            self._start(self._check)

    async def _check(self) -> None:
        nodes = self._discovery.live_nodes
        try:
            reached = await self._count_reached(nodes)
        finally:
            self._is_checking = False
        if 2 * reached >= len(nodes):
            if self.is_cut_off:
                self._log.notice("This router reaches the cluster again")
            self._failing_since, self.is_cut_off = math.inf, False
            return
        self._discovery.refresh_soon()  # the cluster may have flagged the missing nodes by now
        now = trio.current_time()
        self._failing_since = min(self._failing_since, now)
        if not self.is_cut_off and now - self._failing_since >= MIN_ISOLATION_SECONDS:
            self.is_cut_off = True
            self._log.warning(
                f"This router reaches only {reached} of {len(nodes)} nodes, and is not ready until "
                "it reaches half of them. Check this host's network, and that the nodes run."
            )
            for notify in self.on_cut_off:
                self._start(notify)

    async def _count_reached(self, nodes: Sequence[UpstreamNode]) -> int:
        """Probe the nodes. If too few of them answer, try to connect to the others."""

        async def probe(node: UpstreamNode) -> None:
            # Skip a node if the probe to it is in use. If that node is silent, another probe would
            # delay the slot map refresh that detects a failover.
            if not self._discovery.find_probe(node).is_busy:
                with contextlib.suppress(Unreachable):
                    await self._discovery.identify(node)

        async def connect(node: UpstreamNode) -> None:
            with contextlib.suppress(OSError), trio.move_on_after(REPLY_TIMEOUT_SECONDS):
                stream = await self._network.connect(node.host, node.port)
                missing.remove(node)
                await trio.aclose_forcefully(stream)

        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(probe, node)
        missing = [node for node in nodes if node.has_missed_probe]
        if 2 * len(missing) > len(nodes):
            async with trio.open_nursery() as nursery:
                for node in missing:
                    nursery.start_soon(connect, node)
        return len(nodes) - len(missing)
