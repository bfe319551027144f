"""One snapshot for the replicas that need a full resync.

A *streamed* snapshot is sent to all replicas as it is made. Otherwise it is written to a file,
which is then sent to each replica at that replica's own pace. Changes since the cut are sent from
the backlog, beginning at ``position``.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sentrio.node.replication.replica import Replica, SnapshotOptions
from sentrio.node.replication.snapshot_stream import SnapshotStream
from sentrio.node.snapshot.job import SnapshotJob

if TYPE_CHECKING:
    from sentrio.node.server.server import Server


class FullSync(SnapshotStream):
    """A snapshot in progress, and the replicas that receive it."""

    def __init__(
        self,
        server: Server,
        job: SnapshotJob,
        options: SnapshotOptions,
        has_dialect: bool,
        position: int,
        streamed: bool,
    ) -> None:
        super().__init__(server, job)
        self.streamed = streamed
        self.position = position  # the replication offset at the cut
        self.path = f"temp-repl-{os.getpid()}-{position}.rdb"  # unused if `streamed`
        self.succeeded: bool | None = None  # None until all has been sent, or written to the file
        self._options = options  # the same for all replicas
        self._has_dialect = has_dialect  # whether other readers may need another snapshot

    def suits(self, replica: Replica) -> bool:
        """Return whether a replica can use this snapshot."""
        return self._options.is_compatible(replica.snapshot_options, self._has_dialect)
