"""Indexes from the replies of RediSearch, which are written by hand after `info_command.c`."""

from __future__ import annotations

import pytest

from sentrio.cluster.operator.backup.verification import TRANSLATIONS
from sentrio.cluster.operator.migrate.index_replies import restate_index
from sentrio.node.client.codec import Reply
from sentrio.node.module_api.metadata import INITIAL


def make_field(words: str) -> list[Reply]:
    """Return the attributes of the field `f`. `#` marks an integer, and `-` an empty string."""
    values = [b"" if word == "-" else word.encode() for word in words.split()]
    typed = [int(each[1:]) if each.startswith(b"#") else each for each in values]
    return [b"identifier", b"$.f", b"attribute", b"f", b"type", *typed]


def make_info(*fields: list[Reply], definition: tuple[Reply, ...] = ()) -> list[Reply]:
    about = [b"key_type", b"JSON", b"prefixes", [b""], *definition]
    head = [b"index_name", b"i", b"index_options", [], b"index_definition", about]
    return [*head, b"attributes", list(fields), b"num_docs", 0]


def restate(info: Reply, synonyms: Reply = (), aliases: Reply = ()) -> list[str]:
    commands = restate_index(b"i", info, synonyms, aliases)
    assert b"index:i" in TRANSLATIONS.import_commands(INITIAL, commands).entries["search"]
    return [b" ".join(argv).decode() for argv in commands]


VECTOR = "data_type FLOAT32 dim #4 distance_metric L2"
PARAMETERS = "TYPE FLOAT32 DIM 4 DISTANCE_METRIC L2"


@pytest.mark.needs_search
@pytest.mark.parametrize(
    ("attributes", "words"),
    [
        ("TEXT WEIGHT 2.5 SORTABLE UNF NOSTEM", "TEXT WEIGHT 2.5 SORTABLE UNF NOSTEM"),
        ("TAG SEPARATOR - CASESENSITIVE INDEXEMPTY", "TAG CASESENSITIVE INDEXEMPTY"),
        ("TAG SEPARATOR M", "TAG SEPARATOR M"),
        ("GEOSHAPE coord_system FLAT INDEXMISSING", "GEOSHAPE FLAT INDEXMISSING"),
        (f"VECTOR algorithm FLAT {VECTOR}", f"VECTOR FLAT 6 {PARAMETERS}"),
        (
            f"VECTOR algorithm HNSW {VECTOR} M #8 ef_construction #100 ef_runtime #20",
            f"VECTOR HNSW 12 {PARAMETERS} M 8 EF_CONSTRUCTION 100 EF_RUNTIME 20",
        ),
        (
            f"VECTOR algorithm SVS-VAMANA {VECTOR} graph_max_degree #32 compression NO_COMPRESSION",
            f"VECTOR SVS-VAMANA 8 {PARAMETERS} GRAPH_MAX_DEGREE 32",
        ),
        (
            f"VECTOR algorithm SVS-VAMANA {VECTOR} compression GlobalSQ8 training_threshold #2048",
            f"VECTOR SVS-VAMANA 10 {PARAMETERS} COMPRESSION LVQ8 TRAINING_THRESHOLD 2048",
        ),
    ],
)
def test_a_field_becomes_words_of_create(attributes: str, words: str) -> None:
    (command,) = restate(make_info(make_field(attributes)))
    assert command == f"FT._CREATEIFNX i PREFIX 1  ON JSON SCORE 0 SCHEMA $.f AS f {words}"


@pytest.mark.needs_search
def test_options_aliases_and_synonyms_are_kept() -> None:
    definition = (b"filter", b"@f>1", b"default_language", b"german", b"default_score", b"0.5")
    other = [b"identifier", b"weight", b"attribute", b"weight", b"type", b"GEO"]
    info = make_info(
        make_field("NUMERIC"), other, definition=(*definition, b"indexes_all", b"true")
    )
    info[3] = [b"NOOFFSETS", b"NOHL"]
    assert restate([*info, b"stopwords_list", []], [b"tub", [b"g1", b"g2"]], [b"ships"]) == [
        (
            "FT._CREATEIFNX i NOOFFSETS NOHL PREFIX 1  ON JSON FILTER @f>1 LANGUAGE german "
            "SCORE 0.5 INDEXALL ENABLE STOPWORDS 0 SCHEMA $.f AS f NUMERIC"
        ),
        "FT._ALTERIFNX i SCHEMA ADD weight AS weight GEO",
        "FT._ALIASADDIFNX ships i",
        "FT.SYNUPDATE i g1 SKIPINITIALSCAN tub",
        "FT.SYNUPDATE i g2 SKIPINITIALSCAN tub",
    ]


@pytest.mark.needs_search
@pytest.mark.parametrize(
    ("info", "reason"),
    [
        (make_info(make_field("VECTOR")), "does not show `algorithm`"),  # as in RediSearch 2.6
        (make_info([*make_field("VECTOR"), b"index", [b"size", 1]]), "unknown shape"),
        (make_info(make_field("TEXT NEWFLAG")), "NEWFLAG"),
    ],
)
def test_an_incomplete_or_unknown_definition_is_refused(info: Reply, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        restate(info)
