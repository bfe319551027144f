"""The commands that start servers: Sentrio, redis-server, valkey-server or any other program."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Mapping, Sequence
from typing import Final

from sentrio.testing.errors import StartFailed

# With -P, Python runs the installed package even if the working directory has a `sentrio` folder.
SENTRIO: Final = (sys.executable, "-P", "-m", "sentrio")
NODE: Final = (*SENTRIO, "node")
SENTINEL: Final = (*SENTRIO, "sentinel")
ROUTER: Final = (*SENTRIO, "router")
EMBEDDED: Final = ("embedded",)
"""The pseudo command that runs a Sentrio node in a thread of the test's process."""
ENGINE_VARIABLE: Final = "SENTRIO_ENGINE"

Command = Sequence[str]
"""A program and its first arguments. It must accept the arguments of a redis-server."""
Directives = Mapping[str, object]
"""Directives of the configuration file and their values: ``{"maxmemory": "10mb", "save": ""}``."""

_default_engine = ""


def set_default_engine(engine: str) -> None:
    """Choose the engine of servers that do not specify one. This overrides `SENTRIO_ENGINE`."""
    global _default_engine
    _default_engine = engine


def resolve_engine(engine: str | Command) -> Command:
    """Return the command that starts an engine's data servers.

    An engine is `sentrio`, `embedded`, the name or path of a program, or a whole command. An empty
    value selects the default engine. Raises StartFailed if the program is not found.
    """
    engine = engine or _default_engine or os.environ.get(ENGINE_VARIABLE, "sentrio")
    if not isinstance(engine, str):
        return engine
    if engine == "sentrio":
        return NODE
    if engine == "embedded":
        return EMBEDDED
    path = shutil.which(os.path.expanduser(engine))  # noqa: PTH111
    if path is None:
        raise StartFailed(
            f"There is no program '{engine}'. An engine is 'sentrio', 'embedded', or the name or "
            "path of a redis-server or valkey-server."
        )
    return [os.path.abspath(path)]  # noqa: PTH100


def is_sentrio(command: Command) -> bool:
    """Return whether a command starts a Sentrio program in a separate process."""
    return tuple(command[: len(SENTRIO)]) == SENTRIO


def format_directives(directives: Directives) -> list[str]:
    """Convert directives to command-line arguments. A list value repeats the directive."""
    words = []
    for name, value in directives.items():
        for each in value if isinstance(value, list) else [value]:
            text = ("yes" if each else "no") if isinstance(each, bool) else str(each)
            words += [f"--{name}", text]
    return words
