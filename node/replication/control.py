"""The interface through which the parts of replication call their owning component."""

from __future__ import annotations

from typing import Protocol


class ReplicationControl(Protocol):
    """Controls the server's role and its master link, without a circular dependency."""

    @property
    def is_connected(self) -> bool:
        """Whether this server receives its master's stream."""

    def follow(self, host: str, port: int) -> None:
        """Become a replica of the master at this address."""

    def promote(self) -> None:
        """Become a master. With synchronous replication, only once the sentinels agree."""

    def begin_history(self, *, is_forked: bool) -> None:
        """On a master, take a new replication ID, open a backlog, and make the replicas resync."""

    def drop_master(self) -> None:
        """Close the connection to the master, if any. The link reconnects when it is allowed to."""

    def acknowledge(self) -> None:
        """Tell the master this replica's offset."""
