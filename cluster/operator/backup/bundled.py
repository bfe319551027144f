"""Decodes the opaque values (:mod:`.module_values`) whose types Sentrio's bundled modules have."""

from __future__ import annotations

from typing import Any, Final

from sentrio.cluster.operator.backup.verification import TYPES
from sentrio.node.bundle import BUNDLED_MODULES
from sentrio.node.keyspace.data_type import TypeRegistry
from sentrio.node.rdb.format import RdbError
from sentrio.node.rdb.payload import dump, load
from sentrio.node.structures.collection import Limits, Value

_BUNDLED: Final = [each for module in BUNDLED_MODULES for each in module._declared.types]
BUNDLED_NAMES: Final = frozenset(each.name for each in _BUNDLED)
BUNDLED_TYPES: Final = TypeRegistry(_BUNDLED)


def parse_module_value(value: Value) -> Any:
    """Return the ModuleValue that a server makes of a bundled module's bytes. Raises RdbError."""
    return load(BUNDLED_TYPES.codecs, dump(TYPES.codecs, value, False), Limits())


def is_bundled(value: Value) -> bool:
    """Return whether Sentrio can load an opaque value without any further module."""
    try:
        parse_module_value(value)
    except RdbError:
        return False
    return True
