"""The log of recent access denials (ACL LOG).

Identical events within a minute share one entry, as in ``addACLLogEntry`` (acl.c) of Redis 7.2.
"""

from __future__ import annotations

from typing import Final

from sentrio.node.protocol.resp import Map, Reply

# An event is merged into an identical entry that is this recent, and among this many newest
# entries.
MERGE_WINDOW_MS: Final = 60_000
MAX_MERGE_CANDIDATES: Final = 10


class AclLogEntry:
    """One or more denials that differ only in time and client."""

    __slots__ = ("id", "identity", "count", "created", "updated", "client")

    def __init__(self, id: int, identity: tuple[bytes, ...], now: int, client: bytes) -> None:
        self.id = id
        self.identity = identity  # reason, context, object and user name
        self.count = 1
        self.created = now  # Unix milliseconds
        self.updated = now
        self.client = client  # the line of CLIENT LIST for the last client

    def describe(self, now: int) -> Reply:
        """Return the entry as ACL LOG does."""
        reason, context, subject, user = self.identity
        return Map(
            [
                *(b"count", self.count),
                *(b"reason", reason),
                *(b"context", context),
                *(b"object", subject),
                *(b"username", user),
                *(b"age-seconds", (now - self.updated) / 1000),
                *(b"client-info", self.client),
                *(b"entry-id", self.id),
                *(b"timestamp-created", self.created),
                *(b"timestamp-last-updated", self.updated),
            ]
        )


class AclLog:
    """The entries, the newest first."""

    def __init__(self) -> None:
        self.entries: list[AclLogEntry] = []
        self._next = 0  # the ID of the next entry

    def add(self, identity: tuple[bytes, ...], now: int, client: bytes, max_entries: int) -> None:
        """Add an event, and keep at most ``max_entries`` entries."""
        for index, entry in enumerate(self.entries[:MAX_MERGE_CANDIDATES]):
            if entry.identity == identity and now - entry.updated <= MERGE_WINDOW_MS:
                entry.count += 1
                entry.updated = now
                entry.client = client
                self.entries.insert(0, self.entries.pop(index))
                return
        self.entries.insert(0, AclLogEntry(self._next, identity, now, client))
        self._next += 1
        del self.entries[max_entries:]
