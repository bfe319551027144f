"""What can go wrong while slots move, and what to do about it: try again, survey the cluster again,
or give up.
"""

from __future__ import annotations

from typing import Final

import trio

from sentrio.cluster.operator.deployment.errors import Failed

FIRST_PAUSE: Final = 0.05
LONGEST_PAUSE: Final = 1.0

BUSY_KEY: Final = "busy key"
PASSING: Final = "passing"
MOVED_ON: Final = "moved on"
UNREADABLE: Final = "unreadable"
FATAL: Final = "fatal"

_TARGET_SAYS: Final = "ERR Target instance replied with error: "
_PASSING_CODES: Final = {"IOERR", "TRYAGAIN", "LOADING", "CLUSTERDOWN", "BUSY", "MASTERDOWN"}
_MOVED_CODES: Final = {"MOVED", "ASK", "READONLY"}
_UNREADABLE_TEXTS: Final = ("ERR DUMP payload version", "ERR Bad data format")
_MOVED_TEXTS: Final = (
    "I'm not the owner of hash slot",
    "I'm already the owner of hash slot",
    "Please use SETSLOT only with masters",
    "I don't know about node",
    "Unknown node",
    "Target node is not a master",
)


class Disturbed(Exception):
    """The cluster no longer matches the plan, after a failover or a lost connection: survey it
    again.
    """


def classify(text: str) -> str:
    """Return what an error of MIGRATE or SETSLOT means for the move."""
    text = text.removeprefix(_TARGET_SAYS)
    code = text.partition(" ")[0]
    if code == "BUSYKEY":
        return BUSY_KEY
    if code in _PASSING_CODES:
        return PASSING
    if code in _MOVED_CODES or any(known in text for known in _MOVED_TEXTS):
        return MOVED_ON
    return UNREADABLE if text.startswith(_UNREADABLE_TEXTS) else FATAL


class Pause:
    """Waits longer each time, and gives up after ``patience`` seconds without progress."""

    def __init__(self, patience: float) -> None:
        self.reason = ""
        self._patience = patience
        self._seconds = FIRST_PAUSE
        self._deadline = trio.current_time() + patience

    def restart(self) -> None:
        """Reset the waiting times after progress."""
        self._seconds = FIRST_PAUSE
        self._deadline = trio.current_time() + self._patience

    async def wait(self) -> None:
        """Wait before the next attempt. Raises Failed after too long without progress."""
        if trio.current_time() > self._deadline:
            raise Failed(f"No progress for {self._patience:g} s: {self.reason}")
        self.reason = ""
        await trio.sleep(self._seconds)
        self._seconds = min(LONGEST_PAUSE, self._seconds * 2)
