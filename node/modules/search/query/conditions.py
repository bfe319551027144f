"""Parses the conditions on single fields: tags, ranges, circles, shapes and vectors."""

# Compiled by mypyc.
from __future__ import annotations

from math import inf
from typing import Final

from sentrio.node.module_api import ReplyError, parse_integer
from sentrio.node.modules.search.fields.geo import MAX_LONGITUDE, METERS_PER_UNIT
from sentrio.node.modules.search.query.attributes import set_attribute
from sentrio.node.modules.search.query.lexer import Tokens, parse_bound
from sentrio.node.modules.search.query.nodes import (
    RELATIONS,
    Circle,
    Knn,
    Node,
    Nothing,
    Pattern,
    Range,
    ShapeMatch,
    Tags,
    Union,
    VectorRange,
)
from sentrio.node.modules.search.schema import Field, Schema
from sentrio.node.modules.search.words import fold_case, unescape

NEEDS_INDEXEMPTY: Final = (
    "Use `INDEXEMPTY` in field creation in order to index and query for empty strings"
)


def take_field(tokens: Tokens, schema: Schema, kind: str = "field") -> Field:
    """Take a field name, which must be a token of ``kind``, and return the schema's field."""
    field = schema.fields.get(unescape(tokens.take(kind).removeprefix(b"@")))
    if field is None:
        raise tokens.fail(b"Unknown field", back=1)
    tokens.fields.add(field.name)
    return field


def require_type(tokens: Tokens, field: Field, expected: str, back: int) -> None:
    """Raise ReplyError unless a field has the ``expected`` type.

    The message quotes the token that lies ``back`` tokens before the next one.
    """
    if field.type != expected:
        raise tokens.fail(b"Expected a %b field" % expected.encode(), back)


def take_pattern(tokens: Tokens) -> Pattern:
    """Parse a pattern for words or tags: ``a*``, ``*a``, ``*a*`` or ``w'a?b*'``."""
    if tokens.kind == "wildcard":
        text = tokens.take("wildcard")[2:-1]
        return Pattern("WILDCARD", tokens.substitute(text) if text.startswith(b"$") else text)
    text = tokens.take("affix")
    if not text.startswith(b"*"):
        return Pattern("PREFIX", tokens.resolve(text[:-1]))
    if text.endswith(b"*") and not text.replace(b"\\\\", b"").endswith(b"\\*"):
        return Pattern("INFIX", tokens.resolve(text[1:-1]))
    return Pattern("SUFFIX", tokens.resolve(text[1:]))


def take_tags(tokens: Tokens, field: Field) -> Node:
    """Parse the tag list ``{a | b}`` that follows ``@field:``."""
    require_type(tokens, field, "TAG", back=2)
    tokens.take("{")
    tags = [_take_tag(tokens, field)]
    while tokens.accept("|"):
        tags.append(_take_tag(tokens, field))
    tokens.take("}")
    return Tags(field.name, tags)


def _take_tag(tokens: Tokens, field: Field) -> bytes | Pattern:
    keeps_case = b"CASESENSITIVE" in field.flags
    if tokens.kind in ("affix", "wildcard"):
        pattern = take_pattern(tokens)
        return pattern if keeps_case else Pattern(pattern.kind, fold_case(pattern.text))
    words = [tokens.take_value()]
    while tokens.kind in ("word", "parameter"):
        words.append(tokens.take_value())
    tag = b" ".join(words)
    if not tag and b"INDEXEMPTY" not in field.flags:
        raise ReplyError(NEEDS_INDEXEMPTY)
    return tag if keeps_case else fold_case(tag)


def take_brackets(tokens: Tokens, field: Field) -> Node:
    """Parse the numeric, geo, shape or vector condition in brackets that follows ``@field:``."""
    tokens.take("[")
    node: Node
    if field.type == "NUMERIC":
        low, excludes_low = tokens.take_bound()
        is_single = tokens.kind == "]" and tokens.dialect > 1 and not excludes_low
        high, excludes_high = (low, False) if is_single else tokens.take_bound()
        node = Range(field.name, low, high, excludes_low, excludes_high)
    elif field.type == "GEO":
        numbers = [tokens.take_bound()[0] for _ in range(3)]
        node = _make_circle(field, numbers, tokens.take_value())
    elif field.type == "GEOSHAPE":
        node = _take_shape(tokens, field)
    elif tokens.accept_keyword(b"vector_range"):
        node = _take_vector_range(tokens, field)
    else:
        raise tokens.fail(b"Expected a NUMERIC field", back=3)
    tokens.take("]")
    return node


