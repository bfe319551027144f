"""A replica, as its master sees it."""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.engine.session import Session
from sentrio.node.protocol.number import parse_integer
from sentrio.node.rdb.dialects import FOR_ANY, FOR_OLD, FOR_VALKEY_9_0, FOR_VALKEY_9_1

if TYPE_CHECKING:
    from sentrio.node.replication.sync.protocol.commit import Progress

# States of a replica, in order. A partial resync goes straight to CATCHING_UP.
UNKNOWN: Final = 0  # the client has not sent PSYNC or SYNC yet
WAIT_BGSAVE_START: Final = 1  # the replica waits for a snapshot to be started
WAIT_BGSAVE_END: Final = 2  # the snapshot is being written to a file, or streamed to the replica
SEND_BULK: Final = 3  # the snapshot's file is being sent to the replica
WAIT_FIRST_ACK: Final = 4  # the snapshot was streamed; the first REPLCONF ACK starts the stream
CATCHING_UP: Final = 5  # the replica is being sent the backlog, or the log on disk
ONLINE: Final = 6  # the replica is sent new data with each batch
STATE_NAMES: Final = (
    *("unknown", "wait_bgsave", "wait_bgsave", "send_bulk"),
    *("online", "online", "online"),
)


class SnapshotOptions:
    """What a replica wants a snapshot to contain (``REPLCONF rdb-filter-only``), and its format.

    ``dialect`` (:mod:`sentrio.node.rdb.dialects`) follows from what the replica has announced. The
    servers that announce nothing are the old ones.
    """

    __slots__ = ("data", "functions", "dialect")

    def __init__(self) -> None:
        self.data = True
        self.functions = True
        self.dialect = FOR_OLD

    def note_version(self, version: bytes) -> None:
        """Take the version that Valkey, Sentrio and its tools announce, and Redis does not."""
        numbers = [parse_integer(part) or 0 for part in version.split(b".")[:2]]
        if numbers >= [9]:
            self.dialect = FOR_VALKEY_9_1 if numbers >= [9, 1] else FOR_VALKEY_9_0

    def note_unknown_reader(self) -> None:
        """Note that the reader is some Redis since 8.0, or a program that stores the snapshot."""
        if self.dialect == FOR_OLD:
            self.dialect = FOR_ANY

    def is_compatible(self, other: SnapshotOptions, has_dialect: bool) -> bool:
        """Return whether one snapshot can satisfy both these options and ``other``.

        ``has_dialect`` says whether the snapshot has values whose encoding depends on the reader.
        """
        if has_dialect and self.dialect != other.dialect:
            return False
        return self.data == other.data and self.functions == other.functions

    @property
    def filtered(self) -> bool:
        """Whether the snapshot must leave out the keys or the functions."""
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
        "loaded",
        "file",
        "file_left",
        "lagging_since",
    )

    def __init__(self, session: Session) -> None:
        self.session = session  # the client's session; its ID identifies the replica
        # The state, from UNKNOWN to ONLINE. Only a slow replica goes back, to CATCHING_UP.
        self.state = UNKNOWN
        # The offset up to which data has been queued for the replica, which never exceeds the
        # master's offset. It is valid from WAIT_BGSAVE_END on. The backlog or the append-only
        # file keeps everything after the lowest position of any replica.
        self.position = 0
        # The offset that the replica last acknowledged or resumed from, or -1. It never decreases.
        self.offset = -1
        # The offset up to which the replica reports its append-only file as synced; -1 if unknown.
        self.logged = -1
        # True if commands have failed on the replica, so that its data probably differ.
        self.has_diverged = False
        self.progress: Progress | None = None  # set if the replica uses synchronous replication
        # The port and the address that REPLCONF has announced; 0 and empty if not announced.
        self.port = 0
        self.address = ""
        self.node_id = b""  # the replica's node ID, in a cluster
        self.capa_eof = False  # capa eof: accepts a snapshot that ends with a mark
        self.capa_psync2 = False  # capa psync2: accepts a new replication ID in +CONTINUE
        self.capa_scrub = False  # capa scrub3: checks its data against the master's checksums
        self.is_pre_psync = False  # the replica sent SYNC, so it does not use offsets
        self.snapshot_only = False  # rdb-only: the client is disconnected after the snapshot
        # An archiver is a client that copies the stream for backups. It cannot take over, so it
        # never counts as a replica. It stays in CATCHING_UP, and each of its ACKs requests the
        # stream up to the current offset, which is stored in `requested`.
        self.is_archiver = False
        self.requested = 0
        self.snapshot_options = SnapshotOptions()
        self.since = 0  # when the replica asked for a full resync, in Unix milliseconds
        # True if the replica has sent an ACK while still in WAIT_BGSAVE_END. It has then already
        # loaded the streamed snapshot.
        self.loaded = False
        # In SEND_BULK: the descriptor of the snapshot's file, and the number of bytes left to read.
        self.file = -1
        self.file_left = 0
        # When the replica's unsent part of the backlog reached the soft output limit, in Unix
        # milliseconds; 0 while it is below the limit.
        self.lagging_since = 0

    @property
    def needs_backlog(self) -> bool:
        """Whether this replica has yet to be sent the stream after ``position``."""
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
        """The host that the replica has announced, or else the IP address of its connection."""
        if self.address:
            return self.address
        return self.session.socket.address.rpartition(b":")[0].decode(errors="replace").strip("[]")

    def is_at(self, host: str, port: int) -> bool:
        """Return whether the replica has this host and port."""
        return self.port == port and self.host.lower() == host.lower()

    @property
    def is_follower(self) -> bool:
        """Whether this is a server that keeps a copy, and not a tool that saves one."""
        return not self.snapshot_only and not self.is_archiver

    @property
    def streaming(self) -> bool:
        """Whether the replica has its initial data, and receives the stream or is about to."""
        return self.state >= WAIT_FIRST_ACK

    @property
    def unsent(self) -> int:
        """The number of bytes in the replica's output buffer."""
        return self.session.out_size + sum(map(len, self.session.out))

    def push(self, data: bytes) -> None:
        """Queue bytes in the replica's output buffer."""
        session = self.session
        session.out.append(data)
        if session.wake is not None:
            session.wake()

    def kill(self) -> None:
        """Disconnect the replica in the event loop's next batch, instead of at once.

        Use this instead of :meth:`disconnect` while the event loop is serving the replica's
        connection.
        """
        session = self.session
        session.killed = True
        if session.wake is not None:
            session.wake()

    def disconnect(self) -> None:
        """Disconnect the replica at once."""
        session = self.session
        if session.close is not None:
            session.close()

    def close_after_flush(self) -> None:
        """Disconnect the replica once its output buffer is empty."""
        session = self.session
        session.closing = True
        if session.wake is not None:
            session.wake()
