"""The switch for the invariant checks of transactions, slot moves and completion records.

The checks slow down every request, so they run only with ``SENTRIO_CHECK_INVARIANTS=1``. The tests
and the simulation set that variable for all their processes. A failed check is a bug in this
process: no input from a peer or a client may cause one.
"""

# Compiled by mypyc.
from __future__ import annotations

import os
from typing import Final

CHECKS_INVARIANTS: Final = os.environ.get("SENTRIO_CHECK_INVARIANTS") == "1"
