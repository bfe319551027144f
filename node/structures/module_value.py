"""The holder in which a key stores a value of a module's data type."""

from __future__ import annotations

from typing import Any, Final

from mypy_extensions import mypyc_attr

from sentrio.node.structures.collection import Collection, Limits

HOLDER_BYTES: Final = 64


@mypyc_attr(acyclic=True)
class ModuleValue(Collection):
    """Any Python object, with the name of its data type. All such types share this class."""

    __slots__ = ("type_name", "content")

    def __init__(self, limits: Limits, type_name: str, content: Any) -> None:
        self.limits = limits
        self.accounted = 0
        self.memory = HOLDER_BYTES
        self.type_name = type_name
        self.content = content

    def __len__(self) -> int:
        return 1
