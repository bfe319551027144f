"""How a configuration names modules and their directives."""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final

BUNDLED_PREFIXES: Final = ("search-", "bf-", "cf-", "ts-")
"""Redis 8 names the directives of its bundled modules without the usual dot."""

LOAD_OPTION: Final = "--loadmodule"


def is_module_directive(name: str) -> bool:
    """Return whether ``name`` has the form that is reserved for the directives of modules."""
    return "." in name or name.startswith(BUNDLED_PREFIXES)


def is_module_path(source: str) -> bool:
    """Return whether the argument of `loadmodule` is a path, rather than the name of a package."""
    return "/" in source or source.endswith(".py")


def resolve_module(source: str, *folders: str) -> str:
    """Return a module's path in the first folder that has it, or a package's name unchanged."""
    if not is_module_path(source):
        return source
    paths = [str(Path(folder, source).absolute()) for folder in folders]
    return next(filter(os.path.exists, paths), paths[0])


def resolve_module_options(words: Sequence[str]) -> list[str]:
    """Make the `--loadmodule` paths in a command line absolute, for a server in another folder."""
    return [
        resolve_module(word, ".") if previous == LOAD_OPTION else word
        for previous, word in zip(["", *words], words, strict=False)
    ]
