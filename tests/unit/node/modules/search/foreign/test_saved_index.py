"""The saved form of RediSearch's indexes, in each encoding version."""

from __future__ import annotations

import random

import pytest

from sentrio.cluster.operator.backup.verification import TRANSLATIONS
from sentrio.modules import SavedFields
from sentrio.node.modules.search.catalog import decode_statements
from sentrio.node.modules.search.foreign.saved_index import SavedIndex, read_index
from sentrio.node.modules.search.schema import parse_schema
from sentrio.node.modules.search.word_tables import SYNONYMS_PREFIX, WordTable
from sentrio.node.rdb.format import module_id
from sentrio.node.rdb.module_record import ModuleRecord
from sentrio.node.rdb.omissions import Omissions
from tests.support.samples.search_records import (
    DEFAULT_FLAGS,
    KIND,
    NO_POSITION,
    TEMPORARY,
    Fields,
    make_index,
)

VECTOR: Fields = [b"v\0", 0, 16, 0, NO_POSITION]
FLAT = b"VECTOR FLAT 6 TYPE FLOAT64 DIM 4 DISTANCE_METRIC IP"
HNSW = b"TYPE FLOAT32 DIM 4 DISTANCE_METRIC COSINE M 8 EF_CONSTRUCTION 100 EF_RUNTIME 20"


def read(fields: Fields, version: int) -> SavedIndex:
    saved = SavedFields(fields)
    index = read_index(saved, version)
    assert not saved.remaining()
    return index


def translate(fields: Fields, version: int = 23) -> tuple[dict[bytes, bytes], list[str]]:
    record, omissions = ModuleRecord(module_id("ft_index0", version), True), Omissions()
    record.fields = fields
    entries = TRANSLATIONS.import_records([record], omissions).entries
    return dict(entries.get("search", {})), omissions.describe()


@pytest.mark.parametrize(
    ("versions", "field", "words"),
    [
        ([17], [b"n\0", 2, 1, 0], b"n NUMERIC SORTABLE"),
        (range(18, 28), [b"n\0", 1, b"$.n\0", 2, 0xA1, 0], b"$.n AS n NUMERIC SORTABLE UNF"),
        ([23], [b"g\0", 0, 4, 4, NO_POSITION], b"g GEO NOINDEX"),
        (
            [23, 27],
            [b"t\0", 0, 1, 0x34A, NO_POSITION, 0, 2.5],
            b"t TEXT WEIGHT 2.5 NOSTEM PHONETIC dm:en WITHSUFFIXTRIE INDEXEMPTY INDEXMISSING",
        ),
        ([21], [b"t\0", 0, 8, 0, NO_POSITION, 7, b";"], b"t TAG SEPARATOR ; CASESENSITIVE"),
        ([21], [b"t\0", 0, 8, 0, NO_POSITION, 6, b"\0"], b"t TAG"),
        ([22], [b"s\0", 0, 32, 0, NO_POSITION], b"s GEOSHAPE FLAT"),
        ([23], [b"s\0", 0, 32, 0, NO_POSITION, 1], b"s GEOSHAPE SPHERICAL"),
        ([19], [*VECTOR, 0, 1, 4, 1, 1000, 1024], b"v " + FLAT),
        ([20], [*VECTOR, 32, 0, 1, 4, 1, 1000, 1024], b"v " + FLAT),
        (range(21, 25), [*VECTOR, 32, 0, 1, 4, 1, 0, 1000, 1024], b"v " + FLAT),
        (range(25, 28), [*VECTOR, 32, 0, 1, 4, 1, 0], b"v " + FLAT),
        ([20], [*VECTOR, 16, 1, 0, 4, 2, 1000, 8, 100, 20], b"v VECTOR HNSW 12 " + HNSW),
        ([21], [*VECTOR, 16, 1, 0, 4, 2, 1, 1000, 8, 100, 20], b"v VECTOR HNSW 12 " + HNSW),
        (
            [22, 23, 24],
            [*VECTOR, 16, 2, 1, 0, 0, 4, 2, 0, 1000, 8, 100, 20],
            b"v VECTOR HNSW 12 " + HNSW,
        ),
        (
            [25, 26],
            [*VECTOR, 16, 2, 1, 0, 0, 4, 2, 0, 8, 100, 20, 0.5],
            b"v VECTOR HNSW 14 %b EPSILON 0.5" % HNSW,
        ),
        (
            [27],
            [*VECTOR, 16, 2, 1, 0, 0, 4, 2, 0, 8, 100, 20, 0.0, 1],
            b"v VECTOR HNSW 12 " + HNSW,
        ),
        (
            [25, 27],
            [*VECTOR, 8, 2, 3, 1024, 3, 4, 0, 0, 0, 32, 0, 0, 0, 0.0],
            b"v VECTOR SVS-VAMANA 8 TYPE FLOAT16 DIM 4 DISTANCE_METRIC L2 GRAPH_MAX_DEGREE 32",
        ),
        (
            [26],
            [*VECTOR, 8, 2, 3, 2048, 3, 4, 0, 0, 0x10804, 0, 0, 2, 30, 0.0],
            (
                b"v VECTOR SVS-VAMANA 14 TYPE FLOAT16 DIM 4 DISTANCE_METRIC L2 SEARCH_WINDOW_SIZE "
                b"30 COMPRESSION LeanVec4x8 TRAINING_THRESHOLD 2048 REDUCE 2"
            ),
        ),
    ],
)
def test_a_field_becomes_words_of_create(versions: list[int], field: Fields, words: bytes) -> None:
    for version in versions:
        assert read(make_index(b"i", version, field), version).fields == [words.split()]


