"""The stored form of a document: canonical text, which needs far less memory than a tree.

A small document is plain `bytes`, and is parsed whenever a command accesses a path inside it. A
large document also has a parsed tree for as long as the :mod:`.cache` considers it hot.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final, TypeAlias

from mypy_extensions import mypyc_attr

from sentrio.node.modules.json.cbor import decode_cbor
from sentrio.node.modules.json.text import canonicalize, deserialize, pack, serialize
from sentrio.node.modules.json.tree import Json, apply_limits

MIN_LARGE_BYTES: Final = 1024


@mypyc_attr(native_class=False)  # a native class cannot have weak references
class LargeDocument:
    """A large document, stored as text, as a cached tree, or as both.

    text      None if the tree has been changed since it was parsed
    tree      the parsed document; valid only while it is cached (``is_hot``)
    size      the length of the serialized document in bytes, even while ``text`` is None
    used_at   when a command last accessed a path inside the document, in monotonic seconds
    """

    __slots__ = ("text", "tree", "is_hot", "size", "used_at", "__weakref__")

    def __init__(self, text: bytes) -> None:
        self.text: bytes | None = text
        self.tree: Json = None
        self.is_hot = False
        self.size = len(text)
        self.used_at: float | None = None

    def __len__(self) -> int:
        return self.size

    def drop_tree(self) -> None:
        """Discard the tree, after serializing it if the document has no current text."""
        self.text = self.text or pack(self.tree)
        self.tree, self.is_hot = None, False


Document: TypeAlias = bytes | LargeDocument


def make_document(text: bytes) -> Document:
    """Return the document for canonical text."""
    return text if len(text) < MIN_LARGE_BYTES else LargeDocument(text)


def from_text(text: bytes) -> Document:
    """Validate JSON text in any formatting, and return its document. Raises ReplyError."""
    return make_document(canonicalize(text))


def from_cbor(data: bytes) -> Document:
    """Return the document that Redis 8.8 has saved. Raises an exception for invalid data."""
    return make_document(pack(apply_limits(decode_cbor(data))))


def to_text(document: Document) -> bytes:
    """Return the canonical text."""
    if isinstance(document, bytes):
        return document
    return document.text or serialize(document.tree)


def to_tree(document: Document) -> Json:
    """Return the parsed tree, which the caller must not change. This does not cache the tree."""
    if isinstance(document, bytes):
        return deserialize(document)
    return document.tree if document.is_hot else deserialize(to_text(document))
