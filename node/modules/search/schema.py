"""The definition of an index, parsed from the arguments of FT.CREATE and FT.ALTER."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from sentrio.node.module_api import Arguments, ReplyError
from sentrio.node.modules.json.path import Path, compile_path
from sentrio.node.modules.search.errors import (
    refuse,
    take_float,
    take_integer,
    take_list,
    take_value,
)
from sentrio.node.modules.search.expressions import Expression, compile_expression
from sentrio.node.modules.search.phonetics import check_matcher
from sentrio.node.modules.search.synonyms import Synonyms
from sentrio.node.modules.search.vectors.options import VectorOptions, parse_vector_options
from sentrio.node.modules.search.words import DEFAULT_STOPWORDS, LANGUAGES, fold_case

MAX_FIELDS: Final = 1024
MAX_WEIGHT: Final = 1e12
# The flags that each type of field accepts, in the order of FT.INFO.
FLAGS: Final = {
    "TEXT": b"SORTABLE UNF NOSTEM NOINDEX WITHSUFFIXTRIE INDEXEMPTY INDEXMISSING".split(),
    "TAG": b"CASESENSITIVE SORTABLE UNF NOINDEX WITHSUFFIXTRIE INDEXEMPTY INDEXMISSING".split(),
    "NUMERIC": b"SORTABLE UNF NOINDEX INDEXMISSING".split(),
    "GEO": b"SORTABLE UNF NOINDEX INDEXMISSING".split(),
    "GEOSHAPE": b"SORTABLE UNF NOINDEX INDEXMISSING".split(),
    "VECTOR": [b"INDEXMISSING"],
}
# The flags of an index that FT.INFO lists, in its order.
INDEX_FLAGS: Final = b"NOFREQS NOFIELDS NOOFFSETS NOHL MAXTEXTFIELDS".split()


@dataclass(slots=True, eq=False)
class Field:
    """One field in the schema of an index."""

    identifier: bytes  # a field of a hash, or a JSONPath
    name: bytes  # the name that queries use
    type: str  # a key of FLAGS
    path: Path | None  # None for hashes
    separator: bytes  # the separator between tags; empty if a whole string is one tag
    flags: set[bytes] = field(default_factory=set)
    weight: float = 1.0
    is_flat: bool = False  # whether the shapes of a GEOSHAPE field lie in a plane
    vector: VectorOptions | None = None

    @property
    def is_sortable(self) -> bool:
        return b"SORTABLE" in self.flags


@dataclass(slots=True, eq=False)
class Schema:
    """Which keys an index covers, and how it reads them."""

    is_json: bool = False
    prefixes: tuple[bytes, ...] = (b"",)
    filter: Expression | None = None
    filter_text: bytes = b""
    language: bytes = b"english"
    language_field: bytes = b""
    score: float = 1.0
    score_field: bytes = b""
    payload_field: bytes = b""
    indexes_all: bool = False  # INDEXALL. Only FT.INFO reads it: every index has that bitmap
    idle_seconds: int | None = None  # TEMPORARY: the index expires if unused for this long
    stopwords: frozenset[bytes] = DEFAULT_STOPWORDS
    flags: set[bytes] = field(default_factory=set)
    fields: dict[bytes, Field] = field(default_factory=dict)  # by name
    synonyms: Synonyms = field(default_factory=Synonyms)  # the catalog keeps these up to date


def parse_schema(statements: list[list[bytes]]) -> Schema:
    """Build a schema from the arguments of FT.CREATE and of each later FT.ALTER.

    The first statement holds FT.CREATE's arguments after the index name. Each further statement
    holds the field definitions of one FT.ALTER. Raises ReplyError.
    """
    schema = Schema()
    args = Arguments(statements[0], 0)
    while not args.accept(b"schema"):
        _take_option(schema, args.take(b"No schema found").lower(), args)
    _take_fields(schema, args)
    for words in statements[1:]:
        schema.flags.discard(b"SKIPINITIALSCAN")
        _take_fields(schema, Arguments(words, 0))
    return schema


def take_language(args: Arguments, error: bytes) -> bytes:
    """Take the argument of LANGUAGE, or raise ``error`` if it is unknown."""
    language = take_value(args, b"language").lower()
    if language not in LANGUAGES:
        raise ReplyError(error)
    return language


def _take_option(schema: Schema, option: bytes, args: Arguments) -> None:
    match option:
        case b"on":
            schema.is_json = args.take_choice({b"hash": False, b"json": True}, b"Invalid rule type")
        case b"prefix":
            schema.prefixes = tuple(take_list(args, option)) or (b"",)
        case b"filter":
            schema.filter_text = take_value(args, option)
            schema.filter = compile_expression(schema.filter_text, {})
        case b"language":
            schema.language = take_language(args, b"Invalid language")
        case b"score":
            schema.score = take_float(args, option, 0, 1)
        case b"language_field" | b"score_field" | b"payload_field":
            setattr(schema, option.decode(), take_value(args, option))
        case b"indexall":
            error = b"Invalid argument for `INDEXALL`, use ENABLE/DISABLE"
            schema.indexes_all = args.take_choice({b"enable": True, b"disable": False}, error)
        case b"temporary":
            seconds = take_integer(args, option, -1)
            schema.idle_seconds = None if seconds < 0 else seconds
        case b"stopwords":
            schema.stopwords = frozenset(map(fold_case, take_list(args, option)))
        case b"nooffsets":
            schema.flags |= {b"NOOFFSETS", b"NOHL"}
        case b"maxtextfields" | b"nohl" | b"nofields" | b"nofreqs" | b"skipinitialscan":
            schema.flags.add(option.upper())
        case _:
            unknown = ReplyError(b"Unknown argument `%b`" % args.previous())
            raise refuse(option) if option == b"async" else unknown


def _take_fields(schema: Schema, args: Arguments) -> None:
    if not args.remaining():
        raise ReplyError("Fields arguments are missing")
    while args.remaining():
        new = _take_field(args, schema.is_json)
        if new.name in schema.fields:
            raise ReplyError(b"Duplicate field in schema - %b" % new.name)
        if len(schema.fields) == MAX_FIELDS:
            raise ReplyError(f"Schema is limited to {MAX_FIELDS} fields")
        schema.fields[new.name] = new


def _take_field(args: Arguments, is_json: bool) -> Field:
    identifier = args.take()
    name = args.take(b"AS requires an argument") if args.accept(b"as") else identifier
    kind = args.take(b"Field `%b` does not have a type" % name).upper().decode("latin-1")
    if kind not in FLAGS:
        raise ReplyError(b"Invalid field type for field `%b`" % name)
    path = compile_path(identifier) if is_json else None
    new = Field(identifier, name, kind, path, b"" if is_json else b",")
    if kind == "VECTOR":
        new.vector = parse_vector_options(args)
    elif kind == "GEOSHAPE":
        new.is_flat = not args.accept(b"spherical") and args.accept(b"flat")
    while _take_field_option(new, args):
        pass
    if new.flags >= {b"NOINDEX", b"INDEXMISSING"}:
        raise ReplyError(
            b"Field `%b` cannot be defined with both `NOINDEX` and `INDEXMISSING`" % name
        )
    if new.is_sortable and (is_json or kind == "NUMERIC" or b"CASESENSITIVE" in new.flags):
        new.flags.add(b"UNF")
    return new


def _take_field_option(new: Field, args: Arguments) -> bool:
    if args.peek().upper() in FLAGS[new.type]:
        new.flags.add(args.take().upper())
    elif new.type == "TEXT" and args.accept(b"weight"):
        new.weight = take_float(args, b"weight", 0, MAX_WEIGHT)
    elif new.type == "TEXT" and args.accept(b"phonetic"):
        check_matcher(args.take(b"PHONETIC requires an argument"))
        new.flags.add(b"PHONETIC")
    elif new.type == "TAG" and args.accept(b"separator"):
        new.separator = args.take(b"SEPARATOR requires an argument")
        if len(new.separator) != 1:
            raise ReplyError(b"Tag separator must be a single character. Got `%b`" % new.separator)
    else:
        return False
    return True
