"""What one node knows of its transactions. :mod:`.participant` has the rules that change it."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.cluster.transactions.protocol.locks import LockTable
from sentrio.cluster.transactions.protocol.stamps import SlotStamps

OUTCOME_BYTES: Final = 256  # the memory that an outcome takes, excluding its replies


class TransactionPart:
    """The state of one transaction at one shard.

    link      the ID of the coordinator's connection, or 0 if it is gone
    since     when the part got its locks, or was prepared
    heard     when the last request for the part arrived
    grace_ms  how much longer than usual the coordinator may be silent
    time      the current time for the part's commands, in Unix milliseconds
    changes   what the commit executes. Only the driver interprets them
    ranks     the rank of each step, by the index of its first change
    size      the bytes of memory that the changes take
    published the bytes of memory that its messages take on their way through the log
    slots     a slot of each participant, this shard's first. Empty until the part is prepared
    unknown   those of ``slots`` whose shards have not said that they are prepared
    serial    counts the prepared parts whose clients may already have a reply; otherwise 0
    """

    __slots__ = (
        *("txid", "link", "since", "heard", "is_started", "is_released"),
        *("needs_commit", "time", "changes", "ranks", "size", "slots", "unknown", "serial"),
        *("script", "script_since", "grace_ms", "is_killed", "needs_sync", "published"),
    )

    def __init__(self, txid: bytes, link: int, since: int) -> None:
        self.txid = txid
        self.link = link
        self.since = since
        self.heard = since
        self.grace_ms = 0
        self.is_started = False  # whether a request has acquired its locks and begun to run
        self.is_released = False  # whether a RELEASE has arrived, even if it was refused
        self.needs_commit = False  # set by the driver; see NEEDS_COMMIT
        self.needs_sync = False  # the reply to its PREPARE waits for the disks
        # What the last RUNNING step has reported, and whether SCRIPT KILL has chosen that script.
        self.script = b""
        self.script_since = 0
        self.is_killed = False
        self.time = 0
        self.changes: list[list[bytes]] = []
        self.ranks: dict[int, int] = {}
        self.size = self.published = 0
        self.slots: list[int] = []
        self.unknown: list[int] = []
        self.serial = 0


class CommitOutcome:
    """What a shard remembers of a prepared transaction that it has committed.

    ``slots`` has one of its own slots, followed by a slot of each shard that may still be prepared,
    or become so again after a power cut. A shard that has committed without hearing from the
    coordinator also keeps the ``replies`` of its deferred commands.
    """

    __slots__ = ("slots", "replies", "size", "since", "offset", "is_durable")

    def __init__(self, slots: list[int], replies: list[bytes], since: int) -> None:
        self.slots = slots
        self.replies = replies
        self.size = OUTCOME_BYTES + sum([len(wire) for wire in replies])
        self.since = since
        self.offset = -1  # set by the driver: a replication offset that includes the commit
        self.is_durable = False  # this shard's own commit is known to be on enough disks

    @property
    def is_needed(self) -> bool:
        """Whether a shard, or this master's successor, may still ask for the outcome."""
        return len(self.slots) > 1 or not self.is_durable


class ParticipantState:
    """A node's open, prepared and committed transactions, and their locks."""

    def __init__(self, token: int) -> None:
        self.is_active = False
        # The fencing token, which must differ between processes. It changes when another shard may
        # have been told that a transaction will never be prepared here.
        self.token = token
        self.locks = LockTable()
        self.stamps = SlotStamps()  # its positions are valid while `token` stays the same
        self.parts: dict[bytes, TransactionPart] = {}  # by transaction ID; empty on a replica
        self.prepared: dict[bytes, list[bytes]] = {}  # the log record of each prepared transaction
        self.outcomes: dict[bytes, CommitOutcome] = {}  # oldest first
        self.retained = 0  # the total size of `outcomes` in bytes
        # A moving average of how long the parts that need an fsync have stayed prepared.
        self.usual_sync_ms = 0.0
        self.serial = 0  # the highest `TransactionPart.serial` so far
