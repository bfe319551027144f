"""Waits until the nodes have a change that one of them has entered in the catalog."""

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


async def await_catalog(discovery: Discovery, nodes: list[UpstreamNode]) -> bool:
    """Return when all nodes that answer have applied the same changes, or after a timeout.

    The result is False if a node was still proposing a change then, or could not apply one.
    """
    began = trio.current_time()
    target = 0  # the latest epoch at the first moment without pending changes
    while True:
        states = await _ask(discovery, nodes)
        is_pending = any(pending for _, pending in states.values())
        if not target and not is_pending:
            target = max((epoch for epoch, _ in states.values()), default=1)
        nodes = [
            node
            for node, (epoch, pending) in states.items()
            if not target or epoch < target or pending
        ]
        waited = trio.current_time() - began
        if not nodes or waited > FOLLOW_TIMEOUT_SECONDS:
            return not is_pending
        await trio.sleep(min(max(waited / 2, MIN_POLL_SECONDS), MAX_POLL_SECONDS))


async def _ask(
    discovery: Discovery, nodes: list[UpstreamNode]
) -> dict[UpstreamNode, tuple[int, bool]]:
    """Return the epoch of each node that follows a catalog, and whether it has pending changes."""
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
