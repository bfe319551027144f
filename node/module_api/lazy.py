"""Imports a module's implementation at its first use, so that other servers do not pay for it."""

from __future__ import annotations

import shlex
import sys
from importlib import import_module
from typing import Any

from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import ReplyError


def lazy_import(name: str, *, extra: str = "") -> Any:
    """Return a proxy for the Python module ``name``, which is imported when it is first used.

    If a package is missing then, the proxy raises ReplyError with the command that installs it.
    ``extra`` names the extra of Sentrio's distribution that has the required packages.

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
        # Python looks up attributes faster in a class without __getattr__.
        proxy: Any = self
        proxy.__dict__, proxy.__class__ = vars(module), _ImportedModule
        return getattr(module, attribute)


class _ImportedModule:
    """Shares the namespace of a module."""


def _list_requirements(extra: str) -> list[str]:
    from importlib.metadata import requires  # takes 20 ms, and is needed only for this error

    entries = [entry.partition(";") for entry in requires("sentrio") or ()]
    return [package.strip() for package, _, marker in entries if f'extra == "{extra}"' in marker]
