"""Finds the patterns of keys that cross shards most often, and the hash tags that would avoid it.

Requests are sampled, so the counts are estimates. The table keeps the frequent patterns in bounded
memory, by the Space-Saving algorithm (Metwally, Agrawal and El Abbadi, 2005).
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

import re
from typing import Final

from sentrio.node.engine.information import Fields

SAMPLE_INTERVAL_NS: Final = 10_000_000
# Samples are examined in batches, which takes a fraction of the time, since the code stays cached.
MAX_PENDING_SAMPLES: Final = 8
MAX_ENTRIES: Final = 64
MAX_SHOWN: Final = 10
MAX_SAMPLED_KEYS: Final = 64  # how many of a request's keys are examined
MAX_PATTERNS: Final = 6  # how many key patterns one entry may list
MAX_KEY_BYTES: Final = 80
FIELD_PREFIX: Final = "router_cross_shard_"

PatternCounts = dict[tuple[bytes, bytes], int]  # requests, by key patterns and hash tag

_SEPARATORS: Final = (b":", b"/", b".")
_IDENTIFIER: Final = re.compile(rb"[\w-]*\d[\w-]*")  # a word with a digit
_UNSAFE: Final = re.compile(rb"[^!-~]|[,=|]")  # bytes that are not allowed in an INFO field


def suggest_hash_tag(keys: list[bytes]) -> bytes:
    """Return a hash tag for keys that are used together, with ``*`` for what varies.

    The best tag is an identifier that all the keys contain, because keys with different identifiers
    still spread over the shards.

    >>> suggest_hash_tag([b"cart:17", b"user:17:total"])
    b'{*}'
    >>> suggest_hash_tag([b"bull:mail:wait", b"bull:mail:208"]), suggest_hash_tag([b"a", b"b:1"])
    (b'{bull:mail}', b'{a}')
    """
    shared = set(_IDENTIFIER.findall(keys[0]))
    for key in keys:
        shared.intersection_update(_IDENTIFIER.findall(key))
    if shared:
        return b"{*}"
    prefix = min(keys)
    while not max(keys).startswith(prefix):
        prefix = prefix[:-1]
    end = max([prefix.rfind(separator) for separator in _SEPARATORS])
    tag = prefix[:end] if end > 0 else min(keys).partition(b":")[0]
    return b"{%b}" % _generalize(tag.replace(b"{", b"").replace(b"}", b""))


def _generalize(key: bytes) -> bytes:
    return _UNSAFE.sub(b"?", _IDENTIFIER.sub(b"*", key[:MAX_KEY_BYTES]))


class KeyPatterns:
    """Estimated request counts for each set of key patterns and its suggested hash tag."""

    def __init__(self) -> None:
        self._counts: PatternCounts = {}
        self._pending: list[tuple[list[bytes], int]] = []  # keys and weights, not yet counted
        self._skipped = 0  # requests since the last sample
        self._next_ns = 0

    def take_sample(self, now_ns: int) -> int:
        """Count a request. Return its weight if it is to be sampled, or else 0.

        The weight is the number of requests since the previous sample.
        """
        self._skipped += 1
        if now_ns < self._next_ns:
            return 0
        self._next_ns = now_ns + SAMPLE_INTERVAL_NS
        weight, self._skipped = self._skipped, 0
        return weight

    def add(self, keys: list[bytes], weight: int) -> None:
        """Record the keys of a sampled request that has used several shards."""
        self._pending.append(([key[:MAX_KEY_BYTES] for key in keys[:MAX_SAMPLED_KEYS]], weight))
        if len(self._pending) == MAX_PENDING_SAMPLES:
            self._count_pending()

    def _count_pending(self) -> None:
        pending, self._pending = self._pending, []
        for keys, weight in pending:
            patterns = sorted({_generalize(key) for key in keys})[:MAX_PATTERNS]
            self.add_counts({(b"|".join(patterns), suggest_hash_tag(keys)): weight})

    def add_counts(self, added: PatternCounts) -> None:
        """Add counts. If the table is full, a new entry replaces the rarest and takes its count."""
        counts = self._counts
        for entry, weight in added.items():
            if entry not in counts and len(counts) == MAX_ENTRIES:
                counts[entry] = counts.pop(min(counts, key=counts.__getitem__))
            counts[entry] = counts.get(entry, 0) + weight

    def take_counts(self) -> PatternCounts:
        """Return the counts, and start over."""
        self._count_pending()
        counts, self._counts = self._counts, {}
        return counts

    def clear(self) -> None:
        """Forget all patterns (CONFIG RESETSTAT)."""
        self._pending = []
        self._counts = {}

    def collect(self) -> Fields:
        """Return the fields of INFO, with the most frequent patterns first."""
        self._count_pending()
        counts = self._counts
        fields: Fields = []
        for number, entry in enumerate(sorted(counts, key=counts.__getitem__)[::-1][:MAX_SHOWN]):
            text = b"keys=%b,requests=%d,hash_tag=%b" % (entry[0], counts[entry], entry[1])
            fields.append((f"{FIELD_PREFIX}{number}", text.decode()))
        return fields
