"""One snapshot, made by a forked child for the replicas that need a full resync.

Either the child writes it to a pipe, and the parent relays it to all these replicas at the pace of
the slowest (*streamed*). Or the child writes a file, which is then sent to each replica at its own
pace. Changes since the fork are sent from the backlog, beginning at ``position``.

This module never disconnects a replica. It forgets one when the connection is closed.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable
from typing import TYPE_CHECKING

from sentrio.node.replication.child_stream import ChildStream
from sentrio.node.replication.replica import Replica, SnapshotOptions
from sentrio.node.system.files import FileWriter

if TYPE_CHECKING:
    from sentrio.node.persistence.child import ForkChild
    from sentrio.node.persistence.snapshots import Snapshots
    from sentrio.node.system.files import Files


class FullSync(ChildStream):
    """A snapshot in progress, and the replicas that get it.

    It is over when it is both `ended` and `relayed`.
    """

    __slots__ = (
        "streamed",
        "snapshot_options",
        "has_deadlines",
        "position",
        "path",
        "ended",
        "succeeded",
        "relayed",
        "_mark",
        "_snapshots",
        "_child",
    )

    def __init__(
        self,
        files: Files,
        snapshots: Snapshots,
        child: ForkChild,
        snapshot_options: SnapshotOptions,
        has_deadlines: bool,
        position: int,
        mark: bytes,
    ) -> None:
        super().__init__(files)
        self.streamed = bool(mark)  # through a pipe, not by a file
        self.snapshot_options = snapshot_options  # what it contains; the same for all replicas
        self.has_deadlines = has_deadlines  # fields of its hashes expire
        self.position = position  # offset of the history at the fork
        self.path = f"temp-repl-{os.getpid()}-{position}.rdb"  # the file, unless it is streamed
        self.ended = False  # the child has exited
        self.succeeded = False  # the child wrote everything; valid once `ended`
        self.relayed = not self.streamed  # nothing is left in the pipe; always true for a file
        self._mark = mark  # 40 random hexadecimal digits that end a streamed snapshot
        self._snapshots = snapshots
        self._child = child

    def open(self) -> None:
        if self.streamed:
            super().open()

    # In the child.

    def work(self) -> None:
        """Write the snapshot. Raises OSError."""
        if self.streamed:
            self.begin_writing()
            self.write(b"$EOF:" + self._mark + b"\r\n")
            self._write_snapshot(self.write)
            self.write(self._mark)
            return
        try:
            sink = FileWriter(self._files, self.path)
            self._write_snapshot(sink.write)
            sink.finish()
        except OSError:
            self.remove_file()
            raise

    def _write_snapshot(self, write: Callable[[bytes], object]) -> None:
        self._snapshots.write_content(
            write,
            self._child,
            data=self.snapshot_options.data,
            functions=self.snapshot_options.functions,
            valkey=self.snapshot_options.valkey,
        )

    # In the parent.

    def suits(self, replica: Replica) -> bool:
        """Return whether a replica can use this snapshot."""
        return self.snapshot_options.is_compatible(replica.snapshot_options, self.has_deadlines)

    def remove_file(self) -> None:
        """Remove the file. Replicas that are being sent it keep it open."""
        with contextlib.suppress(OSError):
            self._files.remove(self.path)

    def remove(self, replica: Replica) -> None:
        replica.sync = None
        super().remove(replica)
