"""The exceptions that the test fixtures raise."""

from __future__ import annotations


class StartFailed(Exception):
    """A server did not start. The message gives the reason or the server's log."""


class NotHealthy(Exception):
    """A group of servers is not healthy. The message says what is missing."""


class ConditionNotMet(TimeoutError):
    """A wait timed out because its condition stayed false, not because of a connection error."""


class Unsupported(Exception):
    """These servers cannot have a fault, or a router. The message says what that requires."""
