"""The switch for the costly checks of transactions, slot moves and completion records.

They would slow down every request, so they run only with ``SENTRIO_CHECK_INVARIANTS=1``. The tests
and the simulation set that variable for all their processes. `node/system/assertions.py` lists
the checks that always run.
"""

# Compiled by mypyc.
from __future__ import annotations

import os
from typing import Final

CHECKS_INVARIANTS: Final = os.environ.get("SENTRIO_CHECK_INVARIANTS") == "1"
