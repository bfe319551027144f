"""The JSON module and its data type.

The functions import the implementation when they are first called, so that a server without such
values never loads it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING, Final

from sentrio.node.module_api import Module, ValueType

if TYPE_CHECKING:
    from sentrio.node.modules.json.document import Document

module: Final = Module("ReJSON", version=80800, category="json")

SMALL_OVERHEAD_BYTES: Final = 48
LARGE_OVERHEAD_BYTES: Final = 200


def measure(value: Document) -> int:
    """Return a document's bytes of memory without its tree, which the cache accounts for."""
    return len(value) + (SMALL_OVERHEAD_BYTES if type(value) is bytes else LARGE_OVERHEAD_BYTES)


def _save(value: Document) -> bytes:
    if type(value) is bytes:
        return value  # an import statement would add a fifth to the time to save a small document
    from sentrio.node.modules.json.document import to_text

    return to_text(value)


@cache
def _import_parser() -> Callable[[bytes], Document]:
    """Import the parser only once, which saves a tenth of the time to load a small document."""
    from sentrio.node.modules.json.document import from_text

    return from_text


def _load_text(data: bytes) -> Document:
    return _import_parser()(data)


def _load_cbor(data: bytes) -> Document:
    from sentrio.node.modules.json.document import from_cbor

    return from_cbor(data)


def _copy(value: Document) -> Document:
    from sentrio.node.modules.json.document import make_document, to_text

    return make_document(to_text(value))


DOCUMENT: Final[ValueType[Document]] = module.data_type(
    "ReJSON-RL",
    version=3,
    save=_save,
    load=_load_text,
    other_versions={4: _load_cbor},
    measure=measure,
    copy=_copy,
    rewrite=lambda key, value: [[b"JSON.SET", key, b"$", _save(value)]],
    reverts_edits=True,
)
