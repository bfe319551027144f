"""A cluster-aware client that sends each request to the current master of a shard."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Sequence
from typing import Final

import trio

from sentrio.cluster.machine.slots import key_slot
from sentrio.cluster.operator.chaos.history import MasterChange
from sentrio.cluster.operator.deployment.errors import Refused
from sentrio.cluster.operator.deployment.node_pool import NodePool
from sentrio.cluster.operator.deployment.topology import Topology
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply, Request
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.topology import View

MAX_REDIRECTS: Final = 5
REFRESH_INTERVAL_SECONDS: Final = 0.5
MIN_REFRESH_INTERVAL_SECONDS: Final = 0.1
"""The interval between topology refreshes while requests are failing."""


class NotExecuted(Exception):
    """The operation was certainly not executed."""


class OutcomeUnknown(Exception):
    """The operation may have been executed, or may still be."""


def find_tag(slots: Iterable[int]) -> str:
    """Return a hash tag whose slot is one of these."""
    wanted = frozenset(slots)
    return next(str(n) for n in itertools.count() if key_slot(b"%d" % n) in wanted)


def choose_owner(views: Iterable[View], slot: int) -> tuple[int, Address] | None:
    """Return the config epoch and address of the slot's owner, or None if no view has one.

    If the views disagree, the claim with the highest epoch wins.
    """
    claims = [
        (line.epoch, line.address)
        for view in views
        for line in view.lines.values()
        if slot in line.slot_set and line.is_usable
    ]
    return max(claims, key=lambda claim: claim[0], default=None)


class ShardClient:
    """Sends requests to the shards of a cluster, following failovers and redirects.

    A shard is identified by its index among the initial masters, sorted by address. ``tags`` has
    one hash tag per shard; the shard's master is whichever node owns that tag's slot. ``failovers``
    lists the changes of master seen so far. ``view_timeout`` is how many seconds a node may take to
    report its view.
    """

    def __init__(self, pool: NodePool, topology: Topology, view_timeout: float) -> None:
        self._pool = pool
        self._view_timeout = view_timeout
        masters = [member for member in topology.masters() if member.me.slots]
        self.tags = [find_tag(member.me.slot_set) for member in masters]
        self.slots = [key_slot(tag.encode()) for tag in self.tags]
        self.failovers: list[MasterChange] = []
        self._owners = [member.address for member in masters]
        self._known = [(member.me.epoch, member.address) for member in masters]
        self._addresses = {member.address for member in topology.members.values()}
        self._views: dict[Address, View] = {}
        self._refresh_requested = trio.Event()

    @property
    def owners(self) -> list[Address]:
        """The last known master of each shard."""
        return list(self._owners)

    async def follow(self, start: float) -> None:
        """Update the owners forever. The times of failovers are relative to ``start``."""
        while True:
            await self.refresh(start)
            self._refresh_requested = trio.Event()
            with trio.move_on_after(REFRESH_INTERVAL_SECONDS):
                await self._refresh_requested.wait()
                await trio.sleep(MIN_REFRESH_INTERVAL_SECONDS)

    async def refresh(self, start: float) -> None:
        """Ask all known nodes for their views, and update the owners."""
        async with trio.open_nursery() as nursery:
            for address in self._addresses:
                nursery.start_soon(self._fetch_view, address)
        seen = {
            line.address
            for view in self._views.values()
            for line in view.lines.values()
            if line.is_usable
        }
        self._addresses = seen or self._addresses
        for shard, slot in enumerate(self.slots):
            found = choose_owner(self._views.values(), slot)
            if found is None:
                continue
            epoch, address = self._known[shard]
            if found[0] >= epoch and found[1] != address:
                now = trio.current_time() - start
                self.failovers.append(MasterChange(shard, now, str(address), str(found[1])))
            if found[0] >= epoch:
                self._known[shard] = found
                self._owners[shard] = found[1]

    async def _fetch_view(self, address: Address) -> None:
        try:
            self._views[address] = (await self._pool.inspect(address, self._view_timeout)).view
        except (Unreachable, Refused):
            self._views.pop(address, None)

    async def call(self, shard: int, requests: Sequence[Request]) -> list[Reply]:
        """Send a pipeline for the keys of one shard. The first reply determines the outcome.

        Raises NotExecuted if the first request got an error reply or no node could be reached, and
        OutcomeUnknown if the connection failed after the requests were sent.
        """
        address = self._owners[shard]
        asking: list[Request] = []
        for _ in range(MAX_REDIRECTS):
            replies = await self._send(address, [*asking, *requests])
            reply = replies[len(asking)]
            if not isinstance(reply, ErrorReply):
                return replies[len(asking) :]
            if reply.code not in ("MOVED", "ASK"):
                self._refresh_requested.set()
                raise NotExecuted(reply.text)
            host, _, port = reply.text.split(" ")[2].rpartition(":")
            address = Address(host or address.host, int(port))
            asking = [["ASKING"]] if reply.code == "ASK" else []
            if reply.code == "MOVED":
                self._owners[shard] = address
        raise NotExecuted("too many redirections")

    async def _send(self, address: Address, requests: Sequence[Request]) -> list[Reply]:
        async with self._pool.connected(address) as connection:
            try:
                await connection.connect()
            except Unreachable as error:
                self._refresh_requested.set()
                raise NotExecuted(str(error)) from None
            try:
                return await connection.pipeline(requests)
            except Unreachable as error:
                self._refresh_requested.set()
                raise OutcomeUnknown(str(error)) from None
