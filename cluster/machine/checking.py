"""Whether the machines of transactions, slot moves and completion records check their invariants.

The checks take time for each request, so they run only with ``SENTRIO_CHECK_INVARIANTS=1``. The
tests and the simulation set that for all their processes. A check that fails is a bug in this
process: nothing that a peer or a client sends may cause it.
"""

from __future__ import annotations

import os
from typing import Final

CHECKS_INVARIANTS: Final = os.environ.get("SENTRIO_CHECK_INVARIANTS") == "1"
