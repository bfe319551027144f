"""Tracks which records of other shards a shard's log depends on, and which records it has lost.

With ``appendfsync everysec``, a power cut loses the tail of each log, but a different amount on
each shard. A transaction may then be committed in one log and missing from another.

To find such transactions, each prepared part and each decision gets a *log sequence number* (LSN),
written ``<shard>:<number>``. A commit is logged with the LSNs that it relies on: a decision with
the LSNs of the prepared parts, and the commit of a prepared part with the LSN of the decision. A
master that may have lost the end of its log records a :class:`Gap` in its numbers. A commit that
names an LSN in a gap is incomplete, and :mod:`.rollback` undoes it.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

SHARD_NAME_LENGTH: Final = 10  # how many characters of the random shard ID an LSN contains
EPOCH_SHIFT: Final = 36  # an LSN's upper bits are the epoch of the master that assigned it

# The record types in a log entry. Each comment describes the words that follow the type.
SEEN_RECORD: Final = b"seen"  # a prepared part's LSN; in a snapshot, each shard's highest LSN
COMMIT_RECORD: Final = b"commit"  # the transaction's ID, time and LSNs (the decision's first)
GAP_RECORD: Final = b"gap"  # see `Gap.encode`
# The sentinels' description of the loss that opened the last gap (range of lost log sequence
# numbers).
LOSS_RECORD: Final = b"loss"
CLOSE_RECORD: Final = b"close"  # the LSN number up to which gaps are closed, and a report


def parse_lsns(text: bytes) -> list[tuple[bytes, int]]:
    """Return the shard and number of each space-separated LSN. Raises ValueError.

    >>> parse_lsns(b"5fe1:7 09ab:12")
    [(b'5fe1', 7), (b'09ab', 12)]
    """
    lsns: list[tuple[bytes, int]] = []
    for word in text.split():
        shard, _, number = word.partition(b":")
        lsns.append((shard, int(number)))
    return lsns


class Gap:
    """A range of log sequence numbers (LSNs) that a shard may have assigned and then lost.

    The range lies strictly between ``low`` and ``high``.

    since      when the shard recovered, in Unix milliseconds
    oldest     the lowest LSN number of the ``prepared`` transactions
    prepared   the IDs of the transactions that were prepared at that time and have not committed
               since. Their commits may be lost, and their deciders may have forgotten them.
    """

    __slots__ = ("shard", "low", "high", "since", "oldest", "prepared")

    def __init__(self, words: list[bytes]) -> None:
        """Parse the words that :meth:`encode` returns. Raises ValueError."""
        if len(words) < 5:
            raise ValueError("a gap is incomplete")
        self.shard = words[0]
        self.low, self.high, self.since, self.oldest = [int(word) for word in words[1:5]]
        self.prepared = words[5:]

    def encode(self) -> list[bytes]:
        """Return the gap as the words of a log record."""
        numbers = [b"%d" % number for number in (self.low, self.high, self.since, self.oldest)]
        return [self.shard, *numbers, *self.prepared]

    def has(self, shard: bytes, number: int) -> bool:
        """Return whether the LSN ``shard:number`` is in the gap, and therefore lost."""
        return shard == self.shard and self.low < number < self.high

    def may_precede(self, shard: bytes, number: int) -> bool:
        """Return whether a log that has reached ``shard:number`` may depend on a lost record.

        ``shard:number`` is a log sequence number. The lost records are those that this gap covers.
        """
        return shard == self.shard and (
            number > self.low or (len(self.prepared) > 0 and number >= self.oldest)
        )


class Dependencies:
    """The log sequence numbers (LSNs) that a shard's log names, and the ranges that it has lost.

    Each lost range is a :class:`Gap`. Masters and replicas both change this state with
    :meth:`apply`.

    shard     this shard's name in LSNs. It is empty until this node has been the master
    latest    the LSN that this master has assigned last, or b""
    seen      by shard, the highest LSN number that the log names
    commits   counts the commits that rely on other shards
    report    how the last gap was closed, for operators
    """

    def __init__(self) -> None:
        self.shard = b""
        self.latest = b""
        self.seen: dict[bytes, int] = {}
        self.gaps: list[Gap] = []
        self.commits = 0
        self.report = b""
        self._loss = b""
        self._first = 0  # the lowest LSN number that this master may assign

    def take_over(
        self, shard: bytes, epoch: int, loss: bytes, prepared: dict[bytes, bytes], time: int
    ) -> list[list[bytes]]:
        """Start assigning LSNs as the master of ``epoch``. Return the records to log, if any.

        ``loss`` is the sentinels' description of the last time that the shard lost writes, or b"".
        If the log does not mention that loss yet, the records describe the lost LSNs as a
        :class:`Gap`. ``prepared`` has the LSN of each prepared part, by transaction ID.
        """
        self.shard = shard[:SHARD_NAME_LENGTH]
        self._first = epoch << EPOCH_SHIFT
        if loss in (b"", self._loss):
            return []
        low = self.seen.get(self.shard, 0)
        oldest = min(
            [number for _, number in parse_lsns(b" ".join(prepared.values()))], default=low
        )
        numbers = [b"%d" % number for number in (low, self._first, time, oldest)]
        return [[GAP_RECORD, self.shard, *numbers, *prepared], [LOSS_RECORD, loss]]

    def assign(self) -> bytes:
        """Return a new log sequence number, or b"" before :meth:`take_over`."""
        if self.shard:
            number = max(self.seen.get(self.shard, 0) + 1, self._first)
            self.latest = b"%b:%d" % (self.shard, number)
        return self.latest

    def apply(self, record: list[bytes]) -> None:
        """Apply a log record, whose first word is its type. Raises ValueError."""
        kind = record[0]
        if kind == COMMIT_RECORD and len(record) == 4:
            self.commits += 1
            self._note(record[3])
            for gap in self.gaps:
                gap.prepared = [txid for txid in gap.prepared if txid != record[1]]
        elif kind == SEEN_RECORD and len(record) == 2:
            self._note(record[1])
        elif kind == GAP_RECORD:
            self.gaps.append(Gap(record[1:]))
            self.report = b""
        elif kind == LOSS_RECORD and len(record) == 2:
            self._loss = record[1]
        elif kind == CLOSE_RECORD and len(record) == 3:
            self.gaps = [gap for gap in self.gaps if gap.high > int(record[1])]
            self.report = record[2]
        else:
            raise ValueError(f"the record {kind!r} is unknown or incomplete")

    def _note(self, lsns: bytes) -> None:
        for shard, number in parse_lsns(lsns):
            if number > self.seen.get(shard, 0):
                self.seen[shard] = number

    def dump(self) -> list[list[bytes]]:
        """Return the log records that recreate the whole state."""
        records = [[GAP_RECORD, *gap.encode()] for gap in self.gaps]
        if self.seen:
            lsns = [b"%b:%d" % (shard, number) for shard, number in self.seen.items()]
            records.append([SEEN_RECORD, b" ".join(lsns)])
        if self._loss:
            records += [[LOSS_RECORD, self._loss], [CLOSE_RECORD, b"0", self.report]]
        return records

    def clear(self) -> None:
        """Forget the logged state, because the data are replaced."""
        self.seen = {}
        self.gaps = []
        self.report = self._loss = b""
