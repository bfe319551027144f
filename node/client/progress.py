"""Times waits for work that grows with the data: they end when the work stalls, not at a deadline.

:func:`list_work` reads the work from INFO fields that Redis and Valkey have too.
:class:`StallTimer` decides whether it advances, and estimates the time remaining.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from sentrio.node.client.address import Address
from sentrio.node.client.info import parse_integer, parse_subfields
from sentrio.node.protocol.numerals import human_size

PROGRESS_INTERVAL_SECONDS: Final = 3.0
"""Seconds between two lines of progress."""
MAX_LAG_BYTES: Final = 1 << 20
"""A replica that lacks more of its master's stream is still catching up."""
MAX_SETBACKS: Final = 3
"""How often work may start over. After that it advances only by getting further than last time, so
that a full sync that keeps failing, or a series of rewrites, does not prolong a wait forever.
"""


class Work(NamedTuple):
    """One measurement of a server's work.

    ``subject`` identifies the work, as in "10.0.0.1:7000 is loading its data". ``done`` grows as it
    advances. ``left`` has the same unit, and is 0 if unknown. ``amount`` describes both to people.
    """

    subject: str
    done: int
    left: int
    amount: str


def measure_bytes(subject: str, done: int, total: int) -> Work:
    """Describe work on ``total`` bytes, which is 0 if the size is unknown."""
    if total < max(done, 1):
        return Work(subject, done, 0, f"{human_size(done)} so far")
    return Work(subject, done, total - done, f"{100 * done // total}% of {human_size(total)}")


def list_work(server: str, info: Mapping[str, str]) -> Iterator[Work]:
    """Yield the long-running work of a server and its replicas, given the server's INFO."""

    def read(name: str) -> int:
        return parse_integer(info.get(name, "")) or 0

    is_syncing = read("master_sync_in_progress")
    if read("loading") or read("async_loading"):
        data = "its master's data" if is_syncing else "its data"
        done, total = read("loading_loaded_bytes"), read("loading_total_bytes")
        yield measure_bytes(f"{server} is loading {data}", done, total)
    elif is_syncing:
        done, total = read("master_sync_read_bytes"), read("master_sync_total_bytes")
        yield measure_bytes(f"{server} is receiving its master's data", done, total)
    elif read("module_warmup_in_progress"):
        # Builds have no counter. They run in the server's own loop, so they advance if it answers.
        yield Work(f"{server} is building its indexes", read("uptime_in_seconds"), 0, "")
    if total := read("current_save_keys_total"):
        done = read("current_save_keys_processed")
        file = "its append-only file" if read("aof_rewrite_in_progress") else "a snapshot"
        amount = f"{100 * done // total}% of {total} keys"
        yield Work(f"{server} is writing {file}", done, max(total - done, 0), amount)
    for number in range(read("connected_slaves")):
        replica = parse_subfields(info.get(f"slave{number}", ""))
        offset = parse_integer(replica.get("offset", ""))  # 0 until it has loaded the snapshot
        # Only a shrinking lag counts: a replica may apply writes, and yet never catch up.
        if offset and (lag := read("master_repl_offset") - offset) > MAX_LAG_BYTES:
            address = Address(replica["ip"], int(replica["port"]))
            yield Work(f"{address} is catching up", -lag, lag, f"{human_size(lag)} behind")


def list_final_saves(server: str, folder: Path) -> Iterator[Work]:
    """Yield the work of a server that is stopping, given its `dir`.

    A server answers no INFO during its final snapshot, so this measures its temporary files. The
    previous snapshot serves as an estimate of their final size.
    """
    with contextlib.suppress(OSError):  # a file may have just been renamed
        if done := sum(path.stat().st_size for path in folder.glob("temp-*")):
            total = sum(path.stat().st_size for path in folder.glob("dump.rdb"))
            yield measure_bytes(f"{server} is saving its data", done, total)


@dataclass(slots=True)
class _Attempt:
    """The course of some work since it was first seen, or since its last setback."""

    began: float
    first: int
    furthest: int
    setbacks: int = 0


