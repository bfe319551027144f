"""How full a shard is, and how full it may get."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final, Self

# These three are fractions of a shard's memory limit.
NEARLY_FULL: Final = 0.85
MAX_EXCESS: Final = 0.1  # how far a nearly full shard may be above the cluster as a whole
HEADROOM: Final = 0.03  # what a move leaves free, so that its target is not overfull right away

# How many keys a node looks at in one turn to measure slots, as in one CLUSTER SLOT_MEMORY.
MAX_SIZE_SAMPLES: Final = 32_768


@dataclass(frozen=True, slots=True)
class ShardMemory:
    """A master's memory in bytes. Without `maxmemory`, the ``limit`` is the memory of its host."""

    used: int
    limit: int
    evicts: bool = False

    @classmethod
    def from_info(cls, info: Mapping[str, str]) -> Self:
        """Return the memory that counts towards the limit, given the fields of INFO."""
        used = int(info.get("used_memory", 0)) - int(info.get("mem_not_counted_for_evict", 0))
        maxmemory = int(info.get("maxmemory", 0))
        limit = maxmemory or int(info.get("total_system_memory", 0)) or sys.maxsize
        return cls(used, limit, maxmemory > 0 and info.get("maxmemory_policy") != "noeviction")

    @property
    def usage(self) -> float:
        """The fraction of the limit that is used. It may exceed 1."""
        return self.used / self.limit

    def plus(self, size: int) -> Self:
        """Return the memory with ``size`` more bytes in use."""
        return replace(self, used=self.used + size)


Shards = Mapping[str, ShardMemory]


def _compute_max_usage(shards: Shards) -> float:
    used = sum(shard.used for shard in shards.values())
    return max(NEARLY_FULL, used / sum(shard.limit for shard in shards.values()) + MAX_EXCESS)


def list_overfull(shards: Shards) -> list[str]:
    """Return the shards that are nearly full while others have room.

    >>> list_overfull({"a": ShardMemory(90, 100), "b": ShardMemory(90, 200)})
    ['a']
    >>> list_overfull({"a": ShardMemory(99, 100), "b": ShardMemory(90, 100)})
    []
    """
    return [name for name in shards if min(shards[name].usage, 1) >= _compute_max_usage(shards)]


def compute_ceiling(shards: Shards) -> float:
    """Return the usage up to which a move may fill one of these shards."""
    return min(_compute_max_usage(shards), 1) - HEADROOM
