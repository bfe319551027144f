"""Finds the entries of the module's metadata that belong to an index."""

from __future__ import annotations

from collections.abc import Mapping

from sentrio.node.modules.search.registration import ALIAS_PREFIX, EXPIRY_PREFIX, INDEX_PREFIX
from sentrio.node.modules.search.word_tables import SKIPPED_PREFIX, SYNONYMS_PREFIX, WordTable


def list_index_entries(metadata: Mapping[bytes, bytes], name: bytes) -> list[bytes]:
    """Return the entries that are deleted with an index. Some of them may not exist."""
    aliases = [
        each for each in metadata if each.startswith(ALIAS_PREFIX) and metadata[each] == name
    ]
    synonyms = WordTable(metadata, SYNONYMS_PREFIX + name).list_entries()
    return [INDEX_PREFIX + name, SKIPPED_PREFIX + name, EXPIRY_PREFIX + name, *aliases, *synonyms]
