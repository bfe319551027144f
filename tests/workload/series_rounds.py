"""A run of the workload with time series, which checks three things after each round.

- The destination of each compaction rule has the sums of its source's closed buckets. Where no
  write may be lost, a router's clients keep their destinations in other slots.
- A query to any node or router finds what the masters have, with and without GROUPBY.
- In a cluster, each series has exactly its acknowledged samples.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from functools import cached_property
from typing import Final

from sentrio.node.client.codec import Reply, Word, parse_pairs
from sentrio.node.client.errors import ErrorReply
from tests.workload.clients import REFUSALS, Client, Link
from tests.workload.deployment import TAGS, NotYet
from tests.workload.faults import Round
from tests.workload.platform import Broken
from tests.workload.rounds import CLIENTS, Workload
from tests.workload.sync_rounds import SyncWorkload

Samples = dict[int, float]

BUCKET_MS: Final = 10
SUMS: Final = b":sums"  # the suffix of a rule's destination
SETTINGS: Final = ("CHUNK_SIZE", 48, "DUPLICATE_POLICY", "SUM", "LABELS", "role", "source")
QUERY: Final = ("TS.MRANGE", "-", "+", "FILTER", "role=source")


def read_samples(reply: Reply) -> Samples:
    """Return the samples in a reply to TS.RANGE."""
    return {timestamp: float(value) for timestamp, value in reply}


def name_destination(source: bytes) -> bytes:
    """Return the destination of a source, whose name has the destination's hash tag second."""
    return source[source.index(b"{", 1) :] + source[: source.index(b"}") + 1] + SUMS


class SeriesClient(Client):
    """The only writer of its series. A sample that is applied twice doubles its value."""

    crosses_slots = False  # whether a destination may have another hash tag than its source

    @cached_property
    def written(self) -> dict[bytes, Samples]:
        """The samples by key. A key leaves for good with its first unacknowledged write."""
        return {}

    async def act(self) -> None:
        await self._attempt(self._write_samples, self._draw.choice(TAGS))

    async def _write_samples(self, link: Link, tag: bytes) -> None:
        key = next((each for each in self.written if each.startswith(tag)), None)
        if key is None:
            await self._create_series(link, tag)
            return
        old = self.written.pop(key)
        at = max(0, max(old, default=0) + self._draw.randint(-15, 15))
        request: list[Word] = [self._draw.choice(["TS.ADD", "TS.MADD"]), key, at, "1.5"]
        new = old | {at: old.get(at, 0) + 1.5}
        if self._draw.random() < 0.1:
            request = ["TS.DEL", key, at, at + 12]
            new = {each: value for each, value in old.items() if not at <= each <= at + 12}
        (reply,) = await self._exchange(link, tag, [request])
        if not isinstance(reply, ErrorReply):
            self.written[key] = new
        elif reply.text.startswith(REFUSALS):
            self.written[key] = old

    async def _create_series(self, link: Link, tag: bytes) -> None:
        self._serial += 1
        other = self._draw.choice(TAGS) if self.crosses_slots else tag
        key = b"%bseries:%b%b:%d" % (tag, other, self.name.encode(), self._serial)
        requests: list[list[Word]] = [
            ["TS.CREATE", name_destination(key)],
            ["TS.CREATE", key, *SETTINGS],
            ["TS.CREATERULE", key, name_destination(key), "AGGREGATION", "sum", BUCKET_MS],
        ]
        for request in requests:
            (reply,) = await self._exchange(link, tag, [request])
            if isinstance(reply, ErrorReply):
                return
        self.written[key] = {}


