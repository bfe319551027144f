"""The programs that can run the data servers: our node, or redis-server and valkey-server.

Sentinels are always ours. They guard the real servers, too.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Mapping
from typing import Final

from sentrio.testing.errors import StartFailed
from sentrio.testing.fork_server import NODE

OURS: Final = "sentrio"
EMBEDDED: Final = "embedded"
"""Our node, in a thread of the test's process."""
VARIABLE: Final = "SENTRIO_ENGINE"

Directives = Mapping[str, object]
"""Directives of the configuration file and their values: ``{"maxmemory": "10mb", "save": ""}``."""

_default = OURS


def set_default_engine(engine: str) -> None:
    """Choose the engine of servers that name none."""
    global _default
    _default = engine


def choose_engine(engine: str = "") -> str:
    """Return the engine's name: the given one, or the default."""
    return engine or (_default if _default != OURS else os.environ.get(VARIABLE, OURS))


def find_program(engine: str) -> str:
    """Return the program that runs a data server, for the keeper. Raises StartFailed."""
    if engine in (OURS, EMBEDDED):
        return NODE
    path = shutil.which(os.path.expanduser(engine))  # noqa: PTH111
    if path is None:
        raise StartFailed(
            f"There is no program '{engine}'. An engine is 'sentrio', 'embedded', or the name or "
            "path of a redis-server or valkey-server."
        )
    return os.path.abspath(path)  # noqa: PTH100


def list_words(directives: Directives) -> list[str]:
    """Return directives as words of a command line."""
    words = []
    for name, value in directives.items():
        text = ("yes" if value else "no") if isinstance(value, bool) else str(value)
        words += [f"--{name}", text]
    return words
