"""The subscribers that are connected to routers, as a node's pub/sub and transactions see them."""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Collection
from typing import Final

from sentrio.node.engine.session import Session

# The kinds of subscriptions.
CHANNEL: Final = 0
PATTERN: Final = 1
SHARD_CHANNEL: Final = 2


class RoutedSubscribers:
    """The routers' subscribers. This base class has none, as on any server without routers.

    ``is_muted`` is set while a transaction publishes what :meth:`prepare` has already sent, and
    while a key arrives from another shard.
    """

    def __init__(self) -> None:
        self.is_muted = False

    def get_names(self, kind: int) -> Collection[bytes]:
        """Return the channels or patterns of one kind that have subscribers."""
        return []

    def count_subscribers(self, kind: int, name: bytes) -> int:
        """Return the number of subscriptions to exactly this name."""
        return 0

    def count_receivers(self, kind: int, channel: bytes) -> int:
        """Return how many times a message would be delivered, including through patterns."""
        return 0

    def note_event(self) -> bool:
        """Note that a keyspace event has occurred. Return whether to :meth:`publish` it."""
        return False

    def publish(self, kind: int, channel: bytes, message: bytes) -> int:
        """Send a message that was published on this node. Return the number of its receivers."""
        return 0

    def prepare(self, txid: bytes, messages: list[tuple[int, int, bytes, bytes]]) -> bool:
        """Send a transaction's messages ahead of its commit. Return whether any has a receiver.

        Each is a rank, a kind, a channel and a text. Routers sort all shards' messages by rank.
        """
        return False

    def finish(self, txid: bytes, is_committed: bool | None) -> None:
        """Have routers deliver or drop prepared messages. None leaves that to the next master."""

    def repeat_receipts(self, session: Session) -> None:
        """Tell a router where all feeds stand, because it may have missed a request's receipt."""
