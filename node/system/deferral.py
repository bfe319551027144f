"""Modules that are imported when one of their names is first used."""

from __future__ import annotations

import sys
from importlib import import_module
from types import ModuleType
from typing import Any


class Deferred(ModuleType):
    """Takes a module's place until one of the module's names is used, and finds them there.

    The standard library's LazyLoader does not help: the next import statement for the same module
    executes it (Python 3.11).
    """

    def __getattr__(self, name: str) -> Any:
        if name == "__path__":  # import statements ask for it, to find submodules
            raise AttributeError(name)
        if sys.modules.get(self.__name__) is self:
            sys.modules.pop(self.__name__, None)
        value = getattr(import_module(self.__name__), name)
        setattr(self, name, value)
        return value
