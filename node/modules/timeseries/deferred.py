"""The modules that implement time series. Each is imported when its name is first read (PEP 562).

A server that has no time series thus never loads them.
"""

from __future__ import annotations

from importlib import import_module
from types import ModuleType
from typing import TYPE_CHECKING

__all__ = ["gathering", "joining", "links", "reading", "rules", "writing"]

if TYPE_CHECKING:
    from sentrio.node.modules.timeseries import gathering, joining, links, reading, rules, writing
else:

    def __getattr__(name: str) -> ModuleType:
        if name not in __all__:
            raise AttributeError(name)
        module = globals()[name] = import_module(f"sentrio.node.modules.timeseries.{name}")
        return module
