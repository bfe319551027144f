"""What a node's components need to know about the cluster that it belongs to.

Cluster mode is built on top of these components, so it cannot be passed to their constructors.
It registers itself as ``Engine.cluster``, which stays None on all other servers.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from sentrio.node.engine.session import Session


class ClusterView(Protocol):
    """The cluster, as one of its nodes sees it at this moment."""

    @property
    def node_id(self) -> str:
        """The ID of this node."""

    def find_slot(self, key: bytes, /) -> int:
        """Return the hash slot of a key."""

    def owns_slot(self, slot: int) -> bool:
        """Return whether this node is the owner of a slot."""

    def is_slot_open(self, slot: int) -> bool:
        """Return whether a slot is moving to or from this node, key by key."""

    def serves_all_keys(self) -> bool:
        """Return whether this node owns all slots, and none of them is locked or moving."""

    def list_shard_slots(self) -> list[tuple[int, int]]:
        """Return the slots of this node's shard, as (first slot, last slot) ranges."""

    def is_foreign(self, key: bytes) -> bool:
        """Return whether the slot of a key does not belong to this node's shard."""

    def find_address(self, session: Session, host: str, port: int) -> tuple[str, int]:
        """Translate a node's address as the client knows it to the address that this node uses."""

    def find_node_id(self, host: str, port: int) -> str:
        """Return the ID of the node at an address that this node uses, or "" if there is none."""

    def publish(self, argv: list[bytes], is_sharded: bool) -> bool:
        """Forward a PUBLISH or SPUBLISH to the other nodes. Return False if none needs it."""

    def count_receivers(self, publisher: Session, channel: bytes) -> int:
        """Return how many subscribers on other nodes to add to the reply to a client's PUBLISH.

        Only a router's clients expect these subscribers to be counted. Redis Cluster leaves them
        out.
        """

    def count_links(self) -> int:
        """Return the number of links of the cluster bus, for INFO."""

    def measure_links(self) -> int:
        """Return the memory of the cluster bus links, in bytes."""
