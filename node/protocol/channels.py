"""The names of keyspace event channels. Only the node that owns a key publishes its events."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

EVENT_CHANNELS: Final = (b"__keyspace@", b"__keyevent@")  # prefixes of channel names
EVENT_PATTERNS: Final = b"__key"  # the prefix of patterns that subscribe to keyspace events


def matches_events_and_more(pattern: bytes) -> bool:
    """Return whether a pattern probably matches both keyspace events and other channels."""
    words = (b"keyspace", b"keyevent", b"__")
    return pattern == b"*" or (pattern.startswith(b"*") and any(w in pattern for w in words))


def is_for_events(name: bytes, is_pattern: bool) -> bool:
    """Return whether a channel or pattern is meant for keyspace events.

    A router subscribes to such channels and patterns on every master.

    >>> is_for_events(b"__keyevent@0__:del", False), is_for_events(b"news.*", True)
    (True, False)
    """
    if is_pattern:
        return name.startswith(EVENT_PATTERNS) or matches_events_and_more(name)
    return name.startswith(EVENT_CHANNELS)
