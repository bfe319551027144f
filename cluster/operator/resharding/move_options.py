"""The options of commands that move keys."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from sentrio.cluster.operator.resharding.batches import MAX_KEYS, ROUND_BYTES

STALL_TIMEOUT_SECONDS: Final = 30.0
"""Seconds without progress after which a move gives up."""

REPORT: Final = "report"
STRAY: Final = "stray"
OWNER: Final = "owner"


@dataclass(slots=True)
class MoveOptions:
    """The options for moving keys.

    ``timeout`` is passed to MIGRATE, in milliseconds. ``stall_timeout`` is in seconds. ``max_keys``
    and ``round_bytes`` limit each pipeline of MIGRATE commands (see :mod:`.batches`).

    ``conflicts`` applies to a key with different values on two nodes, in a slot that was not in the
    MIGRATING and IMPORTING states the whole time: `report` changes neither copy, `stray` keeps the
    copy that is not on the owner (as `--replace` does), and `owner` keeps the owner's.
    """

    timeout: int = 60000
    max_keys: int = MAX_KEYS
    round_bytes: int = ROUND_BYTES
    conflicts: str = REPORT
    stall_timeout: float = STALL_TIMEOUT_SECONDS
