"""Lets a router's connection carry replies past those that wait for a disk.

Many clients share such a connection. Its requests are executed in order, but a reply that must wait
is replaced by the push message DELAYED. The reply follows later, behind the push message LATE::

    requests   SET a 1     GET b    GET a
    replies    DELAYED     "2"      DELAYED    ...    LATE  OK    LATE  "1"

Late replies keep their order among themselves, and with the pushed messages that wait, such as
invalidations. If one cannot be confirmed, an error takes its place, and the router closes the
connection and finds out what was executed. `cluster/router/upstream/late_replies.py` is the
router's side.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.reply_marks import ACCESS_COMMITTED
from sentrio.node.protocol.replies import ERROR, PUSH
from sentrio.node.protocol.retries import NOT_EXECUTED

if TYPE_CHECKING:
    from sentrio.node.engine.session import Session

DELAYED: Final = b">1\r\n+delayed\r\n"
LATE: Final = b">1\r\n+late\r\n"
MAX_JOINED_BYTES: Final = 64 * 1024  # a larger batch is sent without copying its large strings


def count_items(first: bytes) -> int:
    """Return how many items of ``Session.out`` a reply has. A large string has three."""
    is_header = first.startswith(b"$") and first != b"$-1\r\n"
    return 3 if is_header and first.find(b"\n") == len(first) - 1 else 1


class LateBatch:
    """The replies and messages of one batch that wait, as ``items`` of ``size`` bytes."""

    __slots__ = ("owner", "items", "size", "is_ready")

    def __init__(self, owner: LateReplies) -> None:
        self.owner = owner
        self.items: list[bytes] = []
        self.size = 0
        self.is_ready = False

    def fail(self, error: bytes) -> None:
        """Send an encoded error in place of all items."""
        self.items = [LATE, error]
        self.release()

    def release(self) -> None:
        """Send the items, once those of the earlier batches are sent."""
        self.is_ready = True
        self.owner.send_ready()


class LateReplies:
    """The late replies of one connection (``Session.late``), which take ``size`` bytes."""

    __slots__ = ("session", "batches", "size", "_unsent", "_is_inverted")

    def __init__(self, session: Session) -> None:
        self.session = session
        self.batches: deque[LateBatch] = deque()  # the oldest first
        self.size = 0
        self._unsent = 0  # how many DELAYED messages precede the next output
        self._is_inverted = False  # a batch was released behind later output that still has marks

    @property
    def is_behind(self) -> bool:
        """Whether marked output needs a batch to keep its order, even if it is committed."""
        return len(self.batches) > 0 or self._is_inverted

    def take_marked(self) -> LateBatch:
        """Move the output that awaits a commit to a new batch. What stays keeps its marks.

        A refusal stays, because the router must not go on with its client's later requests.
        """
        session = self.session
        out, marks = session.out, session.marks
        batch = LateBatch(self)
        self._is_inverted = False
        for access, start, end in marks.take():
            if access == ACCESS_COMMITTED:
                marks.add(access, start, end)
                continue
            at = start
            while at < min(end, len(out)):
                first = out[at]
                stop = at + count_items(first)
                if first[0] == ERROR and first.startswith(NOT_EXECUTED):
                    marks.add(access, at, stop)
                else:
                    _move(out, at, stop, batch)
                at = stop
        self.batches.append(batch)
        self.size += batch.size
        return batch

    def send_ready(self) -> None:
        """Queue the leading batches that are ready."""
        session, batches = self.session, self.batches
        while batches and batches[0].is_ready:
            batch = batches.popleft()
            self.size -= batch.size
            self._is_inverted = self._is_inverted or session.marks.combined & ~ACCESS_COMMITTED != 0
            session.out += batch.items
            session.has_large_parts = session.has_large_parts or batch.size > MAX_JOINED_BYTES
        if session.wake is not None:
            session.wake()

    def defer_notices(self) -> None:
        """Keep the DELAYED messages at the end of the output until something follows them.

        The router has no use for them before that, and they would only wake it.
        """
        out = self.session.out
        count = 0
        while out and (out[-1] is DELAYED or not out[-1]):
            count += out.pop() is DELAYED
        if out and self._unsent:
            out.insert(0, DELAYED * self._unsent)
            self._unsent = 0
        self._unsent += count


def _move(out: list[bytes], start: int, stop: int, batch: LateBatch) -> None:
    is_reply = out[start][0] != PUSH
    if is_reply:
        batch.items.append(LATE)
    for at in range(start, stop):
        batch.items.append(out[at])
        batch.size += len(out[at])
        out[at] = b""
    if is_reply:
        out[start] = DELAYED
