"""Lists the sources and documents of the checkout."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

SUFFIXES: Final = ("", ".c", ".conf", ".h", ".lua", ".md", ".py", ".pyi", ".sh", ".toml", ".yml")
GENERATED: Final = ("__pycache__", "node_modules")


def list_files(top: Path) -> Iterator[Path]:
    """Iterate over the sources and documents at or below ``top``, without following links."""
    if top.is_file():
        yield top
    for folder, folders, names in os.walk(top):
        folders[:] = sorted(name for name in folders if name not in GENERATED)
        paths = (Path(folder, name) for name in sorted(names))
        yield from (path for path in paths if path.suffix in SUFFIXES)
