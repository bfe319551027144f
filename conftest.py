"""Put the checkout on Python's path, and load the tests' plugins.

The tests use the installed program with its compiled core if there is one, otherwise this checkout.
"""

from __future__ import annotations

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parent))

pytest_plugins = [
    "pytester",
    "sentrio.testing.plugin",
    "tests.bug_reports",
    "tests.durations",
    "tests.implementations",
    "tests.pace",
    "tests.second_run",
    "tests.suites",
]
