"""What clients have sent and were told, and what that promises (`docs/reference/guarantees.md`).

Beside their other requests, clients append unique tokens to *journals*, which are lists. A request
that is sent again gets new tokens, so a journal shows which of the attempts took effect.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Collection, Sequence
from dataclasses import dataclass

import trio

from tests.workload.platform import Broken


class Outcome(enum.Enum):
    """What the client has learnt of a write."""

    UNKNOWN = "without a reply"
    REFUSED = "refused"
    UNCONFIRMED = "unconfirmed"
    ACKNOWLEDGED = "acknowledged"


@dataclass
class Write:
    """One attempt to append ``tokens`` to ``journal``, all at once. Times are trio's."""

    journal: bytes
    tokens: list[bytes]
    connection: str
    host: str  # to which it was sent
    sent_at: float
    outcome: Outcome = Outcome.UNKNOWN
    length: int = 0  # of the journal afterwards, by the reply; 0: not known
    answered_at: float = math.inf
    error: str = ""  # the reply, if it is one
    abandoned_at: float = math.inf  # when the client closed the connection without a reply
    is_safe: bool = False  # all replicas are known to have it
    may_be_lost: bool = False  # a fault has happened that it need not survive
    was_held: bool = False  # from before it arrived until after it was abandoned
    was_drained: bool = False  # it was sent to a router that was stopping in an orderly way

    def __str__(self) -> str:
        return (
            f"{b'+'.join(self.tokens).decode()} in {self.journal.decode()} (sent to {self.host} "
            f"at {self.sent_at:.4f} over {self.connection}, {self.error or self.outcome.value})"
        )


class Ledger:
    """All writes to journals, in the order in which they were sent."""

    def __init__(self) -> None:
        self.writes: list[Write] = []
        self.endangered: set[bytes] = set()  # hash tags of which any key may have been lost
        self.misses: dict[bytes, str] = {}  # what scans have missed, by hash tag
        self.was_bus_cut = False  # messages on an old link may then arrive after those on a new one

    def begin(self, journal: bytes, count: int, connection: str, host: str) -> Write:
        """Return a write of ``count`` new tokens, which is about to be sent."""
        tokens = [b"t%d.%d" % (len(self.writes), part) for part in range(count)]
        self.writes.append(Write(journal, tokens, connection, host, trio.current_time()))
        return self.writes[-1]

    def find_write(self, token: bytes) -> Write:
        """Return the write of a token."""
        return self.writes[int(token[1:].partition(b".")[0])]

    def excuse_unsafe(self, tags: Collection[bytes]) -> None:
        """Allow the loss of the writes with these hash tags that some replica may have lacked."""
        for write in self._find(tags):
            write.may_be_lost |= not write.is_safe

    def excuse_all(self, tags: Collection[bytes], before: float = math.inf) -> None:
        """Allow the loss of all writes with these hash tags that were sent before a time."""
        for write in self._find(tags):
            write.may_be_lost |= write.sent_at < before

    def note_hold(self, tags: Collection[bytes], host: str, begin: float, end: float) -> None:
        """Note that a server has held all writes with these hash tags between two times."""
        for write in self._find(tags):
            if write.host == host and begin < write.sent_at and write.abandoned_at < end:
                write.was_held = True

    def note_drain(self, host: str, begin: float) -> None:
        """Note that a router has just ended a drain, which began at a time."""
        for write in self.writes:
            is_awaited = write.abandoned_at == math.inf and write.sent_at > begin
            write.was_drained |= write.host == host and is_awaited

    def check_refused(self, host: str, begin: float) -> None:
        """Raise Broken if a server has acknowledged a write that was sent to it after a time."""
        for write in self.writes:
            is_late = write.host == host and write.sent_at > begin
            if is_late and write.outcome is Outcome.ACKNOWLEDGED:
                raise Broken(f"{write} should have been refused from {begin:.4f} on")

    def check_confirmed(self, begin: float) -> None:
        """Raise Broken if a write that was sent after a time was answered with UNCONFIRMED."""
        for write in self.writes:
            if write.sent_at > begin and write.outcome is Outcome.UNCONFIRMED:
                raise Broken(f"{write} is not confirmed, although nothing has failed")

    def check_scans(self) -> None:
        """Raise Broken if a scan has missed data. Call this once a round's losses are known."""
        for tag, complaint in self.misses.items():
            if tag not in self.endangered:
                raise Broken(complaint)

    def check_no_errors(self, begin: float) -> None:
        """Raise Broken if a write that was sent after a time has got an error, or no reply."""
        for write in self.writes:
            if write.sent_at > begin and (write.error or write.outcome is Outcome.UNKNOWN):
                raise Broken(f"{write} has failed, although the router was alive")

    def _find(self, tags: Collection[bytes]) -> list[Write]:
        return [write for write in self.writes if write.journal.startswith(tuple(tags))]

    def check(self, journal: bytes, tokens: Sequence[bytes]) -> None:
        """Raise Broken unless a journal may have these tokens. All replicas must have them, too."""
        places = {token: place for place, token in enumerate(tokens)}
        if len(places) < len(tokens):
            twice = next(token for place, token in enumerate(tokens) if places[token] != place)
            raise Broken(f"{twice.decode()} was sent once, and is in {journal.decode()} twice")
        latest: dict[str, tuple[int, Write]] = {}  # by connection
        for write in self.writes:
            if write.journal != journal:
                continue
            found = [places.pop(token) for token in write.tokens if token in places]
            if not found:
                _check_absent(write)
                continue
            _check_present(write, found)
            place, earlier = latest.get(write.connection, (-1, write))
            if place > found[0]:
                raise Broken(f"{write} has overtaken {earlier}")
            latest[write.connection] = found[0], write
            write.is_safe, write.may_be_lost = True, False
        if places:
            raise Broken(f"{journal.decode()} has tokens that were never sent: {list(places)}")


def _check_absent(write: Write) -> None:
    if not write.may_be_lost and (write.is_safe or write.outcome is Outcome.ACKNOWLEDGED):
        raise Broken(f"{write} is lost{', although all replicas had it' if write.is_safe else ''}")


def _check_present(write: Write, places: list[int]) -> None:
    if write.outcome is Outcome.REFUSED:
        raise Broken(f"{write} was executed")
    if write.was_drained and write.outcome is Outcome.UNKNOWN:
        raise Broken(f"{write} was executed by a router that then stopped without a reply")
    if write.was_held:
        raise Broken(f"{write} was held until its client had given up, and executed afterwards")
    if places != list(range(places[0], places[0] + len(write.tokens))):
        raise Broken(f"{write} is not atomic: its tokens are at {places}")
    if write.length and write.length != places[-1] + 1:
        raise Broken(f"{write} is element {places[-1] + 1}, but the reply was {write.length}")
