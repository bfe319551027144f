"""Cached reports, which are too expensive to request from the nodes for every page.

A report is refreshed in the background when a page needs it and the cached result is stale. So
pages never wait for a report, and the nodes are not queried while nobody is looking.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Hashable
from contextlib import closing
from functools import partial
from typing import Any, Final, Generic, NamedTuple, TypeVar

import trio

from sentrio.cluster.operator.admin.inspection import CheckRequest, examine
from sentrio.cluster.operator.cli.display import EventDisplay
from sentrio.cluster.operator.console.indexes import IndexListing, read_indexes
from sentrio.cluster.operator.console.jobs import describe_failure
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.prompt.command_docs import CommandHelp, read_command_docs
from sentrio.cluster.operator.resharding.loads import measure_loads
from sentrio.node.client.address import Address
from sentrio.node.client.info import parse_info

T = TypeVar("T")

MIN_AGE_SECONDS: Final = 2.0
"""The minimum time between two fetches of a report. It applies if the last fetch has failed or the
deployment has changed.
"""
MAX_FETCH_SECONDS: Final = 60.0
LOAD_SAMPLE_SECONDS: Final = 1.0
# The prefix of the fields in a router's INFO that list key patterns used together across shards.
KEY_PATTERN_FIELD: Final = "router_cross_shard_"


class SlotLoads(NamedTuple):
    """Each slot's share of the load, and the names of the metrics that it combines."""

    shares: dict[int, float]
    metrics: list[str]


class KeyPattern(NamedTuple):
    """Key patterns that requests use together across shards, and a hash tag to colocate them."""

    keys: list[str]
    requests: int
    hash_tag: str


class CachedReport(Generic[T]):
    """The cached result of ``fetch``, which is stale after ``max_age`` seconds.

    ``value`` is None until a fetch succeeds, and after a fetch fails. ``error`` says why the last
    fetch has failed.
    """

    def __init__(
        self, fetch: Callable[[NodePool], Awaitable[T]], max_age: float, owner: Reports
    ) -> None:
        self.value: T | None = None
        self.error = ""
        self._fetch = fetch
        self._max_age = max_age
        self._owner = owner
        self._fetched_at = -math.inf  # infinity while a fetch is in progress
        self._situation: Hashable = None

    def request(self, situation: Hashable = None) -> CachedReport[T]:
        """Return this report at once, and refresh it in the background if it is stale.

        The report becomes stale sooner if the last fetch failed, or if ``situation`` differs from
        its value at the last fetch.
        """
        is_suspect = self.error or situation != self._situation
        if trio.current_time() - self._fetched_at > (
            MIN_AGE_SECONDS if is_suspect else self._max_age
        ):
            self._fetched_at, self._situation = math.inf, situation
            self._owner.nursery.start_soon(self._renew)
        return self

    async def _renew(self) -> None:
        try:
            with trio.fail_after(MAX_FETCH_SECONDS), closing(self._owner.open_pool()) as pool:
                self.value, self.error = await self._fetch(pool), ""
        except trio.TooSlowError:
            self.value, self.error = None, f"The nodes took more than {MAX_FETCH_SECONDS:g} s."
        except Exception as error:
            self.value, self.error = None, describe_failure(error)
        self._fetched_at = trio.current_time()
        self._owner.on_change()


class Reports:
    """The reports of one user. ``open_pool`` returns connections with that user's rights.

    ``ignored`` has the kinds of warnings to omit from ``findings``. The ``key_patterns`` report is
    fetched from the addresses in ``routers``, and ``indexes`` from the first of ``masters``.
    """

    def __init__(
        self,
        open_pool: Callable[[], NodePool],
        nursery: trio.Nursery,
        on_change: Callable[[], None],
        ignored: Collection[str],
    ) -> None:
        self.open_pool = open_pool
        self.nursery = nursery
        self.on_change = on_change
        self.findings = CachedReport(partial(_check, ignored), 60.0, self)
        self.loads = CachedReport(_measure_slots, 10.0, self)
        self.commands = CachedReport(_read_commands, 600.0, self)
        self.routers: list[Address] = []
        self.key_patterns = CachedReport(self._read_key_patterns, MIN_AGE_SECONDS, self)
        self.masters: list[Address] = []
        self.indexes = CachedReport(self._read_indexes, MIN_AGE_SECONDS, self)

    async def _read_indexes(self, pool: NodePool) -> IndexListing:
        if not self.masters:
            raise Failed("No master answers at the moment. The overview shows why.")
        return await read_indexes(pool, self.masters[0])

    async def _read_key_patterns(self, pool: NodePool) -> list[KeyPattern]:
        counts: Counter[tuple[str, str]] = Counter()
        for router in self.routers:
            for name, value in parse_info(await pool.call(router, "INFO", "router")).items():
                if name.startswith(KEY_PATTERN_FIELD):
                    parts = dict(part.split("=") for part in value.split(","))
                    counts[parts["keys"], parts["hash_tag"]] += int(parts["requests"])
        return [KeyPattern(keys.split("|"), n, tag) for (keys, tag), n in counts.most_common(10)]


async def _check(ignored: Collection[str], pool: NodePool) -> list[dict[str, Any]]:
    """Return the findings of `sentrio cluster check`, as in its JSON document."""
    request = CheckRequest(strays=False, strict=False, ignored=ignored, sentinel=None)
    document, _ = await examine(pool, request, EventDisplay(lambda _: None))
    return list(document["findings"])


async def _measure_slots(pool: NodePool) -> SlotLoads:
    topology = await pool.survey()
    try:
        return SlotLoads(*await measure_loads(pool, topology, "load", LOAD_SAMPLE_SECONDS))
    except Refused:  # Without CLUSTER SLOT-STATS, use each slot's key count as its load.
        keys: dict[int, int] = {}
        for master in topology.masters():
            keys |= await pool.count_own_keys(master, master.me.slot_set)
        total = sum(keys.values())
        return SlotLoads({slot: count / total for slot, count in keys.items()}, ["keys"])


async def _read_commands(pool: NodePool) -> dict[str, CommandHelp]:
    return read_command_docs(await pool.call(pool.entry, "COMMAND", "DOCS"))
