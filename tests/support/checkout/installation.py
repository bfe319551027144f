"""Finds out which Sentrio is under test: the installed one if there is one, else the checkout."""

from __future__ import annotations

import os
import sys
from importlib.metadata import distributions
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]


def installed_packages() -> Path | None:
    """Return the folder with the installed packages, or None if there is only the checkout.

    An editable install counts: its folder holds a pointer to the checkout.
    """
    elsewhere = [path for path in sys.path if Path(path).resolve() != ROOT]
    for found in distributions(name="sentrio", path=elsewhere):
        return Path(str(found.locate_file(""))).resolve()
    return None


def stale_modules(folder: Path) -> list[str]:
    """Return the modules of the install in ``folder`` that differ from the checkout's."""
    ours, installed = _sources(ROOT), _sources(folder)
    return sorted(name for name in ours | installed if ours.get(name) != installed.get(name))


def _sources(base: Path) -> dict[str, bytes]:
    package = base / "sentrio"
    found: dict[str, bytes] = {}
    for folder, _, names in os.walk(package, followlinks=True):  # the checkout contains links
        for path in (Path(folder) / name for name in names):
            if path.suffix in (".py", ".lua"):
                found[str(path.relative_to(package))] = path.read_bytes()
    return found
