"""The versions that a node reports to clients, and the newest tested version of Python."""

import sys
from typing import Final

SENTRIO_VERSION: Final = "0.1.0"
"""Sentrio's version: `sentrio_version` in INFO, and the version of the distribution."""

REDIS_VERSION: Final = "8.8.0"
"""The newest Redis whose commands a node has, and the default of the directive `redis-version`.

Client libraries choose features by this number. docs/reference/differences.md lists which ones.
"""

MAX_PYTHON_VERSION: Final = (3, 15)
"""The newest tested Python. node/native/__init__.py says what to test before raising it."""

IS_TESTED_PYTHON: Final = sys.version_info[:2] <= MAX_PYTHON_VERSION and not sys.abiflags
"""Whether code may rely on the memory layout of Python's objects.

Debug builds and free-threaded builds, which have ABI flags, use other layouts.
"""
