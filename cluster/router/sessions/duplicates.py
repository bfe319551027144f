"""Keeps a subscriber from getting a message twice when the router switches to another node.

A published message travels to the other nodes over the cluster bus. It may reach the new node after
the router has subscribed there, although the former node has delivered it already. Messages have no
IDs, so for a short time after a switch, the first message that equals one of the former node's
recent messages is dropped as a duplicate. At worst, this drops a message that the switch could have
lost anyway.
"""

from __future__ import annotations

from collections import deque
from typing import Final

MAX_DELAY_NS: Final = 2_000_000_000
"""The maximum expected delay between a message's arrival at two nodes."""
MAX_REMEMBERED: Final = 256


class Duplicates:
    """The recent messages of one subscriber. Times are monotonic nanoseconds.

    >>> duplicates = Duplicates()
    >>> duplicates.admit(b"hello", 0)
    True
    >>> duplicates.note_change()
    >>> duplicates.admit(b"hello", 1), duplicates.admit(b"hello", 2)
    (False, True)
    """

    __slots__ = ("_recent", "_recent_ns", "_possible_duplicates", "_possible_duplicates_ns")

    def __init__(self) -> None:
        self._recent: deque[int] = deque(maxlen=MAX_REMEMBERED)  # hashes of the messages
        self._recent_ns = 0  # when the last message was delivered
        self._possible_duplicates: set[int] = set()  # hashes of the former node's last messages
        self._possible_duplicates_ns = 0

    def note_change(self) -> None:
        """Note that another node delivers messages from now on."""
        self._possible_duplicates = set(self._recent)
        self._possible_duplicates_ns = self._recent_ns

    def admit(self, message: bytes, now_ns: int) -> bool:
        """Return whether a message is to be delivered, and remember it if so."""
        digest = hash(message)
        if self._possible_duplicates:
            if now_ns - self._possible_duplicates_ns > MAX_DELAY_NS:
                self._possible_duplicates = set()
            elif digest in self._possible_duplicates:
                self._possible_duplicates.remove(digest)
                return False
        if now_ns - self._recent_ns > MAX_DELAY_NS:
            self._recent.clear()
        self._recent.append(digest)
        self._recent_ns = now_ns
        return True
