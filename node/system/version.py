"""The versions that a node reports to clients. They are defined only here."""

from typing import Final

SENTRIO_VERSION: Final = "0.1.0"
"""Sentrio's version: `sentrio_version` in INFO, and the version of the distribution."""

REDIS_VERSION: Final = "7.4.0"
"""The Redis whose semantics a node follows: `redis_version` in INFO, and the version in HELLO.

Some client libraries (redis-py, Jedis) disable client-side caching for older versions.
"""
