"""Which modules mypyc compiles, whatever the kind of the current build."""

from __future__ import annotations

from functools import cache

from tests.support.checkout.installation import ROOT


@cache
def is_compiled(module: str) -> bool:
    """Return whether the named module has the marker that `setup.py` looks for."""
    path = ROOT / f"{module.replace('.', '/')}.py"
    return path.exists() and "\n# Compiled by mypyc" in path.read_text()
