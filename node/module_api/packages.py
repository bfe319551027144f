"""The error reply for a command that imports a Python package which is not installed."""

from __future__ import annotations

import shlex
import sys
from typing import Final

from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import ReplyError

SEARCH_PACKAGES: Final = [
    "faiss",
    "numpy",
    "pyroaring",
    "rapidfuzz",
    "rjieba",
    "shapely",
    "Stemmer",
]
"""The import names of the optional packages that the extra `search` installs."""


def refuse_missing_package(error: ModuleNotFoundError) -> ReplyError:
    """Return an error that names the missing package, and the command that installs it."""
    name = str(error.name).partition(".")[0]
    requirement = "sentrio[search]" if name in SEARCH_PACKAGES else name
    command = shlex.join([sys.executable, "-m", "pip", "install", requirement])
    return ReplyError(refusals.MISSING_PACKAGE % (name.encode(), command.encode()))
