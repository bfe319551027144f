"""Gives back the slots that colocation has brought here, when this shard fills up.

The master does this itself, because it is the first to see its memory grow, and there is only one
of it, however many routers come and go. The slots' home shards are part of the slot table, so they
survive restarts and failovers. `cluster/placement/colocation.py` has the rules.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.member.slot_keys import slot_index
from sentrio.cluster.member.slot_moves.dialer import MigrationDialer, Rejected
from sentrio.cluster.placement.colocation import (
    CROWDED_BELOW,
    EXPORT_INTERVAL_SECONDS_PER_GB,
    is_crowded,
    plan_returns,
)
from sentrio.cluster.placement.memory import MAX_SIZE_SAMPLES, ShardMemory
from sentrio.cluster.protocol.slot_moves import RETURN
from sentrio.cluster.protocol.state import ClusterNode
from sentrio.node.client.codec import encode_requests
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.info import parse_info
from sentrio.node.engine.component import MAX_IDLE_SECONDS
from sentrio.node.protocol.slots import find_ranges, format_slots
from sentrio.node.server.tasks import TaskComponent
from sentrio.node.server.waiting import wait_for_script
from sentrio.node.system.usage import total_memory

if TYPE_CHECKING:
    from sentrio.cluster.managed.component import ManagedCluster
    from sentrio.node.server.server import Server

# The master tries again after this time, or as soon as its usage has grown by RETRY_GROWTH.
MIN_RETRY_SECONDS: Final = 5
RETRY_GROWTH: Final = 0.02
SURVEY_TIMEOUT_SECONDS: Final = 2.0


class SlotReturns(TaskComponent):
    """Watches this master's memory while it has slots whose home is another shard."""

    follows_load = True

    def __init__(self, server: Server, cluster: ManagedCluster) -> None:
        super().__init__(server.engine)
        self._server = server
        self._cluster = cluster
        self._shard = cluster.machine.shard
        self._dialer = MigrationDialer(server, cluster.state)
        self._is_running = False
        self._retry_at_ns = 0
        self._lowest_usage = 0.0  # since the last attempt

    def idle_time(self) -> float:
        return MAX_IDLE_SECONDS

    def tick(self, now_ns: int) -> None:
        if not self._shard.homes or self._is_running:
            return
        memory = self._measure()
        self._lowest_usage = min(self._lowest_usage, memory.usage)
        is_due = now_ns >= self._retry_at_ns or memory.usage >= self._lowest_usage + RETRY_GROWTH
        if is_due and 1 - memory.usage < CROWDED_BELOW and self._may_export():
            seconds = max(MIN_RETRY_SECONDS, EXPORT_INTERVAL_SECONDS_PER_GB * memory.used / 1e9)
            self._retry_at_ns, self._lowest_usage = now_ns + int(seconds * 1e9), memory.usage
            self._is_running = self.spawn(self._attempt)

    def _measure(self) -> ShardMemory:
        """Return the memory without the clients' buffers, whose bursts should move no slots."""
        engine = self.engine
        data = engine.keyspace.used_memory - engine.keyspace.trash.memory
        limit = engine.config.integer("maxmemory") or total_memory()
        return ShardMemory(data + engine.command_log.measure_backlog()[0], limit)

    def _may_export(self) -> bool:
        """Return whether this node is the master, and has only the keys of slots that stay."""
        cluster, state = self._cluster, self._cluster.state
        return (
            self._shard.is_registered
            and state.myself.is_master
            and not (state.migrating or state.importing or self._shard.assignments)
            and not cluster.machine.slot_moves.any_in_progress
            and not cluster.contents.used(state.stale_slots)
        )

    async def _attempt(self) -> None:
        others = await self._survey()
        if is_crowded(self._measure(), others.values()):
            homes = dict(self._shard.homes)
            sizes = {int(slot): await self._measure_slot(int(slot)) for slot in homes}
            if self._may_export() and homes == self._shard.homes:
                self._return_slots(sizes, others)
        self._is_running = False

    async def _survey(self) -> dict[ClusterNode, ShardMemory]:
        """Return the memory of the other masters with slots that answer in time."""
        state = self._cluster.state
        found: dict[ClusterNode, ShardMemory] = {}

        async def ask(node: ClusterNode) -> None:
            with suppress(Rejected):
                request = encode_requests([("INFO", "memory")])
                reply = await self._dialer.call(node, request, "target")
                if not isinstance(reply, ErrorReply):
                    found[node] = ShardMemory.from_info(parse_info(reply))
                elif reply.code == "NOPERM":
                    self._server.log.warning(
                        f"Colocated slots cannot return to node {node.name}: {reply.text}. Give "
                        "`masteruser` that right."
                    )

        with trio.move_on_after(SURVEY_TIMEOUT_SECONDS):
            async with trio.open_nursery() as nursery:
                for node in state.masters():
                    if node.slot_count and not node.failed and not self._shard.is_sibling(node):
                        nursery.start_soon(ask, node)
        return found

    async def _measure_slot(self, slot: int) -> int:
        await trio.lowlevel.checkpoint()
        await wait_for_script(self.engine)
        indexes = [slot_index(db) for db in self.engine.keyspace.databases if db.count]
        return sum(index.allocated_size(slot, MAX_SIZE_SAMPLES) for index in indexes)

    def _return_slots(self, sizes: dict[int, int], others: dict[ClusterNode, ShardMemory]) -> None:
        cluster, myself = self._cluster, self._cluster.state.myself
        shards = {node.shard: memory for node, memory in others.items()}
        shards[myself.shard] = own = self._measure()
        homes = {int(slot): home for slot, home in self._shard.homes.items()}
        # A master without slots would become a replica.
        moves = plan_returns(shards, myself.shard, homes, sizes)[: myself.slot_count - 1]
        for shard, node in {node.shard: node for node in others}.items():
            if slots := sum(1 << move.slot for move in moves if move.target == shard):
                self._server.log.notice(
                    f"Moving the colocated slots {format_slots(slots)} to node {node.name}, "
                    f"because this node uses {own.usage:.0%} of its memory"
                )
                ranges = list(find_ranges(slots))
                cluster.machine.slot_moves.export(ranges, node, cluster.now(), cause=RETURN)
        cluster.settle()
        self._server.end_idling()
