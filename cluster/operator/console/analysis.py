"""Finds the biggest and the hottest keys, and adds up memory by prefix.

An analysis scans one master after another in small batches, and leaves each node idle for as long
as a batch took. Its results grow while it runs.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

import trio

from sentrio.cluster.operator.console.jobs import BackgroundJob, JobSlot
from sentrio.cluster.operator.console.keyspace import (
    KeyBrowser,
    KeyRef,
    ScanPosition,
    check_replies,
)
from sentrio.cluster.operator.model.colocation import suspend_colocation
from sentrio.cluster.operator.model.errors import Failed
from sentrio.cluster.operator.observer.survey import NodeStatus
from sentrio.node.client.codec import Reply, parse_pairs
from sentrio.node.client.errors import ErrorReply

BATCH_KEYS: Final = 200
TOP_KEYS: Final = 15
MAX_PREFIXES: Final = 10_000
MAX_PREFIX_BYTES: Final = 100
TRACKING_SECONDS: Final = 3


class RankedKey(NamedTuple):
    """A key and the number by which it is ranked, such as its size in bytes."""

    figure: int
    key: KeyRef


class PrefixUsage(NamedTuple):
    """The count and total memory of the keys with one prefix.

    An empty ``name`` stands for the keys without a prefix, and for prefixes beyond MAX_PREFIXES.
    """

    name: bytes
    keys: int
    memory: int


class KeyAnalysis:
    """The results of one user's latest key analyses, which run as jobs in ``slot``.

    ``biggest`` ranks keys by their size in bytes. ``hottest`` ranks them by microseconds of CPU
    time if ``is_timed``, and otherwise by their LFU counters. Each list is None until its analysis
    has been started.
    """

    def __init__(self, keyspace: KeyBrowser, slot: JobSlot) -> None:
        self.slot = slot
        self.biggest: list[RankedKey] | None = None
        self.hottest: list[RankedKey] | None = None
        self.is_complete = False  # whether all keys have been measured
        self.is_timed = False
        self.database = 0
        self._keyspace = keyspace
        self._keys: Counter[bytes] = Counter()
        self._memory: Counter[bytes] = Counter()

    @property
    def totals(self) -> PrefixUsage:
        """The number and total memory of the keys measured so far."""
        return PrefixUsage(b"", self._keys.total(), self._memory.total())

    @property
    def prefixes(self) -> list[PrefixUsage]:
        """The prefixes that take the most memory. A prefix ends with the first colon."""
        return [
            PrefixUsage(name, self._keys[name], n) for name, n in self._memory.most_common(TOP_KEYS)
        ]

    def measure_memory(self, database: int) -> None:
        """Start a job that measures the memory of every key in a database. Raises Refused."""
        self._start("Measuring memory", partial(self._measure_memory, database))

    def find_hot_keys(self, database: int) -> None:
        """Start a job that finds the most used keys. Raises Refused."""
        self._start("Finding hot keys", partial(self._find_hot_keys, database))

    def _start(self, title: str, analyze: Callable[[BackgroundJob], Awaitable[None]]) -> None:
        async def work(job: BackgroundJob) -> None:
            entry = next((master.address for master in self._keyspace.masters), None)
            async with suspend_colocation(self._keyspace.pool, entry):
                await analyze(job)

        self.slot.start(title, work)

    async def _measure_memory(self, database: int, job: BackgroundJob) -> None:
        self.biggest, self.database, self.is_complete = [], database, False
        self._keys, self._memory = Counter(), Counter()
        async for batch in self._measure_all(database, job, "MEMORY", "USAGE"):
            self.biggest = heapq.nlargest(TOP_KEYS, {*self.biggest, *batch})
            for memory, key in batch:
                prefix = key.name[: key.name.find(b":", 0, MAX_PREFIX_BYTES) + 1]
                if len(self._keys) >= MAX_PREFIXES and prefix not in self._keys:
                    prefix = b""
                self._keys[prefix] += 1
                self._memory[prefix] += memory
        self.is_complete = True

    async def _measure_all(
        self, database: int, job: BackgroundJob, *command: str
    ) -> AsyncIterator[list[RankedKey]]:
        """Send a command for each key, and yield the replies in batches."""
        masters, seen = self._keyspace.masters, 0
        total = max(1, sum(master.keys for master in masters))
        job.fraction = 0.0
        for master in masters:
            at = ScanPosition(master.address, 0)
            while True:
                began = trio.current_time()
                cursor, keys = await self._keyspace.scan(at, database, BATCH_KEYS)
                answers = await self._keyspace.ask_each(keys, [[(*command, k.name)] for k in keys])
                seen += len(keys)
                job.fraction = min(1.0, seen / total)
                yield _rank(keys, [reply for (reply,) in answers])
                await trio.sleep(trio.current_time() - began)
                if not cursor:
                    break
                at = at._replace(cursor=cursor)

    async def _find_hot_keys(self, database: int, job: BackgroundJob) -> None:
        masters = self._keyspace.masters
        known = [await self._ask(master, "COMMAND", "INFO", "HOTKEYS") for master in masters]
        self.hottest, self.is_timed = None, all(info != [None] for info in known)
        if self.is_timed:
            self.hottest = heapq.nlargest(TOP_KEYS, await self._track(masters, database, job))
            return
        try:
            async for batch in self._measure_all(database, job, "OBJECT", "FREQ"):
                self.hottest = heapq.nlargest(TOP_KEYS, {*(self.hottest or ()), *batch})
        except ErrorReply as error:
            if "LFU" not in error.text:
                raise
            raise Failed(
                "These servers do not track hot keys. That takes Sentrio, Redis 8.6 or later, or "
                "one of the LFU values of maxmemory-policy."
            ) from None

    async def _track(
        self, masters: Sequence[NodeStatus], database: int, job: BackgroundJob
    ) -> list[RankedKey]:
        """Run HOTKEYS on the masters, and return the keys that used the most CPU time.

        Tracking has a DURATION, so the masters stop by themselves even if this job is cancelled.
        """
        start = ("START", "METRICS", 1, "CPU", "COUNT", TOP_KEYS, "DURATION", TRACKING_SECONDS)
        for master in masters:
            await self._ask(master, "HOTKEYS", *start)
        job.fraction = 0.0
        for seconds in range(1, TRACKING_SECONDS + 1):
            await trio.sleep(1)
            job.fraction = seconds / TRACKING_SECONDS
        found = []
        for master in masters:
            await self._ask(master, "HOTKEYS", "STOP")
            (report,) = await self._ask(master, "HOTKEYS", "GET") or [[]]
            flat = parse_pairs(report).get("by-cpu-time-us", [])
            keys = [KeyRef(name, database, master.address) for name in flat[::2]]
            found += _rank(keys, flat[1::2])
            # RESET may fail because someone else has already started tracking again.
            with suppress(ErrorReply):
                await self._ask(master, "HOTKEYS", "RESET")
        return found

    async def _ask(self, master: NodeStatus, *words: str | int) -> Reply:
        replies = await self._keyspace.pool.send_repeatable(master.address, [words])
        return check_replies(master.address, replies)[0]


def _rank(keys: Sequence[KeyRef], replies: Sequence[Reply]) -> list[RankedKey]:
    """Pair keys with their numeric replies, omitting deleted keys and keys that the ACL denies."""
    pairs = list(zip(replies, keys, strict=True))
    for reply, key in pairs:
        if isinstance(reply, ErrorReply) and not (reply.code == "NOPERM" and "key" in reply.text):
            check_replies(key.master, [reply])
    return [RankedKey(reply, key) for reply, key in pairs if isinstance(reply, int)]
