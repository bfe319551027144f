"""The replies that clients received, and their analysis for lost, duplicated and stale data.

All times are seconds of one clock. An operation is *acknowledged*, *refused* (an error shows that
it was not executed), or *unknown* (no reply arrived, so it may have been executed, or may still
be).
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

ACKNOWLEDGED: Final = "acknowledged"
REFUSED: Final = "refused"
UNKNOWN: Final = "unknown"

CLIENT_ROLES: Final = 6
"""The number of roles that clients have: add, increment, push, write, read and pop."""
MAX_DETECTION_DELAY_SECONDS: Final = 3.0
"""How much later than the clients the run may detect a failover."""


@dataclass(slots=True)
class SetRecord:
    """Unique IDs that were added to one set."""

    acknowledged: set[str] = field(default_factory=set)
    refused: set[str] = field(default_factory=set)
    found: set[str] = field(default_factory=set)


@dataclass(slots=True)
class CounterRecord:
    """Increments of one counter, each by 1."""

    acknowledged: int = 0
    unknown: int = 0
    found: int = 0


@dataclass(slots=True)
class QueueRecord:
    """A list to which each ID is pushed once, and from which IDs are popped.

    IDs are ``unconfirmed`` if they were popped, but too few replicas confirmed it; they may be
    popped again.
    """

    pushed: set[str] = field(default_factory=set)
    refused: set[str] = field(default_factory=set)
    popped: list[str] = field(default_factory=list)
    unconfirmed: set[str] = field(default_factory=set)
    unknown_pops: int = 0
    rest: list[str] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Read:
    """A read of a register: when it began and ended, and the version (0: none).

    A ``final`` read was made at the end, when the cluster was healthy again.
    """

    begin: float
    end: float
    version: int
    final: bool = False


@dataclass(slots=True)
class RegisterRecord:
    """The increasing versions of one writer.

    ``acknowledged`` has versions with the times of their replies; ``unknown`` has versions without
    a reply.
    """

    shard: int
    acknowledged: list[tuple[int, float]] = field(default_factory=list)
    reads: list[Read] = field(default_factory=list)
    unknown: set[int] = field(default_factory=set)


@dataclass(frozen=True, slots=True)
class MasterChange:
    """A change of a shard's master. ``old`` and ``new`` are addresses."""

    shard: int
    time: float
    old: str
    new: str


@dataclass(slots=True)
class OperationHistory:
    """All records by key, and the failovers."""

    sets: dict[str, SetRecord] = field(default_factory=dict)
    counters: dict[str, CounterRecord] = field(default_factory=dict)
    queues: dict[str, QueueRecord] = field(default_factory=dict)
    registers: dict[str, RegisterRecord] = field(default_factory=dict)
    failovers: list[MasterChange] = field(default_factory=list)


@dataclass(slots=True)
class Analysis:
    """The anomalies found in a history.

    ``lost`` and ``duplicated`` count acknowledged writes by key type. ``stale`` counts reads.
    ``resurrected`` counts writes that were refused but took effect. ``indeterminate`` counts
    missing IDs that an unanswered pop may have removed. ``examples`` describes individual
    anomalies.
    """

    writes: int = 0
    reads: int = 0
    lost: Counter[str] = field(default_factory=Counter)
    duplicated: Counter[str] = field(default_factory=Counter)
    stale: int = 0
    resurrected: int = 0
    indeterminate: int = 0
    examples: list[str] = field(default_factory=list)

    @property
    def all_lost(self) -> int:
        """The number of lost writes of all types."""
        return self.lost.total()

    @property
    def all_duplicated(self) -> int:
        """The number of duplicated writes of all types."""
        return self.duplicated.total()


def analyse(history: OperationHistory) -> Analysis:
    """Compare the acknowledged operations with the final data."""
    findings = Analysis()
    for name, record in history.sets.items():
        _check_set(name, record, findings)
    for name, counter in history.counters.items():
        _check_counter(name, counter, findings)
    for name, queue in history.queues.items():
        _check_queue(name, queue, findings)
    for name, register in history.registers.items():
        _check_register(name, register, history.failovers, findings)
    return findings


def _add_example(findings: Analysis, name: str, what: str, ids: Iterable[str]) -> None:
    shown = sorted(ids)
    if shown:
        more = ", ..." if len(shown) > 5 else ""
        findings.examples.append(f"{name}: {what} {', '.join(shown[:5])}{more}")


def _check_set(name: str, record: SetRecord, findings: Analysis) -> None:
    lost = record.acknowledged - record.found
    resurrected = record.refused & record.found
    findings.writes += len(record.acknowledged)
    findings.lost["set"] += len(lost)
    findings.resurrected += len(resurrected)
    _add_example(findings, name, "lost", lost)
    _add_example(findings, name, "refused, but found", resurrected)


