"""Moves hot slots that transactions keep using together to one shard (`router-colocation`).

Such transactions then run on one node, in one round trip. The idea comes from Clay (Serafini and
others, 2016). A move is an ordinary atomic slot migration, so it is as safe as a move by an
operator, and it does not depend on the router once it has begun. A master that fills up gives the
slots back (`cluster/managed/slot_returns.py`).

An operator's changes take priority. Slots move only if two surveys in a row have found the same
layout, no other migration, and all shards serving. A shard can also suspend colocation for its own
slots (`cluster/protocol/colocation.py`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

import trio

from sentrio.cluster.placement.colocation import (
    EXPORT_INTERVAL_SECONDS_PER_GB,
    MasterState,
    choose_target,
)
from sentrio.cluster.placement.memory import ShardMemory
from sentrio.cluster.protocol.colocation import SUSPENSION_FIELD
from sentrio.cluster.protocol.slot_moves import FINAL, SUCCESS, combine_ranges
from sentrio.cluster.router.execution.affinity import (
    MAX_GROUP_SLOTS,
    Affinity,
    SlotGroup,
    extend_group,
)
from sentrio.cluster.router.upstream.discovery import Discovery
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.node.client.codec import Reply, parse_pairs, raise_if_error
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.info import parse_info
from sentrio.node.client.topology import NodeLine
from sentrio.node.protocol.slots import SLOTS

WINDOW_SECONDS: Final = 1.0
MAX_PAUSE_WINDOWS: Final = 60  # the longest backoff after attempts that move nothing
MIN_STAY_SECONDS: Final = 300  # how long a slot stays in place after any migration
MAX_REMEMBERED_GROUPS: Final = 64
MAX_CANDIDATES: Final = 8  # the number of slot groups that one attempt considers


@dataclass(frozen=True, slots=True)
class _MasterReport:
    """A master's own line of CLUSTER NODES, its INFO, and its CLUSTER GETSLOTMIGRATIONS.

    ``is_suspended`` is whether its shard suspends colocation.
    """

    line: NodeLine
    info: dict[str, str]
    moves: list[dict[str, Reply]]
    is_suspended: bool

    def is_settled(self, earlier: _MasterReport | None) -> bool:
        """Return whether the master is serving, and its slots are stable.

        It must have the same slots as in ``earlier``, and no migration in progress.
        """
        line = self.line
        return (
            earlier is not None
            and (line.id, line.slots) == (earlier.line.id, earlier.line.slots)
            and not (line.migrating or line.importing)
            and all(move["state"] in FINAL for move in self.moves)
            and self.info.get("sync_state") == "serving"
        )

    def summarize(self, earlier: _MasterReport) -> MasterState:
        """Return the master's state, with its load since ``earlier``."""
        now = self._read_clock()
        memory = ShardMemory.from_info(self.info)
        interval = EXPORT_INTERVAL_SECONDS_PER_GB * memory.used / 1e9
        arrived, may_export = 0, True
        for move in self.moves:
            age = now - move["last_update_time"]
            if move["operation"] == "EXPORT":
                # Wait longer after a failed migration, since its cause would probably stop the next
                # one too.
                may_export &= age >= (interval if move["state"] == SUCCESS else MIN_STAY_SECONDS)
            elif move["state"] == SUCCESS and age < MIN_STAY_SECONDS:
                bounds = [each.split("-") for each in move["slot_ranges"].split()]
                arrived |= combine_ranges([(int(first), int(last)) for first, last in bounds])
        elapsed = max(now - earlier._read_clock(), WINDOW_SECONDS)
        load = (self._read_processor_time() - earlier._read_processor_time()) / elapsed
        line = self.line
        return MasterState(line.id, line.slots, arrived, may_export, load, memory)

    def _read_clock(self) -> float:
        return int(self.info["server_time_usec"]) / 1e6

    def _read_processor_time(self) -> float:
        return float(self.info["used_cpu_user"]) + float(self.info["used_cpu_sys"])


class _Schedule:
    """Exponential backoff for colocation attempts that move nothing.

    Time is counted in sampling windows of WINDOW_SECONDS each. ``earlier`` has the masters' reports
    from the previous window, or is empty.
    """

    def __init__(self) -> None:
        self.earlier: dict[UpstreamNode, _MasterReport] = {}
        self._pause = self._elapsed = 0  # both in sampling windows since the last attempt

    def end_window(self, has_groups: bool) -> bool:
        """Count one elapsed sampling window, and return whether to query the masters now.

        ``has_groups`` says whether any slots that are used together are on different shards.
        """
        self._elapsed += 1
        if has_groups and self._elapsed > self._pause:
            return True
        self.earlier = {}
        return False

    def end_attempt(self, has_moved: bool) -> None:
        """Begin the pause before the next attempt."""
        self._pause = 0 if has_moved else min(2 * self._pause + 1, MAX_PAUSE_WINDOWS)
        self._elapsed = 0
        self.earlier = {}


