"""Counts the masters that were lost with a request in flight, so that it cannot end them all.

A request is not resent after two deaths. But ordinary failovers may follow each other while a
request merely waits, at a lock or for a commit. So a death does not count if the request had run,
and only its reply was late. And a request gets one more attempt if its second master is known to
have gone on serving others.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

MAX_DEATHS: Final = 2
# A server that is still heard this long after it was sent a request has kept that request waiting.
MIN_WAIT_NS: Final = 100_000_000
# A larger request may take that long to arrive.
MAX_PROMPT_BYTES: Final = 256 * 1024


class DeathCount:
    """The servers at which one request was in flight when its connection broke.

    >>> count = DeathCount()
    >>> count.note_loss("a", heard_ns=0, size=10)
    >>> count.note_sending("the successor", now_ns=5)
    >>> count.note_loss("b", heard_ns=6, size=10)
    >>> count.is_exhausted(is_last_alive=True), count.is_exhausted(is_last_alive=False)
    (False, True)
    """

    __slots__ = ("_run_ids", "_node", "_sent_ns", "_was_waiting")

    def __init__(self) -> None:
        self._run_ids: set[str] = set()
        self._node: object = None  # to which it was last resent, first at `_sent_ns`
        self._sent_ns = 0
        self._was_waiting = False  # at the last loss

    def note_sending(self, node: object, now_ns: int) -> None:
        """Note that the request is sent to a node again."""
        if node is not self._node:
            self._node, self._sent_ns = node, now_ns

    def note_loss(self, run_id: str, heard_ns: int, size: int) -> None:
        """Note a broken connection to a server that was last heard at ``heard_ns``."""
        self._run_ids.add(run_id)
        has_outlived = self._node is not None and heard_ns - self._sent_ns > MIN_WAIT_NS
        self._was_waiting = has_outlived and size <= MAX_PROMPT_BYTES
        self._node = None

    def is_exhausted(self, is_last_alive: bool) -> bool:
        """Return whether the request must not be sent again, given the last server's fate."""
        deaths = len(self._run_ids) - int(is_last_alive)
        return deaths >= MAX_DEATHS + int(self._was_waiting)