def _check_counter(name: str, record: CounterRecord, findings: Analysis) -> None:
    findings.writes += record.acknowledged
    missing = record.acknowledged - record.found
    excess = record.found - record.acknowledged - record.unknown
    findings.lost["counter"] += max(0, missing)
    findings.duplicated["counter"] += max(0, excess)
    if missing > 0 or excess > 0:
        findings.examples.append(
            f"{name}: is {record.found} after {record.acknowledged} acknowledged increments and "
            f"{record.unknown} without a reply"
        )


def _check_queue(name: str, record: QueueRecord, findings: Analysis) -> None:
    seen = Counter(record.popped)
    seen.update(record.rest)
    findings.writes += len(record.pushed) + len(record.popped) - len(record.unconfirmed)
    missing = record.pushed - seen.keys()
    indeterminate = min(len(missing), record.unknown_pops)
    findings.indeterminate += indeterminate
    findings.lost["queue"] += len(missing) - indeterminate
    again = {text for text, times in seen.items() if times > 1 and text not in record.unconfirmed}
    findings.duplicated["queue"] += sum(seen[text] - 1 for text in again)
    resurrected = record.refused & seen.keys()
    findings.resurrected += len(resurrected)
    if len(missing) > indeterminate:
        _add_example(
            findings, name, f"lost ({indeterminate} possibly popped without a reply)", missing
        )
    _add_example(findings, name, "popped twice", again)
    _add_example(findings, name, "refused, but found", resurrected)


def _check_register(
    name: str, record: RegisterRecord, failovers: Iterable[MasterChange], findings: Analysis
) -> None:
    """Classify the reads that returned an older version than the last acknowledged one.

    Such a read indicates a lost write if the shard has failed over since that write, or if it is a
    final read. Otherwise it is stale: it was served by a node without the newer version. A version
    whose write got no reply proves nothing, since that write may have arrived late and overwritten
    newer versions.
    """
    findings.writes += len(record.acknowledged)
    findings.reads += len(record.reads)
    changes = [failover.time for failover in failovers if failover.shard == record.shard]
    versions = [version for version, _ in record.acknowledged]
    times = [time for _, time in record.acknowledged]
    lost: set[int] = set()
    for read in record.reads:
        newer = record.acknowledged[
            bisect_right(versions, read.version) : bisect_left(times, read.begin)
        ]
        if not newer or read.version in record.unknown:
            continue
        if read.final:
            lost.update(version for version, _ in newer)
            continue
        change = max(
            (c for c in changes if c <= read.end + MAX_DETECTION_DELAY_SECONDS), default=None
        )
        last, since = newer[-1]
        if change is not None and since <= change:
            lost.update(version for version, _ in newer)
        else:
            findings.stale += 1
            findings.examples.append(
                f"{name}: version {read.version} was read at {read.begin:.2f} s, although "
                f"{last} was acknowledged at {since:.2f} s"
            )
    findings.lost["register"] += len(lost)
    _add_example(findings, name, "lost versions", (f"{version}" for version in lost))


@dataclass(frozen=True, slots=True)
class WriteOutage:
    """The time from the last successful write to the next one, with failures in between."""

    start: float
    end: float

    @property
    def length(self) -> float:
        """The duration in seconds."""
        return self.end - self.start


def find_outages(
    probes: Sequence[tuple[float, bool]], start: float, end: float
) -> list[WriteOutage]:
    """Return the periods between ``start`` and ``end`` in which a shard was not writable.

    Each probe is the time of its reply and whether it succeeded.

    >>> find_outages([(1.0, True), (2.0, False), (3.0, True)], 0.0, 4.0)
    [WriteOutage(start=1.0, end=3.0)]
    """
    outages: list[WriteOutage] = []
    last = start
    failing = False
    for time, good in probes:
        if good:
            if failing:
                outages.append(WriteOutage(last, time))
            last = time
        failing = not good
    if failing:
        outages.append(WriteOutage(last, end))
    return outages


def percentile(values: Sequence[float], share: float) -> float:
    """Return the value below which ``share`` (0 to 1) of the values lie, or 0 if there are none."""
    if not values:
        return 0.0
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(share * len(ordered)))]


@dataclass(slots=True)
class SecondStats:
    """The operations of one second. ``latencies`` covers the acknowledged ones, in seconds."""

    good: int = 0
    bad: int = 0
    latencies: list[float] = field(default_factory=list)


class LoadRecorder:
    """Counts operations by the second in which they ended, relative to ``start``."""

    def __init__(self, start: float) -> None:
        self.start = start
        self._seconds: defaultdict[int, SecondStats] = defaultdict(SecondStats)

    def add(self, begin: float, end: float, good: bool) -> None:
        """Count one operation."""
        second = self._seconds[max(0, int(end - self.start))]
        if good:
            second.good += 1
            second.latencies.append(end - begin)
        else:
            second.bad += 1

    def seconds(self) -> list[SecondStats]:
        """Return all seconds from the first one, including empty ones."""
        last = max(self._seconds, default=-1)
        return [self._seconds.get(number, SecondStats()) for number in range(last + 1)]