def take_comparison(tokens: Tokens, field: Field) -> Node:
    """Parse the operator and the number of a comparison such as ``@field >= 1``."""
    operator, name = tokens.peek_separator(), field.name
    if tokens.dialect == 1 or operator not in (b"==", b"!=", b"<", b"<=", b">", b">="):
        raise tokens.fail()
    require_type(tokens, field, "NUMERIC", back=1)
    number, _ = tokens.take_bound()
    if operator == b"==":
        return Range(name, number, number)
    below = Range(name, -inf, number, excludes_high=operator != b"<=")
    above = Range(name, number, inf, excludes_low=operator != b">=")
    if operator == b"!=":
        return Union(None, [below, above])
    return below if operator.startswith(b"<") else above


def _make_circle(field: Field, numbers: list[float], unit: bytes) -> Circle:
    longitude, latitude, radius = numbers
    if unit.lower() not in METERS_PER_UNIT:
        raise ReplyError("Invalid GeoFilter unit")
    if abs(longitude) > MAX_LONGITUDE or abs(latitude) > 90:
        raise ReplyError("Invalid GeoFilter lat/lon")
    if radius <= 0:
        raise ReplyError("Invalid GeoFilter radius")
    return Circle(field.name, (longitude, latitude), radius, unit.lower())


def _take_shape(tokens: Tokens, field: Field) -> ShapeMatch:
    relation = tokens.take("word").upper()
    if tokens.dialect == 1 or relation not in RELATIONS:
        raise tokens.fail(back=1)
    return ShapeMatch(field.name, relation, tokens.substitute(tokens.take("parameter")))


def _take_vector_range(tokens: Tokens, field: Field) -> VectorRange:
    if tokens.dialect == 1:
        raise tokens.fail(back=1)
    require_type(tokens, field, "VECTOR", back=4)
    radius, _ = tokens.take_bound()
    if radius < 0:
        raise ReplyError(
            "Error parsing vector similarity query: "
            f"negative radius ({radius:g}) given in a range query"
        )
    return VectorRange(field.name, tokens.take("parameter")[1:], b"", {}, radius)


def take_knn(tokens: Tokens, schema: Schema) -> Knn:
    """Parse the KNN clause that follows ``=>[``, including the closing bracket."""
    if not tokens.accept_keyword(b"knn"):
        raise tokens.fail()
    count = parse_integer(tokens.take_value())
    if count is None or count < 0:
        raise tokens.fail(back=1)
    field = take_field(tokens, schema)
    require_type(tokens, field, "VECTOR", back=1)
    knn = Knn(field.name, tokens.take("parameter")[1:], b"", {}, count)
    while not tokens.accept("]"):
        name = tokens.take("word").lower()
        set_attribute(knn, b"yield_distance_as" if name == b"as" else name, tokens.take_value())
    return knn


def parse_filter(schema: Schema, words: tuple[bytes, ...]) -> Node:
    """Parse the three arguments of FT.SEARCH's FILTER, or the five of its GEOFILTER."""
    expected = "NUMERIC" if len(words) == 3 else "GEO"
    field = schema.fields.get(words[0])
    if field is None or field.type != expected:
        raise ReplyError(b"Unknown %b field `%b`" % (expected.encode(), words[0]))
    bounds = [bound for word in words[1:4] if (bound := parse_bound(word))]
    if len(bounds) < len(words[1:4]):
        raise ReplyError(b"Bad range for the field `%b`" % field.name)
    if b"NOINDEX" in field.flags:
        return Nothing()
    if expected == "GEO":
        return _make_circle(field, [number for number, _ in bounds], words[4])
    (low, excludes_low), (high, excludes_high) = bounds
    return Range(field.name, low, high, excludes_low, excludes_high)
