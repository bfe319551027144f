"""The ways in which a replica's connection to its master fails."""

from __future__ import annotations


class LinkError(Exception):
    """The connection is of no further use. Unless a subclass differs, the message is a log line."""


class ConnectFailed(LinkError):
    """The connection could not be opened. The message is the system's reason."""


class ReadFailed(LinkError):
    """The connection has broken while reading. The message is the reason alone."""


class WriteFailed(LinkError):
    """The connection has broken while writing."""


class LinkTimeout(LinkError):
    """The master has been silent for too long. There is no message."""


class TransferError(LinkError):
    """A full resync has failed. There is no message, since the reason has been logged."""


class Diverged(LinkError):
    """The replica's data probably differ from the master's."""