class StallTimer:
    """Expires once no work has advanced for ``limit`` seconds.

    All times are seconds on the caller's monotonic clock. ``listeners`` get a line about the
    slowest work after each measurement. Without any, work is measured only once per ``limit``.

    >>> timer = StallTimer(10, 0, [print])
    >>> timer.has_expired(3, [measure_bytes("A is loading", 10, 100)])
    A is loading: 10% of 100B
    False
    >>> timer.has_expired(12, [measure_bytes("A is loading", 40, 100)])
    A is loading: 40% of 100B, 18.0 s left
    False
    >>> timer.has_expired(22, [measure_bytes("A is loading", 40, 100)])
    A is loading: 40% of 100B, no progress for 10.0 s
    True
    """

    def __init__(
        self, limit: float, now: float, listeners: Sequence[Callable[[str], None]] = ()
    ) -> None:
        self._limit = limit
        self._listeners = listeners
        self._advanced_at = self._measured_at = now
        self._attempts: dict[str, _Attempt] = {}  # by subject
        self._advancing: set[str] = set()  # the subjects that had advanced at the last measurement

    def is_due(self, now: float) -> bool:
        """Return whether it is time to measure the work."""
        if self._listeners and now - self._measured_at >= PROGRESS_INTERVAL_SECONDS:
            return True
        return now - self._advanced_at >= self._limit

    def has_expired(self, now: float, works: Iterable[Work]) -> bool:
        """Like :meth:`record`, but also return whether the wait should be given up."""
        self.record(now, works)
        return now - self._advanced_at >= self._limit

    def record(self, now: float, works: Iterable[Work]) -> None:
        """Take a measurement and report it, if one is due. Otherwise ``works`` is not iterated."""
        if not self.is_due(now):
            return
        self._measured_at = now
        advancing, self._advancing = self._advancing, set()
        estimates = [(self._track(work, now), work) for work in works]
        if advancing - {work.subject for _, work in estimates}:
            self._advanced_at = now  # finishing is progress too
        if not estimates:
            return
        seconds, slowest = max(estimates, key=lambda pair: pair[0])
        line = f"{slowest.subject}: {slowest.amount}" if slowest.amount else slowest.subject
        if now > self._advanced_at:
            line += f", no progress for {format_seconds(now - self._advanced_at)}"
        elif seconds:
            line += f", {format_seconds(seconds)} left"
        if len(estimates) > 1:
            line += f" ({len(estimates) - 1} more in progress)"
        for listener in self._listeners:
            listener(line)

    def _track(self, work: Work, now: float) -> float:
        """Note whether the work has advanced. Return the seconds remaining, or 0 if unknown."""
        attempt = self._attempts.get(work.subject)
        if attempt is None:
            self._attempts[work.subject] = _Attempt(now, work.done, work.done)
            self._advanced_at = now
            self._advancing.add(work.subject)
        elif work.done > attempt.furthest:
            attempt.furthest, self._advanced_at = work.done, now
            self._advancing.add(work.subject)
            return work.left * (now - attempt.began) / (work.done - attempt.first)
        elif work.done < attempt.furthest:
            # A lag that keeps growing is a single setback.
            setbacks = attempt.setbacks + (attempt.furthest > attempt.first)
            if setbacks <= MAX_SETBACKS:
                self._attempts[work.subject] = _Attempt(now, work.done, work.done, setbacks)
        return 0.0


def format_seconds(seconds: float) -> str:
    """Format a duration for display.

    >>> [format_seconds(seconds) for seconds in (0.85, 12.3, 245, 7380)]
    ['850 ms', '12.3 s', '4 min 5 s', '2 h 3 min']
    """
    if seconds < 1:
        return f"{seconds * 1000:.0f} ms"
    if seconds < 60:
        return f"{seconds:.1f} s"
    minutes, rest = divmod(round(seconds), 60)
    if minutes < 60:
        return f"{minutes} min {rest} s"
    return f"{minutes // 60} h {minutes % 60} min"
