"""What one node knows of its transactions. :mod:`.participant` has the rules that change it."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.cluster.transactions.protocol.locks import SlotLocks

OUTCOME_BYTES: Final = 256  # the memory that an outcome takes, excluding its replies


class TransactionPart:
    """The state of one transaction at one shard.

    link      the ID of the coordinator's connection, or 0 if it is gone
    since     when the part got its locks, or was prepared
    heard     when the last request for the part arrived
    time      the current time for the part's commands, in Unix milliseconds
    changes   what the commit executes. Except for RECORD_CHANGE, only the driver interprets them
    size      the bytes of memory that the changes take
    decider   a slot of the deciding shard, once the part is prepared; otherwise -1
    lsns      the log sequence numbers of other shards that the part's commit relies on
    """

    __slots__ = (
        "txid",
        "link",
        "since",
        "heard",
        "is_started",
        "is_released",
        "time",
        "changes",
        "size",
        "decider",
        "lsns",
    )

    def __init__(self, txid: bytes, link: int, since: int) -> None:
        self.txid = txid
        self.link = link
        self.since = since
        self.heard = since
        self.is_started = False  # whether a request has acquired its locks and begun to run
        self.is_released = False  # whether a RELEASE has arrived, even if it was refused
        self.time = 0
        self.changes: list[list[bytes]] = []
        self.size = 0
        self.decider = -1
        self.lsns = b""


class CommitOutcome:
    """What a shard remembers of a transaction that it has committed.

    At the decider (the shard that logs the commit decision), ``slots`` has one of its own slots,
    followed by a slot of each shard that may still be prepared. A prepared shard that has committed
    without hearing from the coordinator instead keeps its ``replies``, and in ``held`` the slots
    that it had locked. ``time`` is the transaction's time in Unix milliseconds, and ``lsn`` is the
    decision's log sequence number.
    """

    __slots__ = ("slots", "held", "replies", "time", "lsn", "since", "is_obsolete")

    def __init__(
        self, slots: list[int], held: list[int], replies: list[bytes], time: int, since: int
    ) -> None:
        self.slots = slots
        self.held = held
        self.replies = replies
        self.time = time
        self.lsn = b""
        self.since = since
        # An obsolete outcome is dropped as soon as the drop can be logged. If `slots` has only the
        # decider's own slot, no shard is still prepared, so the decision is already obsolete. That
        # can happen when it is loaded from a snapshot.
        self.is_obsolete = len(slots) == 1

    @property
    def size(self) -> int:
        return OUTCOME_BYTES + 8 * len(self.held) + sum([len(wire) for wire in self.replies])


class ParticipantState:
    """A node's open, prepared and committed transactions, and their locks."""

    def __init__(self, token: int) -> None:
        self.is_active = False
        # The fencing token, which must differ between processes. It changes when another shard may
        # have been told that a transaction will never commit.
        self.token = token
        self.locks = SlotLocks()
        self.parts: dict[bytes, TransactionPart] = {}  # by transaction ID; empty on a replica
        self.prepared: dict[bytes, list[bytes]] = {}  # the log record of each prepared transaction
        self.outcomes: dict[bytes, CommitOutcome] = {}  # oldest first
        self.retained = 0  # the total size of `outcomes` in bytes
