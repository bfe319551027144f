"""Finds where the instances of a class keep their references, so that C can move and copy them.

Defragmentation replaces a reference without calling any code, and a snapshot's child process
follows a reference without writing to a reference count. Both need the reference's offset in the
object. Compiled classes do not publish their offsets, so this module searches the bytes of a sample
instance (`DataType.make_samples`) for the address of each attribute.
"""

from __future__ import annotations

import ctypes
import struct
from collections.abc import Iterable
from typing import Final

from sentrio.node.keyspace.data_type import DataType
from sentrio.node.keyspace.defragmenter import add_layout, has_layout
from sentrio.node.structures.collection import Limits
from sentrio.node.system.heap import CAN_MOVE

WORD_BYTES: Final = struct.calcsize("P")
LARGE_INT: Final = 1 << 100
"""An int too large for a tagged integer. Compiled code stores it as a reference with the lowest bit
set.
"""


def register_layouts(types: Iterable[DataType]) -> None:
    """Register the layout of every class for which ``types`` provide a sample instance.

    Raises TypeError as :func:`find_layout` does.
    """
    if not CAN_MOVE:
        return
    builtins: list[object] = [0, [], {}, bytearray()]
    for sample in (*builtins, *(one for each in types for one in each.make_samples(Limits()))):
        if not has_layout(type(sample)):
            add_layout(type(sample), find_layout(sample))


def find_layout(sample: object) -> dict[str, int]:
    """Return the offsets of an object's references by attribute, as `heap.layouts` defines them.

    The sample's attributes must all be set, to different objects or to None, and are overwritten.
    Raises TypeError if instances may have references that cannot be found.
    """
    cls = type(sample)
    if cls.__dictoffset__ or cls.__weakrefoffset__:
        raise TypeError(f"{cls.__name__} cannot be moved: give it and its bases __slots__")
    names: Iterable[str] = getattr(cls, "__mypyc_attrs__", None) or [
        name for base in cls.__mro__ for name in vars(base).get("__slots__", ())
    ]
    layout: dict[str, int] = {}
    for at, name in enumerate(names):
        if type(getattr(sample, name)) is int:
            try:
                setattr(sample, name, LARGE_INT + at)
            except (OverflowError, TypeError, ValueError):
                continue  # the attribute is a native i64, not a reference
        value = getattr(sample, name)
        words = memoryview(ctypes.string_at(id(sample), cls.__basicsize__)).cast("P")
        offsets = [
            index * WORD_BYTES + word % 2
            for index, word in enumerate(words)
            if word & ~1 == id(value) and index * WORD_BYTES not in layout.values()
        ]
        if offsets:
            layout[name] = offsets[0]
        elif type(value) not in (bool, float):
            raise TypeError(f"{cls.__name__} cannot be moved: its {name} is not an object")
    return layout
