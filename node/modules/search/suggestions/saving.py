"""The saved form of a suggestion dictionary, as in Redis's `TrieType_GenericSave`.

The number of entries is followed by each entry's string and score. Version 1 adds the payload, and
version 2 a count of documents, which only Redis's indexes use. Strings end with a zero byte.
"""

from __future__ import annotations

from math import isnan

from sentrio.node.module_api import SavedField, SavedFields
from sentrio.node.modules.search.suggestions.dictionary import (
    Suggestion,
    SuggestionDictionary,
    decode_entry,
    encode_entry,
)


def save(dictionary: SuggestionDictionary) -> list[SavedField]:
    """Return the fields of version 1, which all releases of Redis Stack and Redis 8 read."""
    fields: list[SavedField] = [len(dictionary)]
    for text, score, payload in dictionary:
        fields += encode_entry(text) + b"\0", score, payload + b"\0"
    return fields


def load(version: int, fields: SavedFields) -> SuggestionDictionary:
    """Return the dictionary that was saved in version 0, 1 or 2. Raises ValueError."""
    entries: dict[str, Suggestion] = {}
    for _ in range(fields.take_unsigned()):
        text, score = decode_entry(fields.take_string()[:-1]), fields.take_double()
        payload = fields.take_string()[:-1] if version >= 1 else b""
        if version >= 2:
            fields.take_unsigned()
        if isnan(score):
            raise ValueError(f"the score of the suggestion {text!r} is not a number")
        if text:
            entries[text] = Suggestion(text, score, payload)
    return SuggestionDictionary(entries.values())
