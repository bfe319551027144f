"""The engine's counters, which INFO reports."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

# Scripts can invent error codes, so their number is limited.
MAX_ERROR_CODES: Final = 128


class EngineStatistics:
    """Counters that CONFIG RESETSTAT clears."""

    __slots__ = ("executed", "spent_ns", "errors", "error_counts", "unexpected")

    def __init__(self) -> None:
        self.executed = 0  # commands that have ended; one that blocks counts when its wait ends
        self.spent_ns = 0  # the duration of all handlers, in nanoseconds
        self.errors = 0  # the number of error replies
        # The number of error replies by error code, for up to MAX_ERROR_CODES codes.
        self.error_counts: dict[bytes, int] = {}
        self.unexpected = 0  # internal errors, and failed commands of a master's stream

    def count_error(self, text: bytes) -> None:
        """Count an error reply by its code (INFO errorstats)."""
        self.errors += 1
        # The code is the first word, if it ends within 32 bytes.
        end = text.find(b" ", 0, 32)
        code = b"ERR" if end < 0 else text[:end]
        counts = self.error_counts
        if code in counts or len(counts) < MAX_ERROR_CODES:
            counts[code] = counts.get(code, 0) + 1
