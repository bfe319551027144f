"""Detects nodes that stop answering while their connections stay open.

A power cut or a frozen host looks like this, but so does a blocked or paused request. The watchdog
tells them apart by probing the node over the router's own connection. While the probe goes
unanswered, new requests wait in the router, so that they can go to the node's successor.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from sentrio.cluster.router.upstream.discovery import Discovery
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.node import ServerInstance, UpstreamNode
from sentrio.node.client.errors import Unreachable
from sentrio.node.protocol import traits

# A node is probed once a connection has waited this long for a reply. This is also the interval
# between these checks.
PROBE_INTERVAL_NS: Final = 1_000_000_000
# The minimum silence before the router disconnects from a node that is not flagged as failed. A
# node that runs a script is silent until `busy-reply-threshold`, which is 5 s by default.
MIN_SILENCE_NS: Final = 7_000_000_000


class Watchdog:
    """Probes quiet nodes, and disconnects from dead ones. ``start`` spawns a task."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        discovery: Discovery,
        start: Callable[[Callable[[], Awaitable[None]]], None],
    ) -> None:
        self._dispatcher = dispatcher
        self._discovery = discovery
        self._start = start
        self._due_ns = 0
        self._asking: set[UpstreamNode] = set()

    def tick(self, now_ns: int) -> None:
        """Probe the nodes that may have stopped answering.

        Masters that are known to be silent are probed on every tick. Nodes with a connection that
        is waiting for data are probed once a second.
        """
        dispatcher = self._dispatcher
        suspects = {
            target for target in dispatcher.slots.targets.values() if target.silent_since_ns
        }
        if suspects:
            suspects.intersection_update(dispatcher.slots.owners)
        if now_ns >= self._due_ns:
            self._due_ns = now_ns + PROBE_INTERVAL_NS
            for pool in dispatcher.pools:
                for target, upstream in pool.upstreams.items():
                    # A connection may wait for pushes, without a request.
                    is_waiting = upstream.is_busy or pool.awaits_pushes
                    if is_waiting and now_ns - upstream.last_read_ns > PROBE_INTERVAL_NS:
                        suspects.add(target)
                        # By the time a successor serves, it is too late to see who has left.
                        for request in upstream.list_unexecuted():
                            request.note_held()
        for target in sorted(suspects - self._asking, key=lambda each: (each.host, each.port)):
            self._asking.add(target)
            self._start(partial(self._probe, target))

    def _disconnect_former(self, target: UpstreamNode, process: ServerInstance) -> None:
        """Close the connections to a node's previous process. After a power cut, they seem open."""
        for pool in list(self._dispatcher.pools):
            upstream = pool.upstreams.get(target)
            if upstream is not None and upstream.sock is not None:
                if process.run_id not in ("", upstream.process.run_id):
                    upstream.fail()
        self._dispatcher.flush()

    def _mark_runaways(self, target: UpstreamNode) -> None:
        """Flag the script that keeps a node busy, so that it is not resent.

        Every other script has been answered with BUSY by now, so a script still in flight is the
        culprit.
        """
        for pool in self._dispatcher.pools:
            upstream = pool.upstreams.get(target)
            request = None if upstream is None else upstream.get_running()
            if request is not None:
                requests = [request.argv] if request.group is None else request.group.requests
                table = self._dispatcher.engine.table
                request.retry.is_runaway = any(
                    table.find_traits(argv) & traits.RUNS_SCRIPT for argv in requests
                )

    async def _probe(self, target: UpstreamNode) -> None:
        dispatcher = self._dispatcher
        try:
            with contextlib.suppress(Unreachable):
                self._disconnect_former(target, await self._discovery.identify(target))
                if self._discovery.find_probe(target).is_script_busy:
                    self._mark_runaways(target)
        finally:
            self._asking.remove(target)
        if target.silent_since_ns:
            dispatcher.slots.refresh_soon()
            silence_ns = dispatcher.engine.clock.monotonic_ns() - target.silent_since_ns
            if target.is_failed or silence_ns > max(dispatcher.timeout_ns, MIN_SILENCE_NS):
                dispatcher.disconnect(target)
