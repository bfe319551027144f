"""Splits keys into MIGRATE requests.

A Redis server is blocked during a MIGRATE, on the source as well as on the target. So the keys that
are sent together (a *round*) are limited in bytes and in number, and the number adapts to the
duration of recent rounds. A round of small keys holds hundreds of them; a key larger than a round
is sent alone.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

ROUND_SECONDS: Final = 0.01
"""The target duration of a round on an idle machine.
Other clients are blocked for that long.
"""
RTT_SAMPLES: Final = 8
"""The number of samples that the moving average of round-trip times roughly covers."""
INITIAL_KEYS: Final = 32
MAX_KEYS: Final = 1000
ROUND_BYTES: Final = 512 * 1024


@dataclass(frozen=True, slots=True)
class KeyBatch:
    """Keys of one slot for one MIGRATE request."""

    slot: int
    keys: tuple[bytes, ...]


class RoundSizer:
    """Adapts the number of keys per round (``count``) to the measured duration of MIGRATE.

    A round is the set of MIGRATE requests that are sent together. On an overloaded machine,
    scheduling delays make every MIGRATE slow, however few keys it has. Smaller rounds would then
    slow the move down without helping other clients. So a MIGRATE may always take three times the
    *RTT*: the time to PING both nodes. Since other clients wait for the whole round, a high RTT
    reduces the number of slots per round instead.
    """

    __slots__ = ("count", "_max_keys", "_rtt")

    def __init__(self, max_keys: int = MAX_KEYS) -> None:
        self._max_keys = max_keys
        self._rtt = 0.0  # moving average, in seconds
        self.count = min(INITIAL_KEYS, max_keys)

    @property
    def limit(self) -> float:
        """How many seconds a MIGRATE should take at most.

        After a slower MIGRATE, the caller measures the round-trip time for :meth:`record_rtt`.
        """
        return max(ROUND_SECONDS, 3 * self._rtt)

    @property
    def slots(self) -> int:
        """The maximum number of slots in a round. Each needs its own MIGRATE."""
        return max(1, int(ROUND_SECONDS / self._rtt)) if self._rtt else self._max_keys

    def record_rtt(self, seconds: float) -> None:
        """Add a measured RTT to the moving average."""
        self._rtt += (seconds - self._rtt) / (RTT_SAMPLES if self._rtt else 1)

    def record_round(self, keys: int, seconds: float) -> None:
        """Adjust ``count`` after a round of ``keys`` keys whose MIGRATEs took ``seconds`` each."""
        if seconds < self._rtt:  # the machine is less busy now
            self.record_rtt(seconds)
        if seconds > self.limit:
            if keys > 1:  # a single key cannot be split
                self.count = min(self.count, keys) // 2
        elif keys >= self.count and seconds < self.limit / 2:
            self.count = min(self._max_keys, self.count * 2)


def take_round(
    waiting: list[KeyBatch],
    sizes: Mapping[bytes, int],
    max_keys: int,
    max_bytes: int = ROUND_BYTES,
    max_slots: int = MAX_KEYS,
) -> list[KeyBatch]:
    """Remove and return the keys to migrate next, from the front of ``waiting``.

    The first key is taken even if it exceeds the limits. A key that is missing in ``sizes`` counts
    as 0 bytes.
    """
    taken: list[KeyBatch] = []
    count = 0
    size = 0
    while waiting and len(taken) < max_slots:
        batch = waiting[0]
        fit = 0
        for key in batch.keys:
            bytes_ = sizes.get(key, 0)
            if count and (count >= max_keys or size + bytes_ > max_bytes):
                break
            count += 1
            size += bytes_
            fit += 1
        if fit:
            taken.append(KeyBatch(batch.slot, batch.keys[:fit]))
        if fit < len(batch.keys):
            waiting[0] = KeyBatch(batch.slot, batch.keys[fit:])
            break
        waiting.pop(0)
    return taken


def make_batches(keys: Mapping[int, Sequence[bytes]]) -> list[KeyBatch]:
    """Return one batch for each slot that has keys."""
    return [KeyBatch(slot, tuple(found)) for slot, found in keys.items() if found]
