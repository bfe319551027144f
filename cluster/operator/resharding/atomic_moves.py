"""Moves slots by atomic slot migration (see `model/slot_jobs.py`).

A job keeps running after the tool that started it has exited. So the tool waits for the nodes'
existing jobs before it starts one. Ctrl-C cancels the tool's own jobs.

Each job costs the source a snapshot. A failed job restarts from scratch, and the source buffers all
writes during a job. So a job covers many slots, but not all the data of a large master.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import Final

import trio

from sentrio.cluster.operator.cli.display import Display, ProgressMeter
from sentrio.cluster.operator.model.errors import Failed
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.retries import FATAL, StaleTopology, classify
from sentrio.cluster.operator.model.slot_jobs import REDIS, VALKEY, Dialect, SlotJob
from sentrio.cluster.operator.model.topology import Member
from sentrio.cluster.operator.resharding.planning import split_groups
from sentrio.node.client.codec import Word
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.info import parse_info
from sentrio.node.protocol.slots import SLOTS

JOB_BYTES: Final = 1 << 30
"""The approximate amount of data that one migration job moves."""
MAX_JOBS: Final = 8
"""About how many migration jobs it may take to move all slots off one master. If a master has too
much data for that, its jobs are made larger than JOB_BYTES.
"""
MIN_POLL_INTERVAL_SECONDS: Final = 0.01
"""The interval at which the status of a new migration job is polled."""
POLL_INTERVAL_RATIO: Final = 0.02
"""The polling interval as a fraction of the migration job's age. The interval stays between
MIN_POLL_INTERVAL_SECONDS and MAX_POLL_INTERVAL_SECONDS.
"""
MAX_POLL_INTERVAL_SECONDS: Final = 0.1
ESTIMATE_INTERVAL_SECONDS: Final = 1.0
SAMPLE_SLOTS: Final = 64
"""How many slots' keys are counted on the target, to estimate the progress."""
MAX_RETRIES: Final = 3
"""Failed attempts after which a migration job is cancelled. Redis would retry indefinitely."""
CANCEL_TIMEOUT_SECONDS: Final = 5.0
"""How long cancelling a migration job may take."""

_OTHER_JOB: Final = ("already in progress", "already migrating")
_REFUSALS: Final = ("NOAUTH", "WRONGPASS", "NOPERM", "ERR unknown")
_NO_MEMORY: Final = "OOM"
_UNREADABLE: Final = "The target cannot read a value"
_NO_DATABASE: Final = "out of range"


class _AtomicMoveRefused(Exception):
    """The nodes refuse atomic migration. The slots can still be moved key by key."""


@dataclass(frozen=True, slots=True)
class _JobRoute:
    """The nodes between which slots move, and the dialect that they use."""

    dialect: Dialect
    source: Member
    target: Member

    @property
    def manager(self) -> Member:
        """The node that gets the commands to start and cancel a migration."""
        return self.target if self.dialect.on_target else self.source


