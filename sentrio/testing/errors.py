"""The errors that servers for tests raise."""

from __future__ import annotations


class StartFailed(Exception):
    """A server did not start. The message has the end of its log."""


class NotWhole(Exception):
    """A group of servers is not healthy. The message says what is missing."""


class ConditionNotMet(TimeoutError):
    """A wait has ended with its condition still false, rather than for lack of an answer."""


class Unsupported(Exception):
    """A fault is not possible with this server. The message says what it requires."""
