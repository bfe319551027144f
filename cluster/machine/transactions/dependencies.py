"""What a shard's log needs of other shards' logs, and which parts of its own it has lost.

With ``appendfsync everysec``, a power cut takes the last moments from each log, but not the same
moments. A transaction may then be committed in one log and missing from another.

To find such transactions, each prepared part and each decision gets a *log sequence number* (LSN),
written ``<shard>:<number>``. A commit is logged with the LSNs that it relies on: a decision with
those of the prepared parts, and the commit of a prepared part with that of the decision. A master
that may have lost the end of its log records a :class:`Gap` in its numbers. A commit that names an
LSN in a gap is incomplete, and :mod:`.rollback` takes it back.
"""

from __future__ import annotations

from typing import Final

SHARD_NAME_LENGTH: Final = 10  # of the shard's ID, which is random
EPOCH_SHIFT: Final = 36  # the upper bits of a number are the epoch of the master that assigned it

# The first words of the records in a log entry, and the words that follow.
SEEN_RECORD: Final = b"seen"  # LSNs: that of a prepared part, or in a snapshot each shard's highest
COMMIT_RECORD: Final = b"commit"  # the ID, the time and the LSNs, of which the decision's is first
GAP_RECORD: Final = b"gap"  # see `Gap.encode`
LOSS_RECORD: Final = b"loss"  # the sentinels' description of the loss that opened the last gap
CLOSE_RECORD: Final = b"close"  # the number up to which gaps are closed, and how that was done


def parse_lsns(text: bytes) -> list[tuple[bytes, int]]:
    """Return the shard and the number of each LSN in a text. Raises ValueError.

    >>> parse_lsns(b"5fe1:7 09ab:12")
    [(b'5fe1', 7), (b'09ab', 12)]
    """
    lsns: list[tuple[bytes, int]] = []
    for word in text.split():
        shard, _, number = word.partition(b":")
        lsns.append((shard, int(number)))
    return lsns


class Gap:
    """The numbers between ``low`` and ``high``, which a shard may have assigned and then lost.

    since      when the shard recovered, in Unix milliseconds
    oldest     the lowest number of the ``prepared`` parts
    prepared   the IDs of the parts that were prepared then, and have not committed since. Their
               commits may be among the lost records, and their deciders may have forgotten them.
    """

    __slots__ = ("shard", "low", "high", "since", "oldest", "prepared")

    def __init__(self, words: list[bytes]) -> None:
        """Reverse :meth:`encode`. Raises ValueError."""
        if len(words) < 5:
            raise ValueError("a gap is incomplete")
        self.shard = words[0]
        self.low, self.high, self.since, self.oldest = [int(word) for word in words[1:5]]
        self.prepared = words[5:]

    def encode(self) -> list[bytes]:
        """Return the gap as words."""
        numbers = [b"%d" % number for number in (self.low, self.high, self.since, self.oldest)]
        return [self.shard, *numbers, *self.prepared]

    def has(self, shard: bytes, number: int) -> bool:
        """Return whether an LSN is lost."""
        return shard == self.shard and self.low < number < self.high

    def may_precede(self, shard: bytes, number: int) -> bool:
        """Return whether a log that names an LSN may also name a lost one."""
        return shard == self.shard and (
            number > self.low or (len(self.prepared) > 0 and number >= self.oldest)
        )


class Dependencies:
    """The logged state of one shard. Masters and replicas alike change it with :meth:`apply`.

    shard     this shard's name in LSNs. It is empty without synchronous replication
    latest    the LSN that this master has assigned last, or b""
    seen      the highest number of each shard that the log names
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
        self._first = 0  # the lowest number of this master

    def take_over(
        self, shard: bytes, epoch: int, loss: bytes, prepared: dict[bytes, bytes], time: int
    ) -> list[list[bytes]]:
        """Number records as the master of an epoch. Return the records that open a gap, if any.

        ``loss`` is what the sentinels have recorded about the shard's last loss of writes, or b"".
        ``prepared`` has the LSN of each prepared part, by ID.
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
        """Return a new LSN, or b"" if the shard has none."""
        if self.shard:
            number = max(self.seen.get(self.shard, 0) + 1, self._first)
            self.latest = b"%b:%d" % (self.shard, number)
        return self.latest

    def apply(self, record: list[bytes]) -> None:
        """Apply a record. Raises ValueError."""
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
        """Return the records that produce the whole state."""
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
