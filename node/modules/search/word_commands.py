"""The commands that change and list synonyms and dictionaries."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from sentrio.node.module_api import OK, Context, Reply, ReplyError
from sentrio.node.modules.search.catalog import find_index
from sentrio.node.modules.search.registration import INDEXED_DB
from sentrio.node.modules.search.suggestions.dictionary import decode_entry, encode_entry
from sentrio.node.modules.search.word_tables import (
    DICTIONARY_PREFIX,
    SKIPPED_PREFIX,
    SYNONYMS_PREFIX,
    WordTable,
)
from sentrio.node.modules.search.words import fold_case

DUMP_NS: Final = 3000


async def update_synonyms(ctx: Context, name: bytes, group: bytes, terms: list[bytes]) -> Reply:
    """Execute FT.SYNUPDATE."""
    name = find_index(ctx, name).name
    table = WordTable(ctx.server.metadata, SYNONYMS_PREFIX + name)
    skips_scan = terms[0].lower() == b"skipinitialscan"
    words = list(map(fold_case, terms[1:] if skips_scan else terms))
    old = table.find(words)
    new = {word: list(dict.fromkeys([*old.get(word, ()), group])) for word in words}
    marker = b"1" if skips_scan else None
    await ctx.update_metadata({**table.change(new), SKIPPED_PREFIX + name: marker})
    return OK


def dump_synonyms(ctx: Context, name: bytes) -> Reply:
    """Execute FT.SYNDUMP."""
    groups = find_index(ctx, name).schema.synonyms.groups
    ctx.offload(DUMP_NS * len(groups))
    return dict(sorted(groups.items()))


def open_dictionary(ctx: Context, name: bytes) -> WordTable:
    """Return a dictionary's table. Raises ReplyError if the user may not use its database."""
    if not ctx.may_use_database(INDEXED_DB):
        raise ReplyError("NOPERM Dictionaries belong to database 0, which this user may not use")
    return WordTable(ctx.server.metadata, DICTIONARY_PREFIX + name)


async def change_dictionary(ctx: Context, name: bytes, terms: list[bytes], is_added: bool) -> int:
    """Execute FT.DICTADD or FT.DICTDEL. As in Redis, empty and long terms are ignored."""
    table = open_dictionary(ctx, name)
    words = {encode_entry(decode_entry(term)) for term in terms} - {b""}
    present = len(table.find(words))
    # Submit the update even if it changes nothing here. If this node's metadata is outdated, the
    # command then starts over, and counts again.
    await ctx.update_metadata(table.change({word: [] if is_added else None for word in words}))
    return len(words) - present if is_added else present


class _SortedWords(frozenset[bytes]):
    """A reply that is a set in RESP3, and whose elements are nevertheless sorted, as in Redis."""

    def __iter__(self) -> Iterator[bytes]:
        return iter(sorted(super().__iter__()))


def dump_dictionary(ctx: Context, name: bytes) -> Reply:
    """Execute FT.DICTDUMP."""
    table = open_dictionary(ctx, name)
    ctx.offload(table.estimate_reading_ns())
    return _SortedWords(table.read())
