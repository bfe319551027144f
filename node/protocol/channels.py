"""The names of the channels for keyspace events, which only the node of a key publishes."""

from __future__ import annotations

from typing import Final

EVENT_CHANNELS: Final = (b"__keyspace@", b"__keyevent@")  # their prefixes
EVENT_PATTERNS: Final = b"__key"  # the prefix of patterns that are meant for them


def matches_events_and_more(pattern: bytes) -> bool:
    """Return whether a pattern seems to be meant for keyspace events as well as other channels."""
    words = (b"keyspace", b"keyevent", b"__")
    return pattern == b"*" or (pattern.startswith(b"*") and any(w in pattern for w in words))


def is_for_events(name: bytes, is_pattern: bool) -> bool:
    """Return whether a router subscribes to a channel or a pattern at every master.

    >>> is_for_events(b"__keyevent@0__:del", False), is_for_events(b"news.*", True)
    (True, False)
    """
    if is_pattern:
        return name.startswith(EVENT_PATTERNS) or matches_events_and_more(name)
    return name.startswith(EVENT_CHANNELS)