class SeriesWorkload(Workload):
    """One run, with asynchronous replication."""

    def _keeps_all_writes(self) -> bool:
        """Return whether no acknowledged write of the next round may be lost."""
        return False

    async def _run_round(self, round: Round, clients: Sequence[Client]) -> None:
        writers = [self._make_writer(number, *each) for number, each in enumerate(CLIENTS)]
        keeps_all, losses = self._keeps_all_writes(), self.counts["losses reported"]
        try:
            await super()._run_round(round, [*clients, *writers])
        finally:
            for writer in writers:
                await writer.close()
        expected = {key: samples for each in writers for key, samples in each.written.items()}
        if not keeps_all or self.counts["losses reported"] > losses:
            expected = {}
        await self._deployment.insist(lambda: self._compare_series(expected))

    def _make_writer(self, number: int, is_routed: bool, timeouts: float) -> SeriesClient:
        name = f"series{self.counts['rounds']}-{number}"
        common = (self._deployment, self._ledger, self._requests)
        timeout = timeouts * self._platform.timeout
        writer = SeriesClient(name, *common, is_routed=is_routed, timeout=timeout)
        writer.crosses_slots = is_routed and self._keeps_all_writes()
        return writer

    async def _compare_series(self, expected: dict[bytes, Samples]) -> None:
        """Raise NotYet unless all queries agree with the masters' data."""
        deployment = self._deployment
        await deployment.check_health()
        stored = await self._read_sources(expected)
        for key, samples in expected.items():
            if stored.get(key) != samples:
                raise Broken(f"{key!r} has {stored.get(key)}, not the acknowledged {samples}")
        totals: Samples = {}
        for samples in stored.values():
            totals |= {at: totals.get(at, 0) + value for at, value in samples.items()}
        for server in (*deployment.nodes, *deployment.routers):
            listed = await deployment.call(server, *QUERY)
            if [(key, read_samples(rows)) for key, _, rows in listed] != sorted(stored.items()):
                raise NotYet(f"at {server.name}, TS.MRANGE and the data differ")
            groups = await deployment.call(server, *QUERY, "GROUPBY", "role", "REDUCE", "sum")
            if [read_samples(rows) for _, _, rows in groups] != [totals] * bool(stored):
                raise NotYet(f"at {server.name}, GROUPBY and the data differ")
        self.counts["samples compared"] += sum(map(len, stored.values()))

    async def _read_sources(self, intact: Container[bytes]) -> dict[bytes, Samples]:
        """Return the samples of all sources. Raises Broken if a destination differs from them.

        A series that is not ``intact`` may have lost the writes that gave it its label or its rule.
        """
        call = self._deployment.call
        stored: dict[bytes, Samples] = {}
        written: dict[bytes, Samples] = {}
        for master in self._deployment.masters:
            for key in await call(master, "KEYS", b"*" + SUMS):
                written[key] = read_samples(await call(master, "TS.RANGE", key, "-", "+"))
        for master in self._deployment.masters:
            for key in await call(master, "KEYS", "{?}series:*[0-9]"):
                info = parse_pairs(await call(master, "TS.INFO", key))
                samples = read_samples(await call(master, "TS.RANGE", key, "-", "+"))
                if info["labels"]:
                    stored[key] = samples
                if key[:3] != name_destination(key)[:3]:
                    if key not in intact and self.counts["losses reported"]:
                        continue  # one shard may have lost its half of a transaction
                    self.counts["rules across slots"] += 1
                if info["rules"] or key in intact:
                    sums = written.get(name_destination(key))
                    if sums != _add_closed_buckets(samples):
                        raise Broken(f"{key!r} has {samples}, but its rule has written {sums}")
        return stored


def _add_closed_buckets(samples: Samples) -> Samples:
    sums: Samples = {}
    for at, value in samples.items():
        if at // BUCKET_MS < max(samples) // BUCKET_MS:
            sums[at - at % BUCKET_MS] = sums.get(at - at % BUCKET_MS, 0) + value
    return sums


class SyncSeriesWorkload(SeriesWorkload, SyncWorkload):
    """One run, with synchronous replication."""

    def _keeps_all_writes(self) -> bool:
        return self._deployment.router is not None
