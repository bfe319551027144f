"""What the parts of replication may ask of the component that they belong to."""

from __future__ import annotations

from typing import Protocol


class ReplicationControl(Protocol):
    """The server's role and its link to a master, both of which depend on the parts that ask."""

    @property
    def is_connected(self) -> bool:
        """Whether this server receives its master's stream."""

    def follow(self, host: str, port: int) -> None:
        """Become a replica of the master at this address."""

    def promote(self) -> None:
        """Become a master."""

    def acknowledge(self) -> None:
        """Tell the master this replica's offset."""
