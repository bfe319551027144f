"""The sizes and times that bound a snapshot's work and memory."""

# Compiled by mypyc.
from __future__ import annotations

from sentrio.node.system.memory_budget import MIN_SNAPSHOT_BYTES, SNAPSHOT_SHARE


class SnapshotLimits:
    """The limits of one server's snapshots. Tests lower them, to get many steps from few keys."""

    def __init__(self) -> None:
        # One step visits at most this many slots of a key table, and takes about this many values
        # that the table cannot encode itself.
        self.slots_per_step = 1024
        self.rows_per_step = 16
        self.small_value_bytes = 16 << 10  # a value with more memory is encoded in several steps
        # A slice ends after this time, or after this many steps.
        self.slice_ns = 700_000
        self.steps_per_slice = 1024
        # The seconds until the next slice, without and with a steady flow of requests. Clients
        # that wait for each reply make short turns, and would otherwise get little of the thread.
        self.idle_intermission = 0.0
        self.busy_intermission = 0.001
        # So much output is taken at once for a receiver, and for a file.
        self.chunk_bytes = 1 << 18
        self.file_chunk_bytes = 1 << 20
        # Writes pause while the snapshot holds more than this share of the data's memory, and more
        # than this many bytes.
        self.buffer_share = SNAPSHOT_SHARE
        self.min_buffer_bytes = MIN_SNAPSHOT_BYTES
        self.stall_ns = 5_000_000_000  # a snapshot fails if writes pause and nothing is read
        self.spill_bytes = 4 << 20  # a stream moves more than this from memory to the disk
        self.min_free_disk_bytes = 256 << 20
