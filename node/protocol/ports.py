"""TCP port numbers."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

MAX_PORT: Final = 65_535
BUS_PORT_OFFSET: Final = 10_000
"""The default port of a node's cluster bus is its client port plus this offset."""
