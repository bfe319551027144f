"""The options of commands that move keys."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from sentrio.cluster.operator.tool.batches import MAX_KEYS, ROUND_BYTES

STALL_TIMEOUT_SECONDS: Final = 30.0
"""Seconds without progress after which a move gives up."""

REPORT: Final = "report"
STRAY: Final = "stray"
OWNER: Final = "owner"


@dataclass(slots=True)
class MoveOptions:
    """How to move keys.

    ``timeout`` is MIGRATE's, in milliseconds; ``stall_timeout`` is in seconds. ``conflicts``
    decides about keys with different values on both sides of a slot that was not properly open:
    `report` touches neither, `stray` keeps the copy that is not on the owner (as `--replace` does),
    and `owner` keeps the owner's. With ``key_by_key``, slots do not move whole even where they
    could.
    """

    timeout: int = 60000
    max_keys: int = MAX_KEYS
    round_bytes: int = ROUND_BYTES
    conflicts: str = REPORT
    stall_timeout: float = STALL_TIMEOUT_SECONDS
    key_by_key: bool = False
