"""Defers the import of a module's implementation, so that it costs nothing until it is used."""

from __future__ import annotations

import shlex
import sys
from importlib import import_module
from typing import Any

from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import ReplyError


def lazy_import(name: str, *, extra: str = "") -> Any:
    """Return a proxy for the Python module ``name``, which is imported when it is first used.

    If a required package is missing at that point, the proxy raises ReplyError, whose text includes
    the command that installs the package. ``extra`` names the extra of Sentrio's distribution that
    lists the required packages.

    >>> lazy_import("statistics").median([1, 2, 9])
    2
    """
    return _LazyModule(name, extra)


class _LazyModule:
    def __init__(self, name: str, extra: str) -> None:
        self.__name = name
        self.__extra = extra

    def __getattr__(self, attribute: str) -> Any:
        if attribute.startswith("__"):  # tools that inspect the proxy must not trigger the import
            raise AttributeError(attribute)
        try:
            module = import_module(self.__name)
        except ModuleNotFoundError as error:
            packages = _list_requirements(self.__extra) or [str(error.name)]
            command = shlex.join([sys.executable, "-m", "pip", "install", *packages])
            raise ReplyError(
                refusals.MISSING_PACKAGE % (str(error.name).encode(), command.encode())
            ) from None
        # Change the proxy's class, because attribute lookups are faster without __getattr__.
        proxy: Any = self
        proxy.__dict__, proxy.__class__ = vars(module), _ImportedModule
        return getattr(module, attribute)


class _ImportedModule:
    """The class of a proxy after the import. The proxy then shares the module's namespace."""


def _list_requirements(extra: str) -> list[str]:
    # This import takes 20 ms, and is needed only to report a missing package.
    from importlib.metadata import requires

    entries = [entry.partition(";") for entry in requires("sentrio") or ()]
    return [package.strip() for package, _, marker in entries if f'extra == "{extra}"' in marker]
