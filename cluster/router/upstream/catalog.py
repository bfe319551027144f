"""Waits until all nodes have applied a change that one node has made to the shared catalog.

The catalog is stored by the sentinels, and holds the settings that the nodes share.
"""

from __future__ import annotations

import contextlib
from typing import Final

import trio

from sentrio.cluster.router.upstream.discovery import Discovery
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.info import parse_info

MIN_POLL_SECONDS: Final = 0.002
MAX_POLL_SECONDS: Final = 0.1
FOLLOW_TIMEOUT_SECONDS: Final = 3.0


async def await_catalog(discovery: Discovery, nodes: list[UpstreamNode]) -> list[UpstreamNode]:
    """Wait until all reachable nodes have applied the same shared settings, or a timeout.

    The sentinels store these settings in the catalog. Return the nodes that still lag behind the
    catalog, or that have a change which the catalog lacks.
    """
    began = trio.current_time()
    target = 0  # the catalog epoch to wait for; fixed once no node has pending changes
    while True:
        states = await _ask(discovery, nodes)
        latest = max((epoch for epoch, _ in states.values()), default=0)
        if not target and not any(is_pending for _, is_pending in states.values()):
            target = latest
        lagging = [
            node
            for node, (epoch, is_pending) in states.items()
            if is_pending or epoch < (target or latest)
        ]
        waited = trio.current_time() - began
        if not lagging or waited > FOLLOW_TIMEOUT_SECONDS:
            return lagging
        nodes = lagging if target else list(states)
        await trio.sleep(min(max(waited / 2, MIN_POLL_SECONDS), MAX_POLL_SECONDS))


async def _ask(
    discovery: Discovery, nodes: list[UpstreamNode]
) -> dict[UpstreamNode, tuple[int, bool]]:
    """Return each node's catalog epoch, and whether the node has changes that the catalog lacks.

    The epoch is the version of the sentinels' catalog that the node has applied. Nodes that are
    unreachable or have not fetched the catalog yet are left out.
    """
    states = {}

    async def ask(node: UpstreamNode) -> None:
        with contextlib.suppress(Unreachable):
            reply = await discovery.find_probe(node).call(["CLUSTER", "INFO"])
            fields = {} if isinstance(reply, ErrorReply) else parse_info(reply)
            if epoch := int(fields.get("cluster_catalog_epoch", 0)):
                states[node] = epoch, fields.get("cluster_catalog_pending") == "1"

    async with trio.open_nursery() as nursery:
        for node in nodes:
            nursery.start_soon(ask, node)
    return states
