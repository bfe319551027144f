"""The names of keyspace event channels. Only the node that owns a key publishes its events."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

# The prefixes of the channels' names, and of the patterns that subscribe to keyspace events.
EVENT_CHANNELS: Final[tuple[bytes, ...]] = (
    *(b"__keyspace@", b"__keyevent@", b"__subkeyspace@", b"__subkeyevent@"),
    *(b"__subkeyspaceitem@", b"__subkeyspaceevent@"),
)
EVENT_PATTERNS: Final[tuple[bytes, ...]] = (b"__key", b"__subkey")


def matches_events_and_more(pattern: bytes) -> bool:
    """Return whether a pattern probably matches both keyspace events and other channels."""
    words = (b"keyspace", b"keyevent", b"__")
    is_open = pattern.startswith((b"*", b"__*", b"__sub*"))
    return pattern == b"*" or (is_open and any(word in pattern for word in words))


def is_for_events(name: bytes, is_pattern: bool) -> bool:
    """Return whether a channel or pattern is meant for keyspace events.

    A router subscribes to such channels and patterns on every master.

    >>> is_for_events(b"__keyevent@0__:del", False), is_for_events(b"news.*", True)
    (True, False)
    """
    if is_pattern:
        return name.startswith(EVENT_PATTERNS) or matches_events_and_more(name)
    return name.startswith(EVENT_CHANNELS)
