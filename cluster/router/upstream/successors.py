"""Finds the replica that has replaced an unreachable master, by asking that replica itself.

In a cluster whose nodes are not all linked to each other, the other nodes learn of a promotion only
from the sentinels' catalog. That takes several times as long as the promotion.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Final

import trio

from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.probe import UpstreamProbe
from sentrio.node.client.codec import parse_pairs
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.topology import NodeLine

MIN_POLL_SECONDS: Final = 0.01
MAX_POLL_SECONDS: Final = 0.5
POLL_BACKOFF: Final = 0.1  # the poll interval, as a fraction of the time spent polling so far


class Successors:
    """Tracks replica promotions that the router's last view of the cluster does not show yet."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        find_probe: Callable[[UpstreamNode], UpstreamProbe],
        start: Callable[[Callable[[], Awaitable[None]]], None],
    ) -> None:
        self._dispatcher = dispatcher
        self._find_probe = find_probe
        self._start = start
        # For each master in the last CLUSTER NODES reply: its CLUSTER NODES line, and its replicas.
        self._shards: dict[UpstreamNode, tuple[NodeLine, list[UpstreamNode]]] = {}
        # By former master: its successor, and the config epoch of the successor.
        self._found: dict[UpstreamNode, tuple[UpstreamNode, int]] = {}
        self._asked: set[UpstreamNode] = set()  # the replicas that are being polled

    def note_view(self, lines: Sequence[NodeLine], nodes: Mapping[str, UpstreamNode]) -> None:
        """Record new CLUSTER NODES lines, and forget the promotions that they already show.

        ``nodes`` maps node IDs to nodes.
        """
        self._shards = {
            nodes[line.id]: (line, []) for line in lines if line.slots and line.id in nodes
        }
        for line in lines:
            if line.id in nodes and (master := nodes.get(line.master)) in self._shards:
                self._shards[master][1].append(nodes[line.id])
        self._found = {
            master: (successor, epoch)
            for master, (successor, epoch) in self._found.items()
            if master in self._shards
            and self._shards[master][0].epoch < epoch
            and not _is_unreachable(successor)
        }

    def resolve(self, master: UpstreamNode) -> UpstreamNode:
        """Return the replica that is known to have replaced a master, or else the master."""
        return self._found[master][0] if master in self._found else master

    def search(self) -> None:
        """Begin to poll the replicas of the masters that cannot be reached."""
        for master in filter(_is_unreachable, self._shards):
            self.poll_replicas(master)

    def poll_replicas(self, master: UpstreamNode) -> None:
        """Ask a master's replicas for their roles, and repeat while the master is unreachable."""
        for replica in self._shards[master][1] if self._lacks_successor(master) else ():
            if replica not in self._asked:
                self._asked.add(replica)
                self._start(partial(self._poll, master, replica))

    def _lacks_successor(self, master: UpstreamNode) -> bool:
        return master in self._shards and master not in self._found

    async def _poll(self, master: UpstreamNode, replica: UpstreamNode) -> None:
        began = trio.current_time()
        while self._lacks_successor(master):
            with contextlib.suppress(Unreachable):
                await self._ask(master, replica)
            interval = (trio.current_time() - began) * POLL_BACKOFF
            await trio.sleep(min(max(interval, MIN_POLL_SECONDS), MAX_POLL_SECONDS))
            if not _is_unreachable(master):
                break
        self._asked.remove(replica)

    async def _ask(self, master: UpstreamNode, replica: UpstreamNode) -> None:
        probe = self._find_probe(replica)
        # HELLO shows the role, needs no permission, and has a far shorter reply than CLUSTER NODES.
        hello = await probe.call(["HELLO"])
        if isinstance(hello, ErrorReply) or parse_pairs(hello)["role"] != "master":
            return
        own = (await probe.refresh())[0].own
        if not self._lacks_successor(master):
            return
        line = self._shards[master][0]
        if own.slots & line.slots and own.epoch > line.epoch:
            self._found[master] = replica, own.epoch
            dispatcher = self._dispatcher
            dispatcher.slots.slotless_nodes = [
                n for n in dispatcher.slots.slotless_nodes if n is not replica
            ]
            dispatcher.slots.assign(
                [replica if n is master else n for n in dispatcher.slots.owners]
            )
            dispatcher.flush()


def _is_unreachable(node: UpstreamNode) -> bool:
    return node.is_lost or node.silent_since_ns != 0
