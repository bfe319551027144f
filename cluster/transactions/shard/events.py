"""Keyspace events as words, in which form a transaction keeps them and sends them to other shards.

An event is its name, its class, the number of its subkeys, and the subkeys. The events of one key
may be concatenated.
"""

# Compiled by mypyc.
from __future__ import annotations

from sentrio.node.keyspace.database import Database
from sentrio.node.keyspace.observer import KeyspaceEvent


def encode_event(event: KeyspaceEvent) -> list[bytes]:
    """Return the words of an event, without its database and key."""
    return [event.name, b"%d" % event.event_class, b"%d" % len(event.subkeys), *event.subkeys]


def decode_events(db: Database, key: bytes, words: list[bytes]) -> list[KeyspaceEvent]:
    """Return the events of a key. Raises ValueError if a number is malformed."""
    events: list[KeyspaceEvent] = []
    at = 0
    while at + 2 < len(words):
        subkeys = words[at + 3 : at + 3 + int(words[at + 2])]
        events.append(KeyspaceEvent(db, key, int(words[at + 1]), words[at], subkeys))
        at += 3 + len(subkeys)
    return events
