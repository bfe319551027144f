"""Splits keys into MIGRATE requests.

A Redis server is blocked during a MIGRATE, on the source as well as on the target. So the keys that
are sent together (a *round*) are limited in bytes and in number, and the number follows from the
duration of the last rounds. A round of small keys holds hundreds of them; a key larger than a round
is sent alone.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

ROUND_SECONDS: Final = 0.01
"""The longest that a round should take on an idle machine, since other clients wait that long."""
RTT_SAMPLES: Final = 8
"""How many trips the mean is taken of."""
INITIAL_KEYS: Final = 32
MAX_KEYS: Final = 1000
ROUND_BYTES: Final = 512 * 1024


@dataclass(frozen=True, slots=True)
class KeyBatch:
    """Keys of one slot for one MIGRATE request."""

    slot: int
    keys: tuple[bytes, ...]


class RoundSizer:
    """Chooses how many keys a round has: more while rounds are short, fewer when they take long.

    On a busy machine each process waits for a processor, so a MIGRATE takes long however few keys
    it has. Then fewer keys would not help, but the move would take forever. So a MIGRATE may
    always take three times as long as a *trip*: a request to each of the two nodes that gives them
    nothing to do. As other clients wait for the whole round, it then has fewer slots instead.
    """

    __slots__ = ("count", "_max_keys", "_rtt")

    def __init__(self, max_keys: int = MAX_KEYS) -> None:
        self._max_keys = max_keys
        self._rtt = 0.0  # seconds, the mean of the last ones
        self.count = min(INITIAL_KEYS, max_keys)

    @property
    def limit(self) -> float:
        """The seconds that a MIGRATE may take. If it takes longer, measure a trip."""
        return max(ROUND_SECONDS, 3 * self._rtt)

    @property
    def slots(self) -> int:
        """The most slots of a round, each of which needs a MIGRATE of its own."""
        return max(1, int(ROUND_SECONDS / self._rtt)) if self._rtt else self._max_keys

    def record_rtt(self, seconds: float) -> None:
        """Take a trip into account that was just made."""
        self._rtt += (seconds - self._rtt) / (RTT_SAMPLES if self._rtt else 1)

    def record_round(self, keys: int, seconds: float) -> None:
        """Adjust the number of keys after a round of ``keys`` keys, whose MIGRATEs took ``seconds``
        each.
        """
        if seconds < self._rtt:  # the machine is less busy now
            self.record_rtt(seconds)
        if seconds > self.limit:
            if keys > 1:  # a single key takes as long as it takes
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
    """Remove the next round from the front of ``waiting`` and return it; it has at least one key.

    A key that is missing in ``sizes`` counts as 0 bytes.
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
