"""The server's role, master or replica, which all parts of replication consult."""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable


class Role:
    """The server's role. Only :class:`.replication.Replication` sets it."""

    __slots__ = ("is_replica", "clustered", "on_change")

    def __init__(self) -> None:
        self.is_replica = False  # the server has a master, connected or not
        # True in cluster mode, which controls the role, so that REPLICAOF and FAILOVER are refused.
        self.clustered = False
        # Callbacks that are called in order after each change of the role.
        self.on_change: list[Callable[[], None]] = []

    def set(self, is_replica: bool) -> None:
        """Change the role, and notify the components that depend on it."""
        self.is_replica = is_replica
        for call in self.on_change:
            call()
