"""The request with which a sentinel turns synchronous replication on (SYNCSETUP), and its replies.

:mod:`.setup` is the node's side, and `sentinel/monitor/sync_setup.py` the sentinel's.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from sentrio.node.client.address import parse_address

# The values of ``sync_setup`` in INFO.
WANTED: Final = "wanted"  # synchronous replication is off, and sentinels may turn it on
AUTOMATIC: Final = "automatic"  # they have, and they keep `sync-sentinels` up to date
MANUAL: Final = "manual"  # an operator has turned it on
DECLINED: Final = "declined"  # `sync-replication no` is explicit
NO_LOG: Final = "no-log"

# The replies. Any other one says why the node cannot accept the offer.
READY: Final = b"READY"
PENDING: Final = b"PENDING"  # the node has not heard from all sentinels yet


@dataclass(frozen=True, slots=True)
class SetupOffer:
    """Settings that a node checks, and adopts if ``is_final`` is set.

    ``name`` is the monitored master's name, and ``master`` its run ID. With an ``obstacle``, the
    sentinel only says why it makes no offer.
    """

    name: str
    master: str
    sentinels: tuple[str, ...]
    is_final: bool = False
    obstacle: str = ""

    def validate(self) -> None:
        """Raise ValueError if there are no sentinels, or an address is malformed."""
        if not self.sentinels:
            raise ValueError("there are no sentinels")
        for sentinel in self.sentinels:
            parse_address(sentinel)
