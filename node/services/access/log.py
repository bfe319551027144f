"""What was denied lately, for ACL LOG.

Equal events within a minute are one entry, as in ``addACLLogEntry`` (acl.c) of Redis 7.2.
"""

from __future__ import annotations

from typing import Final

from sentrio.node.protocol.resp import Map, Reply

# How long equal events are added to an entry, in milliseconds, and among how many entries it is
# looked for.
MERGED_FOR: Final = 60_000
SEARCHED: Final = 10


class Entry:
    """Events that are equal but for their time and client."""

    __slots__ = ("id", "about", "count", "created", "updated", "client")

    def __init__(self, id: int, about: tuple[bytes, ...], now: int, client: bytes) -> None:
        self.id = id
        self.about = about  # reason, context, object and user name
        self.count = 1
        self.created = now  # Unix milliseconds
        self.updated = now
        self.client = client  # the line of CLIENT LIST for the last client

    def describe(self, now: int) -> Reply:
        """Return the entry as ACL LOG does."""
        reason, context, subject, user = self.about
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
        self.entries: list[Entry] = []
        self._next = 0  # the ID of the next entry

    def add(self, about: tuple[bytes, ...], now: int, client: bytes, most: int) -> None:
        """Add an event, and keep at most ``most`` entries."""
        for place, entry in enumerate(self.entries[:SEARCHED]):
            if entry.about == about and now - entry.updated <= MERGED_FOR:
                entry.count += 1
                entry.updated = now
                entry.client = client
                self.entries.insert(0, self.entries.pop(place))
                return
        self.entries.insert(0, Entry(self._next, about, now, client))
        self._next += 1
        del self.entries[most:]