class Colocation:
    """Moves slots that are used together to one shard, based on the router's request samples.

    Its task runs only while there are samples. ``moved_slots`` counts the slots whose move it has
    started.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        discovery: Discovery,
        affinity: Affinity,
        start: Callable[[Callable[[], Awaitable[None]]], None],
    ) -> None:
        self.moved_slots = 0
        self._dispatcher = dispatcher
        self._discovery = discovery
        self._affinity = affinity
        self._start = start
        self._config = dispatcher.engine.config
        self._log = dispatcher.engine.log
        self._is_running = False
        self._has_warned = False
        # The groups of slots that were recently moved to one shard. Their requests no longer cross
        # shards and so are not sampled, but these groups must not be split to colocate another
        # group.
        self._colocated: deque[SlotGroup] = deque(maxlen=MAX_REMEMBERED_GROUPS)

    def tick(self) -> None:
        """Start the colocation task if there are samples of cross-shard requests."""
        if self._affinity.samples and not self._is_running:
            self._is_running = True
            self._start(self._watch)

    async def _watch(self) -> None:
        """Evaluate the sampled requests every WINDOW_SECONDS, until there are no new samples."""
        schedule = _Schedule()
        try:
            while True:
                await trio.sleep(WINDOW_SECONDS)
                is_idle = not self._affinity.samples
                groups = self._find_split_groups()
                if is_idle:
                    return
                if schedule.end_window(bool(groups)):
                    await self._attempt(groups, schedule)
        finally:
            self._is_running = False

    async def _attempt(self, groups: list[SlotGroup], schedule: _Schedule) -> None:
        """Query the masters, and try to move one of the slot ``groups`` to a single shard.

        A move needs the masters' reports from two consecutive calls, so the first call only stores
        them.
        """
        try:
            reports = await self._survey()
            if schedule.earlier:
                schedule.end_attempt(await self._move_any(groups, schedule.earlier, reports))
            else:
                schedule.earlier = reports
        except (Unreachable, ErrorReply) as error:
            self._note_failure(error)
            schedule.end_attempt(False)

    def _find_split_groups(self) -> list[SlotGroup]:
        """End the sampling window, and return the hot slot groups that span several shards."""
        groups = self._affinity.end_window(self._config.integer("router-colocation-threshold"))
        if not self._config.boolean("router-colocation"):
            return []
        owners = self._dispatcher.slots.owners
        related = [*groups, *self._colocated]
        split = [
            extend_group(group, related)
            for group in groups
            if len(group) <= MAX_GROUP_SLOTS and len({owners[slot] for slot in group}) > 1
        ]
        return list(dict.fromkeys(split))[:MAX_CANDIDATES]

    async def _call(self, node: UpstreamNode, *words: str) -> Reply:
        return raise_if_error(await self._discovery.find_probe(node).call(words))

    async def _survey(self) -> dict[UpstreamNode, _MasterReport]:
        """Return a report from each master. Raises Unreachable and ErrorReply."""
        reports: dict[UpstreamNode, _MasterReport] = {}
        for _, node in self._dispatcher.slots.masters():
            view, _, about = await self._discovery.find_probe(node).refresh()
            info = await self._call(node, "INFO", "server", "memory", "cpu", "replication")
            moves = await self._call(node, "CLUSTER", "GETSLOTMIGRATIONS")
            reports[node] = _MasterReport(
                view.own,
                parse_info(info),
                [*map(parse_pairs, moves)],
                bool(about.get(SUSPENSION_FIELD)),
            )
        return reports

    async def _move_any(
        self,
        groups: list[SlotGroup],
        earlier: dict[UpstreamNode, _MasterReport],
        reports: dict[UpstreamNode, _MasterReport],
    ) -> bool:
        """Start colocating the first slot group that may move, and return whether there was one."""
        if not all(report.is_settled(earlier.get(node)) for node, report in reports.items()):
            return False
        masters = {node: report.summarize(earlier[node]) for node, report in reports.items()}
        if sum(master.slots.bit_count() for master in masters.values()) != SLOTS:
            self._discovery.refresh_soon()  # the router does not know all masters
            return False
        for group in groups:
            held = {
                node: slots
                for node, master in masters.items()
                if (slots := [slot for slot in sorted(group) if master.slots >> slot & 1])
            }
            if any(reports[node].is_suspended for node in held):
                continue
            sizes: dict[int, int] = {}
            for node, slots in held.items():
                reply = await self._call(node, "CLUSTER", "SLOT_MEMORY", *map(str, slots))
                sizes |= zip(slots, reply, strict=True)
            target = choose_target(sizes, list(masters.values()))
            if target is not None:
                for node, slots in held.items():
                    if masters[node] is not target:
                        await self._move(node, slots, target.node_id)
                self._colocated.append(group)
                return True
        return False

    async def _move(self, source: UpstreamNode, slots: list[int], target_id: str) -> None:
        bounds = [str(slot) for slot in slots for _ in ("first", "last")]
        await self._call(
            source, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *bounds, "NODE", target_id, "AUTOMATIC"
        )
        self.moved_slots += len(slots)
        self._log.notice(
            f"Moving the slots {', '.join(map(str, slots))} from {source} to node {target_id}, "
            "because requests keep using them with its slots (router-colocation)"
        )

    def _note_failure(self, error: Exception) -> None:
        """Warn once about a missing permission. Other failures only delay the next attempt."""
        if isinstance(error, ErrorReply) and error.code == "NOPERM" and not self._has_warned:
            self._has_warned = True
            self._log.warning(
                f"Hot slots cannot be moved to one shard: {error.text}. Give the router's user "
                "that right, or set `router-colocation no`."
            )
