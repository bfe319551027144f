"""Put the checkout on Python's path, and load the tests' plugins.

The tests use the installed program with its compiled core if there is one, otherwise this checkout.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parent))
# For this process, and for all servers that the tests start.
os.environ.setdefault("SENTRIO_CHECK_INVARIANTS", "1")

pytest_plugins = [
    "pytester",
    "sentrio.testing.plugin",
    "tests.plugins.bug_reports",
    "tests.plugins.durations",
    "tests.plugins.implementations",
    "tests.plugins.hash_seed",
    "tests.plugins.kubernetes",
    "tests.plugins.optional_search",
    "tests.plugins.pace",
    "tests.plugins.router_workers",
    "tests.plugins.second_run",
    "tests.plugins.suites",
]
