"""Finds the replication offsets and the slots that all masters have at one instant.

The masters are read while writes are paused as for a backup (:mod:`..backup.write_pause`). No
transaction is then half committed, no slot is changing its owner, and a successful end of the pause
confirms that no failover can roll the offsets back.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import trio

from sentrio.cluster.operator.archive.times import read_clock
from sentrio.cluster.operator.backup.attempts import Unavailable, gather
from sentrio.cluster.operator.backup.instant import COOLDOWN_FACTOR
from sentrio.cluster.operator.backup.servers import ShardMaster
from sentrio.cluster.operator.backup.write_pause import WritePause
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.codec import Reply, Request, raise_if_error
from sentrio.node.client.info import parse_info
from sentrio.node.client.topology import parse_view
from sentrio.node.protocol.slots import ALL_SLOTS

MIN_PAUSE_LIMIT_SECONDS: Final = 0.25
"""A write pause may last this long, or twice as long as the previous pause if that is more. The low
limit keeps a stalled master from blocking writes for long. The doubling lets a large or busy
cluster still get its restore points.
"""


class ShardPosition(NamedTuple):
    """A master's replication ID (``history``), replication offset and slots.

    ``slots`` is a bitmap of the slots that the master owns, and ``importing`` of the slots that are
    moving to it key by key. ``memory_limit`` is its `maxmemory`.
    """

    history: str
    offset: int
    slots: int
    importing: int
    memory_limit: int


class PositionReader:
    """Reads the :class:`ShardPosition` of all masters at one instant, for a restore point.

    Writes are paused for at most ``max_pause`` seconds at a time. ``clock`` returns Unix
    milliseconds.
    """

    def __init__(
        self, pool: NodePool, max_pause: float, clock: Callable[[], int] = read_clock
    ) -> None:
        self._clock = clock
        self._next_pause_at = trio.current_time()
        self._pool = pool
        self._max_pause = max_pause
        self._paused_seconds = 0.0
        self._previous: list[ShardPosition] = []

    async def read(self, masters: Sequence[ShardMaster]) -> tuple[int, list[ShardPosition]]:
        """Return a time in Unix milliseconds, and the position of each master at that time.

        Raises errors of :func:`..backup.attempts.is_transient`, possibly in an exception group.
        """
        while True:
            # Read the positions without pausing writes first. If nothing has changed, no pause is
            # needed. And if a master is unresponsive, this read fails before the other masters are
            # paused.
            time = self._clock()
            positions = _parse(masters, await gather(self._ask, masters))
            if positions == self._previous or trio.current_time() >= self._next_pause_at:
                break
            await trio.sleep_until(self._next_pause_at)
        if positions == self._previous:
            # Nothing seems to have changed, but confirm that each node is still the master. A
            # deposed master's offset would also stay the same, while its successor accepts writes.
            await gather(lambda pair: self._confirm(*pair), zip(masters, positions, strict=True))
        elif masters[0].member is None:
            time = self._clock()
            await self._confirm(masters[0], positions[0])
        else:
            time, positions = await self._read_paused(masters)
        self._previous = positions
        return time, positions

    async def _read_paused(self, masters: Sequence[ShardMaster]) -> tuple[int, list[ShardPosition]]:
        async def ask_all() -> tuple[list[list[Reply]], int]:
            return await gather(self._ask, masters), self._clock()

        limit = max(MIN_PAUSE_LIMIT_SECONDS, 2 * self._paused_seconds)
        pause = WritePause(self._pool, masters, min(limit, self._max_pause))
        try:
            replies, time = await pause.run(ask_all)
        finally:
            self._paused_seconds = pause.seconds
            self._next_pause_at = trio.current_time() + COOLDOWN_FACTOR * pause.seconds
        return time, _parse(masters, replies)

    async def _confirm(self, master: ShardMaster, position: ShardPosition) -> None:
        """Check that ``master`` is still the master at ``position``. Raises Unavailable if not.

        DBSIZE acts as a barrier. Like any read under synchronous replication, it is answered only
        when the earlier writes are committed and the master holds its lease.
        """
        replies = await self._pool.pipeline(master.address, [["DBSIZE"], ["INFO", "replication"]])
        _, info = map(raise_if_error, replies)
        fields = parse_info(info)
        if (fields["role"], fields["master_replid"]) != ("master", position.history):
            raise Unavailable(f"{master.name} has been replaced")

    async def _ask(self, master: ShardMaster) -> list[Reply]:
        requests: list[Request] = [["INFO", "replication", "memory"]]
        if master.member is not None:
            requests.append(["CLUSTER", "NODES"])
        return await self._pool.send_repeatable(master.address, requests)


def _parse(masters: Sequence[ShardMaster], replies: Sequence[list[Reply]]) -> list[ShardPosition]:
    """Return the masters' positions.

    Raises Unavailable unless each assigned slot is claimed by exactly one master.
    """
    positions = []
    assigned = claimed = 0
    for master, (replication, *nodes) in zip(masters, replies, strict=True):
        info = parse_info(raise_if_error(replication))
        if info["role"] != "master":
            raise Unavailable(f"{master.name} is no longer a master")
        slots, importing = ALL_SLOTS, 0
        if nodes:
            view = parse_view(raise_if_error(nodes[0]))
            if view.own.id != master.node_id:
                raise Unavailable(f"Another node has taken the address of {master.name}")
            slots, importing = view.own.slots, sum(1 << slot for slot in view.own.importing)
            for line in view.lines.values():
                assigned |= line.slots
        if slots & claimed:
            raise Unavailable("Slots are changing their owner")
        claimed |= slots
        offset, limit = int(info["master_repl_offset"]), int(info.get("maxmemory", 0))
        positions.append(ShardPosition(info["master_replid"], offset, slots, importing, limit))
    if assigned & ~claimed:
        raise Unavailable("Slots are changing their owner")
    return positions
