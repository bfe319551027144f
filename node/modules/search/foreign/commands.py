"""Translates the commands that RediSearch logs and replicates into changes of the metadata.

Each function takes the current entries and the command's arguments, and returns the changes. It
raises ReplyError or ValueError if the command cannot be carried over. A command that has nothing to
do succeeds, because Redis may send the same change more than once.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeAlias

from msgspec import msgpack

from sentrio.node.module_api import Arguments, parse_saved_fields
from sentrio.node.modules.search.catalog import decode_statements
from sentrio.node.modules.search.foreign.records import check_definition, encode_index
from sentrio.node.modules.search.foreign.saved_index import read_index
from sentrio.node.modules.search.registration import ALIAS_PREFIX, INDEX_PREFIX
from sentrio.node.modules.search.schema import parse_schema
from sentrio.node.modules.search.word_tables import DICTIONARY_PREFIX, SYNONYMS_PREFIX, WordTable
from sentrio.node.modules.search.words import fold_case

Metadata: TypeAlias = Mapping[bytes, bytes]
Changes: TypeAlias = Mapping[bytes, bytes | None]


def create(metadata: Metadata, args: Arguments) -> Changes:
    """Translate ``FT._CREATEIFNX index ...``."""
    name = args.take()
    return {} if INDEX_PREFIX + name in metadata else _define(name, [args.take_rest()])


def restore(metadata: Metadata, args: Arguments) -> Changes:
    """Translate ``FT._RESTOREIFNX SCHEMA version index``, which is part of a slot migration."""
    args.expect(b"schema")
    version = int(args.take())
    index = read_index(parse_saved_fields(args.take()), version)
    return {} if INDEX_PREFIX + index.name in metadata else encode_index(index)


def alter(metadata: Metadata, args: Arguments) -> Changes:
    """Translate ``FT._ALTERIFNX index [SKIPINITIALSCAN] SCHEMA ADD ...``.

    Existing documents are always scanned, as they are in Redis after its next restart.
    """
    name = _resolve_existing(metadata, args.take())
    args.accept(b"skipinitialscan")
    args.expect(b"schema")
    args.expect(b"add")
    statements = decode_statements(metadata[INDEX_PREFIX + name])
    words = args.take_rest()
    first = Arguments(words, 0)
    identifier = first.take()
    if (first.take() if first.accept(b"as") else identifier) in parse_schema(statements).fields:
        return {}
    return _define(name, [*statements, words])


def drop(metadata: Metadata, args: Arguments) -> Changes:
    """Translate ``FT._DROPINDEXIFX index _FORCEKEEPDOCS``. Deleted documents are logged as DEL."""
    name = _resolve(metadata, args.take())
    if args.accept(b"dd"):
        raise ValueError("early versions of RediSearch do not log the documents that DD deletes")
    aliases = [each for each in metadata if each.startswith(ALIAS_PREFIX)]
    return dict.fromkeys(
        [
            INDEX_PREFIX + name,
            *(alias for alias in aliases if metadata[alias] == name),
            *WordTable(metadata, SYNONYMS_PREFIX + name).list_entries(),
        ]
    )


def set_alias(metadata: Metadata, args: Arguments) -> Changes:
    """Translate ``FT._ALIASADDIFNX alias index`` and FT.ALIASUPDATE."""
    alias = args.take()
    return {ALIAS_PREFIX + alias: _resolve_existing(metadata, args.take())}


def delete_alias(_metadata: Metadata, args: Arguments) -> Changes:
    """Translate ``FT._ALIASDELIFX alias``."""
    return {ALIAS_PREFIX + args.take(): None}


def add_synonyms(metadata: Metadata, args: Arguments) -> Changes:
    """Translate ``FT.SYNUPDATE index group [SKIPINITIALSCAN] word ...``."""
    table = WordTable(metadata, SYNONYMS_PREFIX + _resolve_existing(metadata, args.take()))
    group = args.take()
    args.accept(b"skipinitialscan")
    words = [fold_case(word) for word in args.take_rest()]
    groups = table.find(words)
    return table.change({word: [*dict.fromkeys([*groups.get(word, []), group])] for word in words})


def add_words(metadata: Metadata, args: Arguments) -> Changes:
    """Translate ``FT.DICTADD dictionary word ...``."""
    table = WordTable(metadata, DICTIONARY_PREFIX + args.take())
    return table.change({word: [] for word in args.take_rest()})


def delete_words(metadata: Metadata, args: Arguments) -> Changes:
    """Translate ``FT.DICTDEL dictionary word ...``."""
    table = WordTable(metadata, DICTIONARY_PREFIX + args.take())
    return table.change(dict.fromkeys(args.take_rest()))


def _define(name: bytes, statements: list[list[bytes]]) -> Changes:
    check_definition(statements)
    return {INDEX_PREFIX + name: msgpack.encode(statements)}


def _resolve(metadata: Metadata, name: bytes) -> bytes:
    """Return the name of the index that has this name or alias."""
    return name if INDEX_PREFIX + name in metadata else metadata.get(ALIAS_PREFIX + name, name)


def _resolve_existing(metadata: Metadata, name: bytes) -> bytes:
    name = _resolve(metadata, name)
    if INDEX_PREFIX + name not in metadata:
        raise ValueError(f"the index {name.decode(errors='replace')} has not been carried over")
    return name
