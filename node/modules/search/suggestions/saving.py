"""The saved form of a suggestion dictionary, as in Redis's `TrieType_GenericSave`.

The number of entries is followed by each entry's string and score. Version 1 adds the payload, and
version 2 a count of documents, which only Redis's indexes use. Strings end with a zero byte.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from math import isnan
from operator import itemgetter

from sentrio.node.module_api import SavedField, SavedFields
from sentrio.node.modules.search.suggestions.dictionary import (
    DELIMITER,
    MAX_CHARACTERS,
    SuggestionBlock,
    SuggestionDictionary,
    decode_entry,
    encode_entry,
)


def save(dictionary: SuggestionDictionary) -> Iterator[list[SavedField]]:
    """Yield the fields of version 1, which all releases of Redis Stack and Redis 8 read."""
    yield [len(dictionary)]
    for block in dictionary.blocks:
        fields: list[SavedField] = [b""] * (3 * len(block.scores))
        fields[::3] = [text + b"\0" for text in _list_strings(block)]
        fields[1::3] = block.scores
        fields[2::3] = [payload + b"\0" for payload in block.payloads]
        yield fields


def rewrite(key: bytes, dictionary: SuggestionDictionary) -> Iterator[list[bytes]]:
    """Yield the requests that recreate a dictionary. Unlike one RESTORE, none of them is slow."""
    head = [b"FT.SUGADD", key]
    if not dictionary:
        yield [*head, b"", b"1"]  # an empty string creates the key, but no entry
    for block in dictionary.blocks:
        entries = zip(_list_strings(block), block.scores, block.payloads, strict=True)
        for string, score, payload in entries:
            options = [b"PAYLOAD", payload] if payload else []
            yield [*head, string, b"%r" % (score or 1), *options]
            if not score:  # only an increment can lead to a score of 0
                yield [*head, string, b"-1", b"INCR"]


def _list_strings(block: SuggestionBlock) -> list[bytes]:
    return encode_entry(block.texts).split(DELIMITER.encode())


def load(version: int, fields: SavedFields) -> SuggestionDictionary:
    """Return the dictionary that was saved in version 0, 1 or 2. Raises ValueError."""
    count = fields.take_unsigned()
    strings, scores, *rest = fields.take_columns(count, *(bytes, float, bytes, int)[: 2 + version])
    if any(map(isnan, scores)):
        raise ValueError("the score of a suggestion is not a number")
    payloads = _drop_terminators(rest[0]) if rest else [b""] * count
    return SuggestionDictionary(_decode_all(_drop_terminators(strings)), scores, payloads)


def _drop_terminators(strings: Sequence[bytes]) -> list[bytes]:
    return list(map(itemgetter(slice(-1)), strings))


def _decode_all(strings: list[bytes]) -> list[str]:
    """Apply :func:`decode_entry` to all strings, at once unless it would change any of them."""
    texts = DELIMITER.encode().join(strings).decode("utf-8", "surrogateescape").split(DELIMITER)
    if len(texts) != len(strings):  # a string contains the delimiter, or there is no string
        return list(map(decode_entry, strings))
    if max(map(len, strings)) > MAX_CHARACTERS:
        for at in [at for at, string in enumerate(strings) if len(string) > MAX_CHARACTERS]:
            texts[at] = decode_entry(strings[at])
    return texts
