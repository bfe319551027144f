"""Reads the saved form of a RediSearch index, and restates it in the words of FT.CREATE.

The layout is that of `IndexSpec_RdbSave` in RediSearch: the name, flags, fields, the rule that
selects keys, stop words, synonyms, a timeout and aliases. Documents are not part of it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from sentrio.node.module_api import SavedFields

# The encoding versions in which the layout changed.
MIN_VERSION: Final = 17
WITH_PATHS: Final = 18
WITH_BLOB_SIZE: Final = 20
WITH_MULTI_VALUE: Final = 21
WITH_COORDINATES: Final = 23
WITH_INDEXALL: Final = 24
WITH_EPSILON: Final = 25  # which also lacks the initial capacity and the block size
WITH_RERANK: Final = 27
MAX_VERSION: Final = 27

# The flags of an index. The remaining ones do not affect its definition.
TERM_OFFSETS: Final = 0x01
FIELD_FLAGS: Final = 0x02
CUSTOM_STOPWORDS: Final = 0x08
FREQUENCIES: Final = 0x10
BYTE_OFFSETS: Final = 0x40
WIDE_SCHEMA: Final = 0x80
SYNONYMS: Final = 0x100
TEMPORARY: Final = 0x200

FIELD_TYPES: Final = {
    0x01: b"TEXT",
    0x02: b"NUMERIC",
    0x04: b"GEO",
    0x08: b"TAG",
    0x10: b"VECTOR",
    0x20: b"GEOSHAPE",
}
# The options of a field by their bits, in an order that FT.CREATE accepts.
FIELD_OPTIONS: Final[dict[int, list[bytes]]] = {
    0x02: [b"NOSTEM"],
    0x08: [b"PHONETIC", b"dm:en"],  # the language is not saved, since all use the same algorithm
    0x40: [b"WITHSUFFIXTRIE"],
    0x80: [],  # derived from the JSONPath
    0x100: [b"INDEXEMPTY"],
    0x200: [b"INDEXMISSING"],
    0x01: [b"SORTABLE"],
    0x20: [b"UNF"],
    0x04: [b"NOINDEX"],
}
CASE_SENSITIVE: Final = 0x01

# Enumerations, in the order of their saved numbers.
LANGUAGES: Final = (
    b"english arabic basque catalan chinese danish dutch finnish french german greek hindi "
    b"hungarian italian indonesian irish lithuanian nepali norwegian portuguese romanian russian "
    b"spanish swedish tamil turkish armenian serbian yiddish tagalog malay"
).split()
ALGORITHMS: Final = (b"FLAT", b"HNSW", b"TIERED", b"SVS-VAMANA")
ELEMENT_TYPES: Final = (b"FLOAT32", b"FLOAT64", b"BFLOAT16", b"FLOAT16", b"INT8", b"UINT8")
METRICS: Final = (b"L2", b"IP", b"COSINE")
COORDINATES: Final = (b"FLAT", b"SPHERICAL")
# The compressions of SVS-VAMANA that FT.CREATE can name, by their saved numbers.
COMPRESSIONS: Final = {
    0x4: b"LVQ4",
    0x8: b"LVQ8",
    0x404: b"LVQ4x4",
    0x804: b"LVQ4x8",
    0x10804: b"LeanVec4x8",
    0x10808: b"LeanVec8x8",
}


class SavedIndex(NamedTuple):
    """An index of RediSearch.

    ``options`` are the words of FT.CREATE between the name and SCHEMA, and ``fields`` has the words
    of each field. ``synonyms`` has the IDs of each word's groups.
    """

    name: bytes
    options: list[bytes]
    fields: list[list[bytes]]
    synonyms: dict[bytes, list[bytes]]
    aliases: list[bytes]


def read_index(saved: SavedFields, version: int) -> SavedIndex:
    """Read one index. Raises ValueError if it is malformed, or if the version is unknown."""
    if not MIN_VERSION <= version <= MAX_VERSION:
        raise ValueError(f"encoding version {version} is not among {MIN_VERSION} to {MAX_VERSION}")
    name = take_text(saved)
    flags = saved.take_unsigned()
    fields = [_read_field(saved, version) for _ in range(saved.take_unsigned())]
    options = _read_rule(saved, version) + _describe_flags(flags)
    if flags & CUSTOM_STOPWORDS:
        words = [saved.take_string() for _ in range(saved.take_unsigned())]
        options += b"STOPWORDS", b"%d" % len(words), *words
    synonyms = {}
    for _ in range(saved.take_unsigned() if flags & SYNONYMS else 0):
        word = take_text(saved)
        synonyms[word] = list(dict.fromkeys(_take_texts(saved)))
    timeout_ms = saved.take_unsigned()
    if flags & TEMPORARY:
        options += b"TEMPORARY", b"%d" % (timeout_ms // 1000)
    return SavedIndex(name, options, fields, synonyms, _take_texts(saved))


def take_text(saved: SavedFields) -> bytes:
    """Take a string that was saved with the zero byte that ends it in C. Raises ValueError."""
    text = saved.take_string()
    if not text.endswith(b"\0"):
        raise ValueError(f"the string {text[:64]!r} lacks its terminator")
    return text[:-1]


def _take_texts(saved: SavedFields) -> list[bytes]:
    return [take_text(saved) for _ in range(saved.take_unsigned())]


def _take_choice(saved: SavedFields, subject: str, choices: Sequence[bytes]) -> bytes:
    number = saved.take_unsigned()
    if number >= len(choices):
        raise ValueError(f"{subject} {number} is unknown")
    return choices[number]


def _describe_flags(flags: int) -> list[bytes]:
    is_given = {
        b"MAXTEXTFIELDS": flags & WIDE_SCHEMA,
        b"NOOFFSETS": not flags & TERM_OFFSETS,
        b"NOHL": not flags & BYTE_OFFSETS,
        b"NOFIELDS": not flags & FIELD_FLAGS,
        b"NOFREQS": not flags & FREQUENCIES,
    }
    return [option for option in is_given if is_given[option]]


def _read_rule(saved: SavedFields, version: int) -> list[bytes]:
    words = [b"ON", take_text(saved)]
    prefixes = _take_texts(saved)
    words += b"PREFIX", b"%d" % len(prefixes), *prefixes
    for option in (b"FILTER", b"LANGUAGE_FIELD", b"SCORE_FIELD", b"PAYLOAD_FIELD"):
        if saved.take_unsigned():
            words += option, take_text(saved)
    words += b"SCORE", b"%r" % saved.take_double()
    words += b"LANGUAGE", _take_choice(saved, "language", LANGUAGES)
    if version >= WITH_INDEXALL and saved.take_unsigned():
        words += b"INDEXALL", b"ENABLE"
    return words


def _read_field(saved: SavedFields, version: int) -> list[bytes]:
    words = [take_text(saved)]
    if version >= WITH_PATHS and saved.take_unsigned():
        words = [take_text(saved), b"AS", *words]
    kind, options = FIELD_TYPES.get(saved.take_unsigned()), saved.take_unsigned()
    if kind is None or options & ~sum(FIELD_OPTIONS):
        raise ValueError(f"the field {words[-1][:64]!r} has an unknown type or option")
    saved.take_unsigned()  # the position among the sortable fields
    words += kind, *_read_parameters(saved, version, kind)
    return words + [word for bit, each in FIELD_OPTIONS.items() if options & bit for word in each]


def _read_parameters(saved: SavedFields, version: int, kind: bytes) -> list[bytes]:
    match kind:
        case b"TEXT":
            saved.take_unsigned()  # the position among the text fields
            return [b"WEIGHT", b"%r" % saved.take_double()]
        case b"TAG":
            words = [b"CASESENSITIVE"] if saved.take_unsigned() & CASE_SENSITIVE else []
            separator = saved.take_string()
            return words if separator == b"\0" else [b"SEPARATOR", separator, *words]
        case b"VECTOR":
            return _read_vector(saved, version)
        case b"GEOSHAPE" if version >= WITH_COORDINATES:
            return [_take_choice(saved, "coordinate system", COORDINATES)]
        case b"GEOSHAPE":
            return [b"FLAT"]
    return []


def _read_vector(saved: SavedFields, version: int) -> list[bytes]:
    """Read what `VecSim_RdbSave` writes. Hints for allocating memory are dropped."""
    if version >= WITH_BLOB_SIZE:
        saved.take_unsigned()
    algorithm = _take_choice(saved, "vector algorithm", ALGORITHMS)
    threshold = 0
    if algorithm == b"TIERED":  # a buffer in front of the actual index
        algorithm = _take_choice(saved, "vector algorithm", ALGORITHMS)
        threshold = saved.take_unsigned()
    words = [b"TYPE", _take_choice(saved, "vector type", ELEMENT_TYPES)]
    words += b"DIM", b"%d" % saved.take_unsigned()
    words += b"DISTANCE_METRIC", _take_choice(saved, "distance metric", METRICS)
    if version >= WITH_MULTI_VALUE:
        saved.take_unsigned()  # derived from the JSONPath
    if version < WITH_EPSILON:
        saved.take_unsigned()  # the initial capacity
        if algorithm == b"FLAT":
            saved.take_unsigned()  # the block size
    if algorithm == b"HNSW":
        words += _read_numbers(saved, b"M", b"EF_CONSTRUCTION", b"EF_RUNTIME")
    elif algorithm == b"SVS-VAMANA":
        words += _read_vamana(saved, threshold)
    if version >= WITH_EPSILON and algorithm != b"FLAT" and (epsilon := saved.take_double()):
        words += b"EPSILON", b"%r" % epsilon
    if version >= WITH_RERANK and algorithm == b"HNSW":
        saved.take_unsigned()  # applies only to indexes on disk
    return [algorithm, b"%d" % len(words), *words]


def _read_vamana(saved: SavedFields, training_threshold: int) -> list[bytes]:
    compression = COMPRESSIONS.get(saved.take_unsigned(), b"")
    words = _read_numbers(saved, b"GRAPH_MAX_DEGREE", b"CONSTRUCTION_WINDOW_SIZE")
    reduction = _read_numbers(saved, b"REDUCE")
    words += _read_numbers(saved, b"SEARCH_WINDOW_SIZE")
    if compression:
        words += b"COMPRESSION", compression
    if compression and training_threshold:
        words += b"TRAINING_THRESHOLD", b"%d" % training_threshold
    return words + reduction if compression.startswith(b"LeanVec") else words


def _read_numbers(saved: SavedFields, *names: bytes) -> list[bytes]:
    """Return each name followed by its number, except where 0 stands for the default."""
    numbers = {name: saved.take_unsigned() for name in names}
    return [word for name in names if numbers[name] for word in (name, b"%d" % numbers[name])]
