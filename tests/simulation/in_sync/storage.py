"""A node's data, and what remains of them on its disk. An offset counts writes, not bytes."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from random import Random
from typing import Final, NamedTuple

from sentrio.node.replication.sync.protocol.state import SavedState

# How a node keeps its data: the policy of its append-only file, or without one.
ALWAYS: Final = "always"
EVERY_SECOND: Final = "everysec"
NO_AOF: Final = "none"


@dataclass(slots=True, eq=False)
class Write:
    """A client's write. All logs that contain it are equal up to it."""

    is_replicated: bool = False  # a second node has received it


def is_prefix(log: list[Write], length: int, other: list[Write]) -> bool:
    """Return whether ``other`` begins with the first ``length`` writes of ``log``."""
    return length == 0 or (len(other) >= length and other[length - 1] is log[length - 1])


class Snapshot(NamedTuple):
    """The first ``offset`` writes of a log that only grows, and their replication ID."""

    id: str
    log: list[Write]
    offset: int


@dataclass(slots=True)
class Disk:
    """A node's folder. ``written`` survives the end of the process, and ``synced`` a power cut."""

    written: Snapshot
    synced: Snapshot
    state: SavedState | None = None
    fails_syncs: bool = False
    fails_saves: bool = False
    runs: set[str] = field(default_factory=set)  # those that have saved the state in this folder

    @classmethod
    def make_empty(cls) -> Disk:
        """Return a folder without files."""
        nothing = Snapshot("", [], 0)
        return cls(nothing, nothing)

    def copy(self) -> Disk:
        """Return a copy of the folder, on a disk that works."""
        return Disk(self.written, self.written, self.state and replace(self.state))

    def sync(self, data: Snapshot) -> bool:
        """Write and sync the data. Return False if that fails."""
        if not self.fails_syncs:
            self.written = self.synced = data
        return not self.fails_syncs

    def cut_power(self, draw: Random) -> None:
        """Lose some or all of what has not been synced."""
        offset = draw.randint(self.synced.offset, self.written.offset)
        if offset > self.synced.offset and draw.random() < 0.5:
            self.synced = self.written._replace(offset=offset)
        self.written = self.synced
