"""The state that a node keeps across restarts, and what it implies about the loaded data."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random
from typing import Final

from sentrio.node.replication.sync.protocol.record import Record

MAX_HISTORIES: Final = 16
MAX_RUNS: Final = 8  # how many process lifetimes are remembered, besides one in the in-sync set


def generate_id(random: Random) -> str:
    """Return a new ID for a node, a process lifetime or a sentinel: 32 hexadecimal digits."""
    return f"{random.getrandbits(128):032x}"


@dataclass(frozen=True, slots=True)
class HistoryEpoch:
    """A replication ID, and the epoch in which the master that used this ID was promoted."""

    id: str
    epoch: int


@dataclass(frozen=True, slots=True)
class CleanShutdown:
    """The replication ID and offset at a clean shutdown.

    ``runs`` are the IDs of the node's process lifetimes whose data it had at the shutdown.
    """

    id: str
    offset: int
    runs: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class SavedRun:
    """One run of this node, and how much of its data survives a crash.

    - ``has_aof``: the files keep what the run has synced to the append-only file.
    - ``syncs_always``: the run has synced every write that it has acknowledged.
    """

    id: str
    has_aof: bool = False
    syncs_always: bool = False


@dataclass(slots=True)
class SavedState:
    """The state of a node that outlives its process.

    - ``node``: the ID of the node's files.
    - ``record``: the newest record that the node knows.
    - ``shutdown``: set by a clean shutdown, and cleared by the next start.
    - ``histories``: the epoch of each recent replication ID, newest first. This mapping is needed
      because data files record only a replication ID.
    - ``min_offset``: the offset up to which the node is known to have synced its append-only file
      while it was alone in the in-sync set.
    - ``runs``: the recent runs, newest first. If the in-sync set lists this
      node with a run that is missing here, that run used other files.
    - ``damage``: the damage found at a start. It is cleared when the data are replaced or accepted.
    """

    node: str
    record: Record | None = None
    shutdown: CleanShutdown | None = None
    histories: tuple[HistoryEpoch, ...] = ()
    min_offset: int = 0
    runs: tuple[SavedRun, ...] = ()
    damage: str = ""

    @property
    def had_aof(self) -> bool:
        """Whether the process of this node that is listed in the in-sync set used an AOF."""
        listed = self.record.find_node(self.node) if self.record is not None else None
        run = None if listed is None else self.find_run(listed.run)
        return run is not None and run.has_aof

    def find_epoch(self, id: str) -> int:
        """Return the epoch in which the master with this replication ID was promoted, or 0."""
        return next((history.epoch for history in self.histories if history.id == id), 0)

    def note_history(self, id: str, epoch: int) -> None:
        """Remember that the master with the replication ID ``id`` was promoted in ``epoch``."""
        others = [history for history in self.histories if history.id != id]
        self.histories = (HistoryEpoch(id, epoch), *others)[:MAX_HISTORIES]

    def find_run(self, id: str) -> SavedRun | None:
        """Return the run with this ID, or None."""
        return next((run for run in self.runs if run.id == id), None)

    def note_run(self, run: SavedRun) -> None:
        """Remember the current run."""
        if self.runs[:1] != (run,):
            runs = [run, *(each for each in self.runs if each.id != run.id)]
            listed = [
                each for each in runs[MAX_RUNS:] if self.record and self.record.find((each.id,))
            ]
            self.runs = (*runs[:MAX_RUNS], *listed)

    def disown_data(self) -> None:
        """Clear the flags of each :class:`SavedRun`, since the files may have lost its data."""
        self.runs = tuple(SavedRun(run.id) for run in self.runs)

    def is_superseded_by(self, record: Record | None) -> bool:
        """Return whether a master's record shows that the shard does not rely on these files."""
        own = self.record
        if own is None or record is None or record.find_node(self.node) is not None:
            return False
        is_same_shard = record.shard == own.shard and not set(own.voters).isdisjoint(record.voters)
        return is_same_shard and record.epoch >= own.epoch

    def supersede(self, record: Record, id: str) -> None:
        """Adopt such a record before the files change. ``id`` is its master's replication ID."""
        self.record = record
        self.shutdown = None
        self.min_offset = 0
        self.disown_data()
        self.note_history(id, record.master_epoch)

    def note_damage(self, damage: str) -> None:
        """Note that the files have lost data. ``damage`` describes the loss."""
        self.damage = damage
        self.shutdown = None
        self.min_offset = 0
        self.disown_data()

    def take_runs(self, id: str, offset: int) -> tuple[str, ...]:
        """Return the IDs of the earlier runs whose data are complete in the loaded files.

        ``id`` and ``offset`` are the replication position at which those files end. The result is
        empty after a crash, or if the files have changed since the shutdown. ``shutdown`` is
        cleared.
        """
        shutdown, self.shutdown = self.shutdown, None
        is_clean = shutdown is not None and (shutdown.id, shutdown.offset) == (id, offset)
        return shutdown.runs if shutdown is not None and is_clean else ()