def test_the_rule_and_the_flags_become_options() -> None:
    rule: Fields = [b"JSON\0", 2, b"a:\0", b"b:\0", 1, b"@n>1\0", 1, b"l\0", 1, b"s\0", 1, b"p\0"]
    saved = [b"i\0", 0x288, 1, *KIND, *rule, 0.5, 9, 1, 1, b"der", 5000, 2, b"x\0", b"y\0"]
    index = read(saved, 24)
    assert b" ".join(index.options) == (
        b"ON JSON PREFIX 2 a: b: FILTER @n>1 LANGUAGE_FIELD l SCORE_FIELD s PAYLOAD_FIELD p "
        b"SCORE 0.5 LANGUAGE german INDEXALL ENABLE MAXTEXTFIELDS NOOFFSETS NOHL NOFIELDS NOFREQS "
        b"STOPWORDS 1 der TEMPORARY 5"
    )
    assert index.aliases == [b"x", b"y"]


def test_stop_words_synonyms_and_fields_named_like_options_are_kept() -> None:
    title: Fields = [b"title\0", 0, 1, 0, NO_POSITION, 0, 1.0]
    weight: Fields = [b"weight\0", 0, 2, 0, NO_POSITION]
    words: Fields = [0, 1, b"boat\0", 2, b"g1\0", b"g2\0"]
    index = make_index(b"i", 23, title, weight, flags=DEFAULT_FLAGS | 0x108, words=words)
    entries, omissions = translate([1, *index])
    schema = parse_schema(decode_statements(entries[b"index:i"]))
    assert (list(schema.fields), len(schema.stopwords), omissions) == ([b"title", b"weight"], 0, [])
    assert WordTable(entries, SYNONYMS_PREFIX + b"i").read() == {b"boat": [b"g1", b"g2"]}


def test_an_unsupported_index_is_left_out_alone() -> None:
    entries, (omission,) = translate([2, *TEMPORARY, *make_index(b"i", 23, KIND)])
    assert list(entries) == [b"index:i"]
    assert omission.startswith("the search index brief and its aliases short (TEMPORARY is not")


@pytest.mark.parametrize(
    ("fields", "version", "reason"),
    [
        ([1, *make_index(b"i", 28, KIND)], 28, "encoding version 28"),
        ([1 << 60, *make_index(b"i", 23, KIND)], 23, "is missing"),
        ([1, *make_index(b"i", 23, KIND), 0], 23, "left over"),
        ([1, b"i", 0], 23, "terminator"),
        ([1, *make_index(b"i", 23, [b"f\0", 0, 64, 0, 0])], 23, "unknown type"),
    ],
)
def test_a_malformed_record_is_explained(fields: Fields, version: int, reason: str) -> None:
    entries, (omission,) = translate(fields, version)
    assert not entries
    assert "ft_index0" in omission
    assert reason in omission


def test_a_changed_record_is_either_imported_or_listed() -> None:
    generator = random.Random(1)
    vector = [*VECTOR, 16, 2, 1, 0, 0, 4, 2, 0, 8, 100, 20, 0.5, 1]
    original = [1, *make_index(b"i", 27, KIND, vector, aliases=[b"a"])]
    values: Fields = [0, 1, 3, 200, 1 << 63, float("nan"), -1.0, b"", b"\0", b"\xff\0"]
    for _ in range(500):
        fields = list(original)
        fields[generator.randrange(1, len(fields))] = generator.choice(values)
        entries, omissions = translate(fields, 27)
        assert bool(entries) != bool(omissions), fields
