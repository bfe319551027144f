"""What a node remembers across a restart, and what that says about the data that it has loaded."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random
from typing import Final

from sentrio.node.replication.sync.machine.record import Record

MAX_HISTORIES: Final = 16
MAX_RUNS: Final = 8  # besides one that the record lists


def generate_id(random: Random) -> str:
    """Return a new ID for a node, a run or a voter: 32 hexadecimal digits."""
    return f"{random.getrandbits(128):032x}"


@dataclass(frozen=True, slots=True)
class HistoryEpoch:
    """A replication ID, and the ``master_epoch`` of the master that wrote that history."""

    id: str
    epoch: int


@dataclass(frozen=True, slots=True)
class CleanShutdown:
    """The position at which a process ended, and the runs whose data it had."""

    id: str
    offset: int
    runs: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class SavedRun:
    """A run on these files, and what they keep of its data after a crash.

    has_aof        what it has synced to the append-only file
    syncs_always   and that is each write that it has acknowledged
    """

    id: str
    has_aof: bool = False
    syncs_always: bool = False


@dataclass(slots=True)
class SavedState:
    """The state of a node that outlives its process.

    node           the ID of the node's files
    record         the newest that it knows
    shutdown       set by a clean shutdown, and cleared by the next start
    histories      the latest first. Files name their replication ID, and this gives its epoch.
    min_offset     the only member has synced its append-only file at least up to here
    runs           the latest first. A member's run that is missing here had other files.
    damage         what was found damaged at a start, until the data are replaced or accepted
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
        """Whether the record lists a run that has kept its data in an append-only file."""
        listed = self.record.find_node(self.node) if self.record is not None else None
        run = None if listed is None else self.find_run(listed.run)
        return run is not None and run.has_aof

    def find_epoch(self, id: str) -> int:
        """Return the epoch of the history with this replication ID, or 0."""
        return next((history.epoch for history in self.histories if history.id == id), 0)

    def note_history(self, id: str, epoch: int) -> None:
        """Remember the epoch of the current history."""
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
        """Note that the files may no longer have the data of the runs so far."""
        self.runs = tuple(SavedRun(run.id) for run in self.runs)

    def note_damage(self, damage: str) -> None:
        """Note that the files have lost data, as the text describes."""
        self.damage = damage
        self.shutdown = None
        self.min_offset = 0
        self.disown_data()

    def take_runs(self, id: str, offset: int) -> tuple[str, ...]:
        """Return the earlier runs whose data are complete in files that end at this position.

        There are none after a crash, or if the files have changed since the shutdown.
        """
        shutdown, self.shutdown = self.shutdown, None
        is_clean = shutdown is not None and (shutdown.id, shutdown.offset) == (id, offset)
        return shutdown.runs if shutdown is not None and is_clean else ()