class AtomicMover:
    """Moves slots between masters that support atomic slot migration."""

    def __init__(self, pool: NodePool, display: Display, meter: ProgressMeter) -> None:
        self._pool = pool
        self._display = display
        self._meter = meter
        # The pairs of source and target IDs between which slots must move key by key.
        self._refused: set[tuple[str, str]] = set()
        self._locks: dict[str, trio.Lock] = {}  # a lock for each node, by ID

    async def move(self, source: Member, target: Member, slots: Sequence[int]) -> list[int]:
        """Move the slots, and return those that have to move key by key.

        Raises StaleTopology, Failed, Unreachable.
        """
        dialect = await self._pool.find_dialect(source)
        if (
            dialect is None
            or dialect is not await self._pool.find_dialect(target)
            or (source.id, target.id) in self._refused
        ):
            return list(slots)
        if dialect is VALKEY and await self._may_confuse_databases(source, target):
            self._refused.add((source.id, target.id))
            self._display.warn(
                f"{source.name} has several databases, and Valkey 9.1 may put writes into another "
                f"database of {target.name} while slots move whole. The slots will be moved key "
                "by key."
            )
            return list(slots)
        route = _JobRoute(dialect, source, target)
        opened = source.view.own.migrating.keys() | target.view.own.importing.keys()
        closed = [slot for slot in slots if slot not in opened]
        # Slots in which the target already has keys must move key by key. In an atomic migration,
        # Redis would drop those keys, and Valkey 9.1 would crash.
        there = await self._pool.count_foreign_keys(target, closed, source.id)
        whole = [slot for slot in closed if slot not in there]
        left = [slot for slot in slots if slot in opened or slot in there]
        keys = await self._pool.count_own_keys(source, whole)
        groups = split_groups(whole, keys, SLOTS, await self._max_keys(source))
        for at, group in enumerate(groups):
            try:
                await self._move_group(route, group, keys)
            except _AtomicMoveRefused as refusal:
                self._refused.add((source.id, target.id))
                self._display.warn(f"{refusal}. The slots will be moved key by key.")
                return left + [slot for rest in groups[at:] for slot in rest]
        return left

    async def _may_confuse_databases(self, source: Member, target: Member) -> bool:
        """Return whether both nodes run Valkey, and the source has more than database 0.

        In that case, Valkey 9.1.0 and 9.1.2 put writes to database 0 into the last database of the
        snapshot. Empty databases count, since a client may write to one before the snapshot begins.
        """
        for member in (source, target):
            server = parse_info(await self._pool.call(member.address, "INFO", "server"))
            if "sentrio_version" in server:
                return False
        # Probe with SELECT, because CONFIG GET is often forbidden.
        reply, _ = await self._pool.pipeline(source.address, [["SELECT", 1], ["SELECT", 0]])
        return not (isinstance(reply, ErrorReply) and _NO_DATABASE in reply.text)

    async def _max_keys(self, source: Member) -> int:
        """Return the maximum number of keys per migration job, from the source's mean key size."""
        memory = parse_info(await self._pool.call(source.address, "INFO", "memory"))
        used = max(int(memory.get("used_memory", 0)), 1)
        return max(source.keys, 1) * max(JOB_BYTES, used // MAX_JOBS) // used + 1

    async def _move_group(
        self, route: _JobRoute, slots: list[int], keys: Mapping[int, int]
    ) -> None:
        """Move slots in one migration job. Raises _AtomicMoveRefused if the nodes refuse."""
        job = None
        async with self._reserved(route):
            while job is None:
                slots = await self._await_others(route, slots)
                if not slots:
                    return
                job = await self._run(route, slots, keys)
        if not job.has_succeeded:
            raise await self._explain(route, job)
        self._meter.add(keys=sum(keys.get(slot, 0) for slot in slots), slots=len(slots))

    @asynccontextmanager
    async def _reserved(self, route: _JobRoute) -> AsyncIterator[None]:
        """Hold both nodes' locks if they are Redis nodes, which run one migration at a time."""
        nodes = {route.source.id, route.target.id} if route.dialect.on_target else set()
        async with AsyncExitStack() as stack:
            for node_id in sorted(nodes):
                await stack.enter_async_context(self._locks.setdefault(node_id, trio.Lock()))
            yield

    async def _await_others(self, route: _JobRoute, slots: list[int]) -> list[int]:
        """Wait for running migration jobs, and return the ``slots`` that the source still owns.

        An earlier run of the tool may have started such jobs, even for the same slots.
        """
        if route.dialect.on_target:
            waited = await await_jobs(self._pool, [route.source, route.target], self._display)
        else:
            waited = await await_jobs(self._pool, [route.source], self._display, route.source.id)
        if not waited:
            return slots
        owned = (await self._pool.inspect(route.source.address)).me.slot_set
        left = [slot for slot in slots if slot in owned]
        self._meter.add(slots=len(slots) - len(left))
        return left

    async def _run(
        self, route: _JobRoute, slots: list[int], keys: Mapping[int, int]
    ) -> SlotJob | None:
        """Run a migration job to its end, and return it. Return None if another was running."""
        earlier = {job.id for job in await self._pool.list_jobs(route.manager)}
        words = route.dialect.start_words(slots, route.target.id)
        try:
            await self._pool.call(route.manager.address, *words)
            return await self._watch(route, earlier, slots, keys)
        except ErrorReply as error:
            if any(text in error.text for text in _OTHER_JOB):
                return None
            text = f"{route.manager.name}: {error.text}"
            raise (_AtomicMoveRefused if classify(error.text) == FATAL else StaleTopology)(
                text
            ) from None
        except KeyboardInterrupt, trio.Cancelled:
            with trio.move_on_after(CANCEL_TIMEOUT_SECONDS) as scope:
                scope.shield = True
                await self._cancel(route, earlier)
            raise

    async def _watch(
        self, route: _JobRoute, earlier: Collection[str], slots: list[int], keys: Mapping[int, int]
    ) -> SlotJob:
        """Poll until the new migration job (its ID is not in ``earlier``) ends, and return it."""
        databases = list(await self._pool.find_databases([route.source]))
        begin = estimated = trio.current_time()
        try:
            while True:
                interval = POLL_INTERVAL_RATIO * (trio.current_time() - begin)
                await trio.sleep(
                    min(max(MIN_POLL_INTERVAL_SECONDS, interval), MAX_POLL_INTERVAL_SECONDS)
                )
                jobs = await self._pool.list_jobs(route.manager)
                job = next((job for job in jobs if job.id not in earlier), None)
                if job is None:
                    raise StaleTopology(
                        f"{route.manager.name} has forgotten that slots were moving"
                    )
                if not job.is_active:
                    return job
                if await _cancel_if_stuck(self._pool, route.manager, job):
                    return job
                if trio.current_time() - estimated > ESTIMATE_INTERVAL_SECONDS:
                    moved = await self._estimate(route, databases, slots, keys)
                    self._meter.estimate(route.source.id, moved)
                    estimated = trio.current_time()
        finally:
            self._meter.estimate(route.source.id, 0)

    async def _estimate(
        self,
        route: _JobRoute,
        databases: Sequence[int],
        slots: Sequence[int],
        keys: Mapping[int, int],
    ) -> int:
        """Return about how many keys the target has received."""
        full = [slot for slot in slots if slot in keys]
        sample = full[:: len(full) // SAMPLE_SLOTS + 1]
        requests: list[list[Word]] = [["CLUSTER", "COUNTKEYSINSLOT", slot] for slot in sample]
        there = 0
        for database in databases:
            replies = await self._pool.pipeline(route.target.address, requests, database)
            there += sum(reply for reply in replies if isinstance(reply, int))
        expected = sum(keys[slot] for slot in sample)
        total = sum(keys[slot] for slot in full)
        return min(total, total * there // max(expected, 1))

    async def _cancel(self, route: _JobRoute, earlier: Collection[str]) -> None:
        """Cancel the new job (whose ID is not in ``earlier``), and wait until both nodes end it."""
        manager = route.manager
        try:
            jobs = [job for job in await self._pool.list_jobs(manager) if job.is_active]
            ours = next((job for job in jobs if job.id not in earlier), None)
            if ours is None:
                return
            if not route.dialect.on_target and any(
                job.source == manager.id and job is not ours for job in jobs
            ):
                self._display.warn(
                    f"{describe_job(ours)}. This goes on, since {manager.name} could only cancel "
                    "it together with others."
                )
                return
            await self._pool.call(manager.address, *route.dialect.cancel_words(ours))
            for member in (route.source, route.target):
                await self._await_end(member, ours.id)
        except (ErrorReply, Unreachable) as error:
            self._display.warn(f"The move of slots could not be cancelled, and may go on: {error}")
        else:
            self._display.say(
                f"Cancelled. {route.source.name} still has the {len(ours.slots)} slots that were "
                "moving."
            )

    async def _await_end(self, member: Member, job_id: str) -> None:
        while True:
            jobs = await self._pool.list_jobs(member)
            if not any(job.id == job_id and job.is_active for job in jobs):
                return
            await trio.sleep(MAX_POLL_INTERVAL_SECONDS)

    async def _explain(self, route: _JobRoute, job: SlotJob) -> Exception:
        """Return the exception for a migration job that has not succeeded."""
        reasons = [job.message]
        # The other node may have a more specific error.
        other = route.source if route.dialect.on_target else route.target
        reasons += [also.message for also in await self._pool.list_jobs(other) if also.id == job.id]
        text = (
            f"{len(job.slots)} slots are still on {route.source.name}. Their move to "
            f"{route.target.name} failed: {'; '.join(filter(None, reasons)) or job.state}"
        )
        if any(refusal in text for refusal in _REFUSALS):
            return _AtomicMoveRefused(text)
        is_final = job.was_cancelled or _NO_MEMORY in text or _UNREADABLE in text
        return Failed(text) if is_final else StaleTopology(text)


async def await_jobs(
    pool: NodePool,
    members: Sequence[Member],
    display: Display,
    source: str = "",
    slots: set[int] | None = None,
) -> bool:
    """Wait until these nodes have no active migration jobs. Return whether there were any.

    With ``source``, only jobs from the node with that ID count. With ``slots``, only jobs that move
    one of them count.
    """
    announced: set[str] = set()
    while True:
        waiting = False
        for member in members:
            for job in await pool.list_jobs(member):
                if not job.is_active or source not in ("", job.source):
                    continue
                if slots and slots.isdisjoint(job.slots):
                    continue
                if job.id not in announced:
                    announced.add(job.id)
                    display.say(f"{describe_job(job)} already. Waiting until that has ended.")
                if await _cancel_if_stuck(pool, member, job):
                    display.warn(f"Cancelled after {job.retries} attempts: {job.message}")
                else:
                    waiting = True
        if not waiting:
            return bool(announced)
        await trio.sleep(MAX_POLL_INTERVAL_SECONDS)


async def _cancel_if_stuck(pool: NodePool, member: Member, job: SlotJob) -> bool:
    """Cancel a migration job that has used up its retries. Return whether it was cancelled."""
    if not job.will_retry or job.retries < MAX_RETRIES:
        return False
    await pool.call(member.address, *REDIS.cancel_words(job))
    return True


def describe_job(job: SlotJob) -> str:
    """Describe a slot migration job in a sentence without the final period."""
    return f"{job.source[:8]} is moving {len(job.slots)} slots to {job.target[:8]}"
