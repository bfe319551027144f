"""The key prefixes that BCAST clients subscribe to, with the changed keys of each.

A key's prefixes are found by their lengths: one look-up for each length that any prefix has. So the
cost of a change does not grow with the number of clients, nor with the number of prefixes.
"""

# Compiled by mypyc.
from __future__ import annotations

from sentrio.node.engine.tracker import TrackingClient


class Prefix:
    """A key prefix that BCAST clients subscribe to.

    ``changed`` holds the keys that have changed since the last broadcast. It maps each key to the
    tracking client that has made all of its changes, or to None.
    """

    __slots__ = ("text", "followers", "changed")

    def __init__(self, text: bytes) -> None:
        self.text = text
        self.followers: dict[TrackingClient, None] = {}
        self.changed: dict[bytes, TrackingClient | None] = {}


class TrackedPrefixes:
    """All key prefixes that BCAST clients subscribe to."""

    __slots__ = ("_prefixes", "_lengths", "_counts", "_changed")

    def __init__(self) -> None:
        self._prefixes: dict[bytes, Prefix] = {}
        # The different lengths of prefixes, in ascending order. Every write iterates over them, so
        # they are kept in a plain list. Iterating over a SortedDict would take five times as long.
        self._lengths: list[int] = []
        self._counts: dict[int, int] = {}  # the number of prefixes of each length
        self._changed: list[Prefix] = []  # prefixes with changed keys

    def __len__(self) -> int:
        """Return the number of prefixes."""
        return len(self._prefixes)

    def __contains__(self, text: bytes) -> bool:
        return text in self._prefixes

    def follow(self, text: bytes, tracker: TrackingClient) -> None:
        """Subscribe a client to a prefix."""
        prefix = self._prefixes.get(text)
        if prefix is None:
            prefix = self._prefixes[text] = Prefix(text)
            self._counts[len(text)] = self._counts.get(len(text), 0) + 1
            self._lengths = sorted(self._counts)
        prefix.followers[tracker] = None

    def unfollow(self, text: bytes, tracker: TrackingClient) -> None:
        """Unsubscribe a client from a prefix."""
        prefix = self._prefixes[text]
        del prefix.followers[tracker]
        if not prefix.followers:
            del self._prefixes[text]
            self._counts[len(text)] -= 1
            if not self._counts[len(text)]:
                del self._counts[len(text)]
                self._lengths = sorted(self._counts)

    def match(self, key: bytes) -> list[Prefix]:
        """Return the prefixes with which a key begins."""
        found: list[Prefix] = []
        for length in self._lengths:
            if length > len(key):
                break
            prefix = self._prefixes.get(key[:length])
            if prefix is not None:
                found.append(prefix)
        return found

    def note(self, key: bytes, writer: TrackingClient | None) -> Prefix | None:
        """Record a changed key under each matching prefix.

        Return the first such prefix if no changes were pending before, otherwise None.
        """
        first: Prefix | None = None
        for prefix in self.match(key):
            if not prefix.changed:
                if not self._changed:
                    first = prefix
                self._changed.append(prefix)
            prefix.changed[key] = writer if prefix.changed.get(key, writer) is writer else None
        return first

    def take_changed(self) -> list[Prefix]:
        """Return the prefixes with changed keys, in order. The caller must clear ``changed``."""
        changed = self._changed
        if changed:
            self._changed = []
            changed.sort(key=_get_text)
        return changed


def _get_text(prefix: Prefix) -> bytes:
    return prefix.text
