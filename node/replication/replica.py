"""A replica, as its master sees it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.engine.session import Session

if TYPE_CHECKING:
    from sentrio.node.replication.full_sync import FullSync
    from sentrio.node.replication.sync.machine.commit import Progress

# States of a replica, in order. A partial resync goes straight to CATCHING_UP.
UNKNOWN: Final = 0  # has not sent PSYNC or SYNC: an ordinary client so far
WAIT_BGSAVE_START: Final = 1  # for a snapshot to be started
WAIT_BGSAVE_END: Final = 2  # its snapshot is being written to a file, or streamed to it
SEND_BULK: Final = 3  # is sent the snapshot's file
WAIT_FIRST_ACK: Final = 4  # has a streamed snapshot; its first REPLCONF ACK starts the stream
CATCHING_UP: Final = 5  # is sent the backlog
ONLINE: Final = 6  # is sent new data with each batch
STATE_NAMES: Final = (
    *("unknown", "wait_bgsave", "wait_bgsave", "send_bulk"),
    *("online", "online", "online"),
)


class SnapshotOptions:
    """What a replica wants a snapshot to contain (``REPLCONF rdb-filter-only``), and its form.

    ``valkey`` is the form of hashes with fields that expire. Redis and Valkey read only their own;
    Sentrio reads both.
    """

    __slots__ = ("data", "functions", "valkey")

    def __init__(self) -> None:
        self.data = True
        self.functions = True
        self.valkey = False

    def is_compatible(self, other: SnapshotOptions, has_deadlines: bool) -> bool:
        """Return whether one snapshot suits both. ``has_deadlines``: it has expiring fields."""
        if has_deadlines and self.valkey != other.valkey:
            return False
        return self.data == other.data and self.functions == other.functions

    @property
    def filtered(self) -> bool:
        """Return whether anything is to be left out."""
        return not (self.data and self.functions)


class Replica:
    """A client that receives the replication stream, or has announced itself as a replica."""

    __slots__ = (
        "session",
        "state",
        "position",
        "offset",
        "logged",
        "has_diverged",
        "progress",
        "port",
        "address",
        "node_id",
        "capa_eof",
        "capa_psync2",
        "capa_scrub",
        "is_pre_psync",
        "snapshot_only",
        "is_archiver",
        "requested",
        "snapshot_options",
        "since",
        "sync",
        "loaded",
        "file",
        "file_left",
        "lagging_since",
    )

    def __init__(self, session: Session) -> None:
        self.session = session  # the client's session; its ID identifies the replica
        # One of the above. It only advances, until the replica is disconnected.
        self.state = UNKNOWN
        # Position in the history up to which data has been queued for it; never beyond the end.
        # Valid from WAIT_BGSAVE_END on: the backlog keeps everything after the lowest position.
        self.position = 0
        # Offset that it last acknowledged, or resumed from; -1: none. Never decreases.
        self.offset = -1
        # Offset up to which its append-only file is synced, by its own account; -1: unknown.
        self.logged = -1
        self.has_diverged = False  # commands have failed on it, so its data probably differ
        self.progress: Progress | None = None  # set if it takes part in synchronous replication
        # As announced by REPLCONF; 0 and empty: not announced.
        self.port = 0
        self.address = ""
        self.node_id = b""  # in a cluster
        self.capa_eof = False  # capa eof: accepts a snapshot that ends with a mark
        self.capa_psync2 = False  # capa psync2: accepts a new replication ID in +CONTINUE
        self.capa_scrub = False  # capa scrub2: compares its data with the frames of the scrub
        self.is_pre_psync = False  # has sent SYNC: neither receives nor acknowledges offsets
        self.snapshot_only = False  # rdb-only: is disconnected after the snapshot
        # An archiver copies the stream, but cannot take over, so it never counts as a replica. It
        # stays in CATCHING_UP, and each ACK requests the stream up to the current offset.
        self.is_archiver = False
        self.requested = 0
        self.snapshot_options = SnapshotOptions()
        self.since = 0  # when it asked for a full resync, Unix milliseconds
        self.sync: FullSync | None = None  # the snapshot that it gets; set only in WAIT_BGSAVE_END
        # In WAIT_BGSAVE_END: it has sent an ACK, and so has loaded the snapshot that is still being
        # streamed.
        self.loaded = False
        # In SEND_BULK: the snapshot's file, and how many of its bytes are still to be read.
        self.file = -1
        self.file_left = 0
        # Since when the backlog has kept more for it than the soft output limit, in Unix
        # milliseconds; 0: it does not.
        self.lagging_since = 0

    @property
    def needs_backlog(self) -> bool:
        """Whether the backlog must keep everything after ``position`` for it."""
        return WAIT_BGSAVE_END <= self.state <= CATCHING_UP and not self.snapshot_only

    @property
    def name(self) -> str:
        """The replica's name in log lines."""
        if self.session.socket.is_unix:
            return f"client id #{self.session.id}"
        if self.is_archiver:
            return f"{self.host}:<archiver>"
        return f"{self.host}:{self.port or '<unknown-replica-port>'}"

    @property
    def host(self) -> str:
        """The address that it has announced, or else that of its connection."""
        if self.address:
            return self.address
        return self.session.socket.address.rpartition(b":")[0].decode(errors="replace").strip("[]")

    def is_at(self, host: str, port: int) -> bool:
        """Return whether this is the replica's address."""
        return self.port == port and self.host.lower() == host.lower()

    @property
    def streaming(self) -> bool:
        """Return whether it has all data, and receives the stream or is about to."""
        return self.state >= WAIT_FIRST_ACK

    @property
    def unsent(self) -> int:
        """Bytes in its output buffer."""
        return self.session.out_size + sum(map(len, self.session.out))

    def push(self, data: bytes) -> None:
        """Queue bytes for it."""
        session = self.session
        session.out.append(data)
        if session.wake is not None:
            session.wake()

    def kill(self) -> None:
        """Disconnect it in the next batch. For use while the hub is serving its connection."""
        session = self.session
        session.killed = True
        if session.wake is not None:
            session.wake()

    def disconnect(self) -> None:
        """Disconnect it at once."""
        session = self.session
        if session.close is not None:
            session.close()

    def close_after_flush(self) -> None:
        """Disconnect it once its output buffer is empty."""
        session = self.session
        session.closing = True
        if session.wake is not None:
            session.wake()
