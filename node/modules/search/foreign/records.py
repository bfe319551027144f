"""Translates the auxiliary records in which RediSearch saves its indexes and dictionaries."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec import msgpack

from sentrio.node.module_api import ReplyError, SavedFields
from sentrio.node.modules.search.foreign.saved_index import SavedIndex, read_index, take_text
from sentrio.node.modules.search.registration import ALIAS_PREFIX, INDEX_PREFIX
from sentrio.node.modules.search.schema import parse_schema
from sentrio.node.modules.search.word_tables import encode_dictionary, encode_synonyms

DICTIONARY_VERSION: Final = 1


def import_indexes(
    saved: SavedFields, version: int, leave_out: Callable[[str], object]
) -> dict[bytes, bytes]:
    """Return the metadata entries for a record of `Indexes_RdbSave`. Raises ValueError.

    An index that FT.CREATE would refuse is left out as a whole, and described to ``leave_out``.
    """
    entries: dict[bytes, bytes] = {}
    for index in [read_index(saved, version) for _ in range(saved.take_unsigned())]:
        try:
            entries |= encode_index(index)
        except ReplyError as error:
            leave_out(_describe(index, error))
    return entries


def encode_index(index: SavedIndex) -> dict[bytes, bytes]:
    """Return the metadata entries for an index. Raises the ReplyError of FT.CREATE."""
    # Each field gets a statement of its own, as if FT.ALTER had added it. Otherwise a field whose
    # name is a keyword, such as `weight`, would be read as an option of the field before it.
    first, *others = index.fields or [[]]
    statements = [[*index.options, b"SCHEMA", *first], *others]
    check_definition(statements)
    return {
        INDEX_PREFIX + index.name: msgpack.encode(statements),
        **{ALIAS_PREFIX + alias: index.name for alias in index.aliases},
        **encode_synonyms(index.name, index.synonyms),
    }


def check_definition(statements: list[list[bytes]]) -> None:
    """Raise ReplyError unless an index of Redis can be carried over.

    A temporary index cannot. This server would not see its use on Redis, and delete its documents.
    """
    if parse_schema(statements).idle_seconds is not None:
        raise ReplyError("TEMPORARY is not carried over from Redis")


def _describe(index: SavedIndex, error: ReplyError) -> str:
    aliases = b" and its aliases " + b", ".join(index.aliases) if index.aliases else b""
    reason = error.text.removeprefix(b"REFUSED ")
    text = b"the search index %b%b (%b)" % (index.name, aliases, reason)
    return text.decode(errors="backslashreplace")


def import_dictionaries(saved: SavedFields, version: int) -> dict[bytes, bytes]:
    """Return the metadata entries for a record of `SpellCheckDictAuxSave`. Raises ValueError."""
    if version != DICTIONARY_VERSION:
        raise ValueError(f"encoding version {version} is not {DICTIONARY_VERSION}")
    entries: dict[bytes, bytes] = {}
    for _ in range(saved.take_unsigned()):
        name, words = take_text(saved), []
        for _ in range(saved.take_unsigned()):
            words.append(take_text(saved))
            saved.take_double()  # a score, which spelling does not use
        entries |= encode_dictionary(name, words)
    return entries
