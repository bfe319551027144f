"""Histograms of where the time of requests goes, since the start and in the last few seconds.

As in Kafka's request metrics, a node tells local waits (its disk and its locks) from the wait for
its replicas. A router measures the whole time from a request's arrival to its reply.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.node.engine.observers import NEVER_NS, EngineObservers

SECOND_NS: Final = 1_000_000_000
RECENT_SECONDS: Final = 5  # the recent figures cover these whole seconds, and the current one
SLOW_NS: Final = 40_000_000  # a duration from which the tools look for a cause

# A *tally* is a list of numbers. It starts with the counts of the buckets, of which there are four
# for each power of two microseconds, up to nine minutes.
BUCKETS: Final = 112
TOTAL_NS: Final = BUCKETS  # the sum of all durations
SLOW_COUNT: Final = BUCKETS + 1  # how many durations have reached SLOW_NS
SLOW_TOTAL_NS: Final = BUCKETS + 2  # their sum
SLOW_SPAN_NS: Final = BUCKETS + 3  # for how long at least one of them was in progress
TALLY_LENGTH: Final = BUCKETS + 4


def find_bucket(microseconds: int) -> int:
    """Return the index of the bucket that counts a duration.

    >>> [find_bucket_start(find_bucket(microseconds)) for microseconds in (0, 7, 9, 300_000)]
    [0, 7, 8, 262144]
    """
    if microseconds < 8:
        return max(0, microseconds)
    shift = microseconds.bit_length() - 3
    return min(4 * shift + (microseconds >> shift), BUCKETS - 1)


def find_bucket_start(bucket: int) -> int:
    """Return the shortest duration that a bucket counts, in microseconds."""
    return bucket if bucket < 8 else (4 + bucket % 4) << (bucket // 4 - 1)


def estimate_percentile(tally: list[int], percent: float) -> int:
    """Return the microseconds that ``percent`` of the durations did not exceed, or 0 if none."""
    count: int = sum(tally[:BUCKETS])
    wanted = count * percent / 100
    passed = 0
    for bucket in range(BUCKETS):
        inside = tally[bucket]
        if inside and passed + inside >= wanted:
            start = find_bucket_start(bucket)
            return start + int((find_bucket_start(bucket + 1) - start) * (wanted - passed) / inside)
        passed += inside
    return 0


def measure_recent_ns(now_ns: int) -> int:
    """Return the length of the period that the recent figures cover at a monotonic time."""
    return RECENT_SECONDS * SECOND_NS + now_ns % SECOND_NS


class DurationHistogram:
    """Counts durations. Times are monotonic nanoseconds.

    >>> histogram = DurationHistogram()
    >>> histogram.add(3_000_000, now_ns=10 * SECOND_NS)
    >>> [histogram.tally_recent(second * SECOND_NS)[TOTAL_NS] for second in (15, 16)]
    [3000000, 0]
    """

    __slots__ = ("tally", "source", "_history", "_next_second_ns", "_slow_end_ns")

    def __init__(self) -> None:
        self.tally: list[int] = [0] * TALLY_LENGTH  # since the start
        self.source = ""  # what caused the last slow duration, if the caller has named it
        # For the last few seconds in which anything was added: the second, and the tally before it.
        self._history: list[tuple[int, list[int]]] = []
        self._next_second_ns = 0
        self._slow_end_ns = 0  # when the last slow duration ended

    def add(self, duration_ns: int, now_ns: int, count: int = 1) -> None:
        """Count ``count`` equal durations that have just ended."""
        if now_ns >= self._next_second_ns:
            self._begin_second(now_ns)
        tally = self.tally
        tally[find_bucket(duration_ns // 1000)] += count
        tally[TOTAL_NS] += count * duration_ns
        if duration_ns >= SLOW_NS:
            tally[SLOW_COUNT] += count
            tally[SLOW_TOTAL_NS] += count * duration_ns
            tally[SLOW_SPAN_NS] += max(0, min(duration_ns, now_ns - self._slow_end_ns))
            self._slow_end_ns = now_ns

    def merge(self, tally: list[int], source: str, now_ns: int) -> None:
        """Add what another process has counted, as if it had just happened."""
        if now_ns >= self._next_second_ns:
            self._begin_second(now_ns)
        for at in range(TALLY_LENGTH):
            self.tally[at] += tally[at]
        self.source = source or self.source

    def clear(self) -> None:
        """Forget all durations."""
        self.tally = [0] * TALLY_LENGTH
        self.source = ""
        self._history = []
        self._next_second_ns = 0

    def tally_recent(self, now_ns: int) -> list[int]:
        """Return the tally of the period that :func:`measure_recent_ns` gives."""
        for second, earlier in self._history:
            if second >= now_ns // SECOND_NS - RECENT_SECONDS:
                return [self.tally[at] - earlier[at] for at in range(TALLY_LENGTH)]
        return [0] * TALLY_LENGTH

    def _begin_second(self, now_ns: int) -> None:
        second = now_ns // SECOND_NS
        self._next_second_ns = (second + 1) * SECOND_NS
        if len(self._history) > RECENT_SECONDS:
            self._history.pop(0)
        self._history.append((second, self.tally.copy()))


class RequestTimes:
    """The histograms of one server. Times are monotonic nanoseconds, and ``now_ns`` ends a wait.

    fsyncs    each fsync of the append-only file, and of other files if it blocks the event loop
    disk      waits for this node's disk
    replicas  waits for the in-sync replicas, including their disks
    locks     waits for keys that a transaction has locked
    commands  executions that have reached SLOW_NS
    batches   the batches of the event loop, whose sum is the time for which it was busy
    reads     on a router, the time from the arrival of a read until its reply is sent
    writes    likewise for writes, scripts and transactions
    """

    __slots__ = (
        *("fsyncs", "disk", "replicas", "locks", "commands", "batches", "reads", "writes"),
        *("spike_ns", "_observers", "_blocked_ns", "_blocked_until_ns"),
    )

    def __init__(self, observers: EngineObservers) -> None:
        self.fsyncs = DurationHistogram()
        self.disk = DurationHistogram()
        self.replicas = DurationHistogram()
        self.locks = DurationHistogram()
        self.commands = DurationHistogram()
        self.batches = DurationHistogram()
        self.reads = DurationHistogram()
        self.writes = DurationHistogram()
        self.spike_ns = NEVER_NS  # the duration from which the latency monitor wants to know
        self._observers = observers
        # The sum of the latest series of blocking fsyncs, and when it ended.
        self._blocked_ns = self._blocked_until_ns = 0

    def list_histograms(self) -> list[DurationHistogram]:
        """Return all histograms but ``batches``, whose sum means nothing over several processes."""
        waits = [self.fsyncs, self.disk, self.replicas, self.locks]
        return [*waits, self.commands, self.reads, self.writes]

    def note_fsync(self, duration_ns: int, now_ns: int) -> None:
        """Record an fsync of the append-only file in the background."""
        self._add(self.fsyncs, b"aof-fsync", duration_ns, now_ns)

    def note_blocking_fsync(self, duration_ns: int, now_ns: int) -> None:
        """Record an fsync that has blocked the event loop, so that all requests have waited."""
        self.fsyncs.add(duration_ns, now_ns)
        self.note_disk_wait(duration_ns, now_ns)
        if now_ns - duration_ns - self._blocked_until_ns >= SLOW_NS:
            self._blocked_ns = 0
        self._blocked_ns += duration_ns
        self._blocked_until_ns = now_ns

    def note_disk_wait(self, duration_ns: int, now_ns: int) -> None:
        """Record that replies have waited for this node's disk."""
        self._add(self.disk, b"disk-wait", duration_ns, now_ns)

    def note_replica_wait(self, duration_ns: int, now_ns: int, address: str) -> None:
        """Record that replies have waited for the replicas, of which ``address`` was the last."""
        if duration_ns >= min(SLOW_NS, self.spike_ns):
            self.replicas.source = address
        self._add(self.replicas, b"replica-wait", duration_ns, now_ns)

    def note_lock_wait(self, duration_ns: int, now_ns: int, slot: int) -> None:
        """Record a wait for a lock in ``slot``, which is negative if no single slot is to blame."""
        if duration_ns >= min(SLOW_NS, self.spike_ns):
            self.locks.source = str(slot) if slot >= 0 else ""
        self._add(self.locks, b"lock-wait", duration_ns, now_ns)

    def note_slow_command(self, duration_ns: int, now_ns: int, name: bytes) -> None:
        """Record a command whose execution in this process has reached SLOW_NS.

        A command is not to blame for the fsyncs that it has waited for.
        """
        if self._blocked_until_ns > now_ns - duration_ns:
            duration_ns -= self._blocked_ns
        if duration_ns < SLOW_NS:
            return
        self.commands.add(duration_ns, now_ns)
        self.commands.source = name.decode("latin-1")

    def _add(self, histogram: DurationHistogram, event: bytes, taken_ns: int, now_ns: int) -> None:
        histogram.add(taken_ns, now_ns)
        if taken_ns >= self.spike_ns:
            self._observers.report_stall(event, taken_ns)

    def measure_busy_percent(self, now_ns: int) -> int:
        """Return for how much of the last few seconds the event loop has been serving clients."""
        busy_ns = self.batches.tally_recent(now_ns)[TOTAL_NS]
        return min(100, 100 * busy_ns // measure_recent_ns(now_ns))
