"""A server's replication history, which decides if a partial resync is possible (Redis's PSYNC2).

A history is a sequence of bytes, the replication stream, with a replication ID of 40 hexadecimal
digits. A server with the ID R and the offset N has exactly the data that the first N bytes of the
history R produce.

A replica that is promoted begins a new history with a new ID. It remembers the old ID and the
offset at which the new history branches off. Up to that offset both are the same, so the other
replicas of its old master can continue with a partial resync.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sentrio.node.persistence.lineage import Position, find_common_offset, merge_ancestors
from sentrio.node.replication.backlog import Backlog

NO_ID: Final = b"0" * 40
ID_LENGTH: Final = 40
MAX_FORMER_IDS: Final = 16
# The auxiliary field of a snapshot that counts the master's commands that failed on the replica. If
# it is present, the snapshot probably differs from the master's data.
FAILURES: Final = b"repl-failed-commands"


def read_failures(aux: dict[bytes, bytes]) -> int:
    """Return how many commands of the master had failed on the replica that wrote a snapshot."""
    failures = aux.get(FAILURES, b"")
    return int(failures) if failures.isdigit() else 0


class History:
    """The replication IDs and offset of this server, and its backlog.

    After a promotion, the former master's replicas can continue up to the branch point:

    >>> history = History(iter([b"old", b"new"]).__next__)
    >>> backlog = history.open_backlog(1024)
    >>> backlog.append(b"abc")
    >>> history.fork()
    >>> backlog.append(b"de")
    >>> history.includes(Position(b"old", 3)), history.includes(Position(b"old", 4))
    (True, False)
    """

    __slots__ = (
        "id",
        "ancestors",
        "selected",
        "backlog",
        "loaded",
        "is_provisional",
        "has_own_changes",
        "lacks_data",
        "failures",
        "_former",
        "_offset",
        "_generate_id",
    )

    def __init__(self, generate_id: Callable[[], bytes]) -> None:
        self._generate_id = generate_id
        # The replication ID of the data (``master_replid``). While there is a backlog, the data is
        # exactly the result of the first `offset` bytes of that history. Without a backlog, changes
        # do not advance the offset.
        self.id = generate_id()
        # Earlier replication IDs, newest first, with the offset up to which each history equals the
        # current one. The list is replaced, never changed in place.
        self.ancestors: list[Position] = []
        self.selected = 0  # the database that the stream of this server's master has selected
        # The backlog is None while no replica may need it, as on a master that has never had a
        # replica. Nothing is streamed then, so the offset does not change.
        self.backlog: Backlog | None = None
        # The position of the data that were loaded at startup; None if the files recorded none.
        self.loaded: Position | None = None
        # True while this replica still has data whose position in its files was not exact, under a
        # newly generated `id` that no other server knows.
        self.is_provisional = False
        # True if clients have written to this replica, or it has skipped unsupported data. It then
        # takes a full copy after a restart, which is how an operator undoes either.
        self.has_own_changes = False
        # True if this replica has none of its master's data, because it has not received them yet
        # or has deleted them for a full resync. Promoting the replica would lose everything.
        self.lacks_data = False
        # How many commands of the master have failed since the last full resync, here or on the
        # replica that the data were copied from. If any have, the data probably differ from the
        # master's.
        self.failures = 0
        self._former: list[bytes] = []  # recent previous values of `id`, the latest first
        # The offset while there is no backlog. With one, the backlog's end is the offset.
        self._offset = 0

    @property
    def counted_id(self) -> bytes:
        """The replication ID to store in files, or b"" if the data has no valid offset."""
        if self.backlog is None or self.lacks_data:
            return b""
        # A provisional ID was generated when this replica started, so its master does not know it.
        # Store the ID from the loaded files instead. Otherwise, after the replica's next restart,
        # the master would seem to have lost the data of the provisional ID.
        return self.loaded.id if self.is_provisional and self.loaded is not None else self.id

    @property
    def offset(self) -> int:
        """How many bytes of the history the data include (``master_repl_offset``)."""
        return self._offset if self.backlog is None else self.backlog.end

    @property
    def lineage(self) -> list[Position]:
        """The current position, followed by the ancestors."""
        return [Position(self.id, self.offset), *self.ancestors]

    @property
    def second(self) -> Position:
        """The latest ancestor (``master_replid2``), or NO_ID and -1 if there is none."""
        return self.ancestors[0] if self.ancestors else Position(NO_ID, -1)

    def ends_with(self, data: bytes) -> bool:
        """Return whether these are the latest bytes of the stream."""
        return self.backlog is not None and self.backlog.ends_with(data)

    @property
    def is_blank(self) -> bool:
        """Whether this server has never shared a replication history with another server."""
        return self.backlog is None and self.loaded is None and not self._offset

    def serve(self, size: int) -> None:
        """Create a backlog on a master, because a replica has asked to sync (``syncCommand``).

        Without a backlog, changes have not advanced the offset, so the replication ID changes too.
        """
        if self.backlog is None:
            self.start_new_history()
            self.open_backlog(size)

    def open_backlog(self, size: int) -> Backlog:
        """Return the backlog; create it at the current offset if there is none."""
        if self.backlog is None:
            self.backlog = Backlog(size, self._offset)
        return self.backlog

    def drop_backlog(self) -> None:
        """Free the backlog (``repl-backlog-ttl``).

        Changes no longer advance the offset. So the server takes a new replication ID, which rules
        out a partial resync with the old ID.
        """
        if self.backlog is not None:
            self._offset = self.backlog.end
            self.backlog = None
            self.start_new_history()

    def start_new_history(self) -> None:
        """Take a new replication ID and forget the ancestors, so that replicas resync fully."""
        self._change_id(self._generate_id())
        self.ancestors = []

    def fork(self) -> None:
        """Take a new replication ID, and keep the old one as secondary (``shiftReplicationId``)."""
        self.rename(self._generate_id())

    def join(self, id: bytes, offset: int) -> None:
        """Adopt a master's replication ID and offset after a full resync."""
        self._change_id(id)
        self.ancestors = []
        self._offset = offset
        if self.backlog is not None:
            self.backlog = Backlog(self.backlog.size, offset)

    def rename(self, id: bytes) -> None:
        """Adopt the ID by which the master now knows this history (``+CONTINUE <id>``)."""
        if id != self.id:
            end = self.offset
            self.ancestors = merge_ancestors(
                [Position(old, min(offset, end)) for old, offset in self.lineage if old != id]
            )
            self._change_id(id)

    def inherit(self, lineage: list[Position]) -> None:
        """Add the ancestors in another lineage, if that lineage has the same replication ID."""
        if lineage and lineage[0].id == self.id:
            own = self.ancestors
            self.ancestors = merge_ancestors([*own[:1], *lineage[1:], *own[1:]])

    def _change_id(self, id: bytes) -> None:
        self._former = [self.id, *self._former][:MAX_FORMER_IDS]
        self.id = id
        self.is_provisional = False

    def has_had(self, id: bytes) -> bool:
        """Return whether ``id`` is a current or recent replication ID, or was loaded at startup."""
        if self.loaded is not None and id == self.loaded.id:
            return True
        return id == self.id or id in self._former

    def is_since_start(self, id: bytes) -> bool:
        """Return whether ``id`` is the current replication ID, or one used since startup."""
        is_loaded = self.loaded is not None and id == self.loaded.id
        return id == self.id or (id in self._former and not is_loaded)

    def includes(self, position: Position) -> bool:
        """Return whether this server's stream begins with the stream up to ``position``."""
        return 0 <= find_common_offset([position], self.lineage) == position.offset
