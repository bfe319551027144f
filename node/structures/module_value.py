"""The holder in which a key stores a value of a module's data type."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Any, Final, cast

from mypy_extensions import mypyc_attr

from sentrio.node.structures.collection import Collection, Limits
from sentrio.node.structures.journal import Journal

HOLDER_BYTES: Final = 64


@mypyc_attr(acyclic=True)
class ModuleValue(Collection):
    """Any Python object, with the name of its data type. All module types share this class."""

    __slots__ = ("type_name", "content")

    def __init__(self, limits: Limits, type_name: str, content: Any) -> None:
        self.limits = limits
        self.accounted = 0
        self.journal = None
        self.memory = HOLDER_BYTES
        self.type_name = type_name
        self.content = content

    def __len__(self) -> int:
        return 1

    def make_journal(self) -> ModuleJournal:
        return ModuleJournal(self)

    def roll_back(self, journal: Journal) -> None:
        kept = cast("ModuleJournal", journal)
        self.content = kept.content
        self.memory = kept.memory


class ModuleJournal(Journal):
    """The old content of a module's value, kept for a rollback.

    ``content`` is the original object until a module gets the chance to modify that object in
    place. The module API then replaces ``content`` with a copy, unless the module implements its
    own undo.
    """

    __slots__ = ("content", "is_copy", "memory")

    def __init__(self, value: ModuleValue) -> None:
        self.size = 0
        self.is_discarded = False
        self.content = value.content
        self.is_copy = False
        self.memory = value.memory

    def keep_copy(self, content: Any) -> None:
        """Keep ``content``, a copy of the old content, instead of the original object."""
        self.content = content
        self.is_copy = True
        self.size = self.memory
