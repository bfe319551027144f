"""The saved form of a suggestion dictionary, as in Redis's `TrieType_GenericSave`.

The number of entries is followed by each entry's string and score. Version 1 adds the payload, and
version 2 a count of documents, which only Redis's indexes use. Strings end with a zero byte.
"""

from __future__ import annotations

from math import isnan

from sentrio.node.module_api import SavedField, SavedFields
from sentrio.node.modules.search.suggestions.dictionary import (
    DELIMITER,
    SuggestionDictionary,
    decode_entry,
    encode_entry,
)


def save(dictionary: SuggestionDictionary) -> list[SavedField]:
    """Return the fields of version 1, which all releases of Redis Stack and Redis 8 read."""
    fields: list[SavedField] = [len(dictionary)]
    for block in dictionary.blocks:
        start = len(fields)
        fields += [b""] * (3 * len(block.scores))
        texts = encode_entry(block.texts).split(DELIMITER.encode())
        fields[start::3] = [text + b"\0" for text in texts]
        fields[start + 1 :: 3] = block.scores
        fields[start + 2 :: 3] = [payload + b"\0" for payload in block.payloads]
    return fields


def load(version: int, fields: SavedFields) -> SuggestionDictionary:
    """Return the dictionary that was saved in version 0, 1 or 2. Raises ValueError."""
    count = fields.take_unsigned()
    strings, scores, *rest = fields.take_columns(count, *(bytes, float, bytes, int)[: 2 + version])
    if any(map(isnan, scores)):
        raise ValueError("the score of a suggestion is not a number")
    payloads = [each[:-1] for each in rest[0]] if rest else [b""] * count
    return SuggestionDictionary([decode_entry(each[:-1]) for each in strings], scores, payloads)
