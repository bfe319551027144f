"""The versions that a node reports to clients, and the newest tested version of Python."""

import sys
from typing import Final

SENTRIO_VERSION: Final = "0.1.0"
"""Sentrio's version: `sentrio_version` in INFO, and the version of the distribution."""

REDIS_VERSION: Final = "7.4.0"
"""The Redis whose semantics a node follows: `redis_version` in INFO, and the version in HELLO.

Some client libraries (redis-py, Jedis) disable client-side caching for older versions.
"""

MAX_PYTHON_VERSION: Final = (3, 14)
"""The newest tested Python. docs/internals/tricks.md says what to test before raising it."""

IS_TESTED_PYTHON: Final = sys.version_info[:2] <= MAX_PYTHON_VERSION and not sys.abiflags
"""Whether code may rely on the memory layout of Python's objects.

Debug builds and free-threaded builds, which have ABI flags, use other layouts.
"""
