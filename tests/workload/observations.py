"""What clients have seen on masters, and what synchronous replication promises about it.

A journal only grows, so its length orders all reads and writes of it. They are linearizable if
each finds a prefix of the final journal that is at least as long as any found before it was sent.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from tests.workload.ledger import Write
from tests.workload.platform import Broken


@dataclass(frozen=True)
class Observation:
    """A reply or a message that shows a journal's ``length``, its last ``token``, or both."""

    journal: bytes
    source: str  # the kind of request, and where it was sent
    sent_at: float
    answered_at: float
    length: int | None = None
    token: bytes | None = None

    def __str__(self) -> str:
        return f"{self.source} of {self.journal.decode()} at {self.sent_at:.4f}"


class Observations:
    """Reads since the last check, and all ``deliveries``: tokens that a consumer has taken."""

    def __init__(self) -> None:
        self.reads: list[Observation] = []
        self.deliveries: list[Observation] = []

    def excuse(self, tags: Collection[bytes], before: float) -> None:
        """Forget what was seen of these hash tags before a time, at which data may be lost."""
        for found in (self.reads, self.deliveries):
            found[:] = [
                each
                for each in found
                if each.sent_at >= before or not each.journal.startswith(tuple(tags))
            ]

    def check_reads(
        self, journal: bytes, tokens: Sequence[bytes], writes: Sequence[Write], read_at: float
    ) -> int:
        """Raise Broken unless a journal's reads and acknowledged writes are linearizable.

        ``tokens`` are the journal's at ``read_at``. Return the number of reads that had ended by
        then, and forget them.
        """
        reads: list[Observation] = []
        others: list[Observation] = []
        for read in self.reads:
            is_due = read.journal == journal and read.answered_at <= read_at
            (reads if is_due else others).append(read)
        self.reads = others
        lengths = {token: place + 1 for place, token in enumerate(tokens)}
        # The time, whether it is that of the reply, the length found then, and the request.
        events: list[tuple[float, bool, int, Observation | Write]] = []
        for read in reads:
            length = read.length if read.token is None else lengths.get(read.token)
            if length is None or length > len(tokens) or read.length not in (None, length):
                raise Broken(f"{read} has seen {read.token or read.length!r}, which is rolled back")
            events += [(read.sent_at, False, length, read), (read.answered_at, True, length, read)]
        for write in writes:
            if write.journal == journal and write.length and not write.may_be_lost:
                events.append((write.sent_at, False, write.length - len(write.tokens), write))
                events.append((write.answered_at, True, write.length, write))
        longest, witness = 0, None
        for _, is_reply, length, request in sorted(events, key=lambda event: event[:2]):
            if is_reply and length > longest:
                longest, witness = length, request
            elif not is_reply and length < longest:
                raise Broken(f"{request} is stale: it finds {length}, after {longest} by {witness}")
        return len(reads)

    def check_deliveries(self, journal: bytes, taken: Collection[bytes]) -> None:
        """Raise Broken unless each delivered token of a journal was so once, and is ``taken``."""
        first: dict[bytes | None, Observation] = {}
        for delivery in self.deliveries:
            if delivery.journal != journal:
                continue
            if first.setdefault(delivery.token, delivery) is not delivery:
                raise Broken(f"{first[delivery.token]} and {delivery} both get {delivery.token!r}")
            if delivery.token not in taken:
                raise Broken(f"{delivery} has taken {delivery.token!r}, which is rolled back")
