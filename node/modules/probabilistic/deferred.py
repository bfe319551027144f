"""The modules that implement filters and sketches, imported when first read (PEP 562)."""

from __future__ import annotations

from importlib import import_module
from types import ModuleType
from typing import TYPE_CHECKING

__all__ = ["bloom", "count_min", "cuckoo"]

if TYPE_CHECKING:
    from sentrio.node.modules.probabilistic.commands import bloom, count_min, cuckoo
else:

    def __getattr__(name: str) -> ModuleType:
        if name not in __all__:
            raise AttributeError(name)
        path = f"sentrio.node.modules.probabilistic.commands.{name}"
        module = globals()[name] = import_module(path)
        return module
