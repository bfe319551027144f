"""TCP port numbers."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

MAX_PORT: Final = 65_535
BUS_PORT_OFFSET: Final = 10_000
"""By default, a node's cluster bus listens this far above its port for clients."""
