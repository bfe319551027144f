"""Expands a query's word by its stem, synonyms and sound, as Redis's `DefaultExpander` does."""

from __future__ import annotations

from sentrio.node.modules.search.phonetics import find_sound
from sentrio.node.modules.search.query.nodes import TextMatch
from sentrio.node.modules.search.query.options import QueryOptions
from sentrio.node.modules.search.schema import Schema
from sentrio.node.modules.search.words import find_stem


def expand_word(
    node: TextMatch, word: bytes, flags: list[set[bytes]], schema: Schema, options: QueryOptions
) -> None:
    """Add the expansions of a word to its node. ``flags`` has those of each of its fields."""
    expander = options.expander
    node.is_expanded = True
    if expander in (b"DEFAULT", b"SBSTEM") and not all(b"NOSTEM" in each for each in flags):
        node.stem = find_stem(word, options.language or schema.language)
    if expander in (b"DEFAULT", b"SYNONYM"):
        node.groups = schema.synonyms.groups.get(word, [])
    if any(b"PHONETIC" in each for each in flags):
        node.sound = find_sound(word) if expander in (b"DEFAULT", b"PHONETIC") else b""
