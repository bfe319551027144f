"""Formats the tree of a query as FT.EXPLAIN does."""

from __future__ import annotations

from typing import Final

from sentrio.node.modules.search.query.nodes import (
    RELATIONS,
    Circle,
    Combination,
    Everything,
    Intersection,
    Missing,
    Node,
    Not,
    Optional,
    Pattern,
    Phrase,
    Query,
    Range,
    Scope,
    ShapeMatch,
    Similarity,
    Tags,
    TextMatch,
    Union,
    VectorRange,
)

_PATTERNS: Final = {
    "PREFIX": b"PREFIX{%b*}",
    "SUFFIX": b"SUFFIX{*%b}",
    "INFIX": b"INFIX{*%b*}",
    "WILDCARD": b"WILDCARD{%b}",
    "FUZZY": b"FUZZY{%b}",
}
_GROUPS: Final[dict[type, bytes]] = {
    Intersection: b"INTERSECT ",
    Phrase: b"EXACT ",
    Union: b"UNION ",
}


def explain(query: Query) -> list[bytes]:
    """Return the lines that describe a query."""
    lines = _describe(query.root)
    if query.knn is None:
        return lines
    search = _describe_vectors(b"K=%d nearest vectors to" % query.knn.count, query.knn)
    if isinstance(query.root, Everything):
        return [b"VECTOR " + search]
    return [*_enclose(b"VECTOR ", lines)[:-1], b"} => " + search]


def _describe(node: Node) -> list[bytes]:
    if isinstance(node, Combination):
        children = [line for child in node.children for line in _describe(child)]
        lines = _enclose(_describe_scope(node.scope) + _GROUPS[type(node)], children)
    elif isinstance(node, (Not, Optional)):
        lines = _enclose(b"NOT" if isinstance(node, Not) else b"OPTIONAL", _describe(node.child))
    elif isinstance(node, Tags):
        lines = _enclose(b"TAG:@%b " % node.field, list(map(_describe_word, node.tags)))
    elif isinstance(node, TextMatch):
        lines = _describe_text(node)
    else:
        lines = [_describe_condition(node)]
    lines[-1] += _describe_attributes(node)
    return lines


def _enclose(title: bytes, lines: list[bytes]) -> list[bytes]:
    return [title + b"{", *(b"  " + line for line in lines), b"}"]


def _describe_scope(scope: Scope) -> bytes:
    return b"" if scope is None else b"@%b:" % (b"|".join(scope) or b"NULL")


def _describe_word(word: bytes | Pattern) -> bytes:
    return _PATTERNS[word.kind] % word.text if isinstance(word, Pattern) else word or b'""'


def _describe_text(node: TextMatch) -> list[bytes]:
    scope = _describe_scope(node.scope)
    lines = [scope + _describe_word(node.word)]
    expansions = [b"~" + group for group in node.groups]
    if node.sound:
        expansions.append(b"<" + node.sound)
    if node.stem is not None:
        expansions += [b"+" + node.stem] + [node.stem] * (node.stem != node.word)
    lines += [b"%b%b(expanded)" % (scope, each) for each in expansions]
    return _enclose(scope + b"UNION ", lines) if expansions else lines


def _describe_condition(node: Node) -> bytes:
    if isinstance(node, Range):
        left, right = (b"<" if each else b"<=" for each in (node.excludes_low, node.excludes_high))
        return b"NUMERIC {%f %b @%b %b %f}" % (node.low, left, node.field, right, node.high)
    if isinstance(node, Circle):
        return b"GEO %b:{%f,%f --> %f %b}" % (node.field, *node.center, node.radius, node.unit)
    if isinstance(node, ShapeMatch):
        return b"GEOSHAPE{%d %b}" % (RELATIONS.index(node.relation) + 1, node.text)
    if isinstance(node, VectorRange):
        goal = b"Vectors that are within %g distance radius from" % node.radius
        return b"VECTOR " + _describe_vectors(goal, node)
    if isinstance(node, Missing):
        return b"ISMISSING{%b}" % node.field
    return b"<WILDCARD>" if isinstance(node, Everything) else b"<empty>"


def _describe_vectors(goal: bytes, node: Similarity) -> bytes:
    parts = [
        b"%b `$%b` in vector index associated with field @%b" % (goal, node.parameter, node.field)
    ]
    parts += [
        b"%b = %b" % (name.upper().encode(), value) for name, value in node.attributes.items()
    ]
    if node.alias:
        parts.append(b"yields distance as `%b`" % node.alias)
    return b"{%b}" % b", ".join(parts)


def _describe_attributes(node: Node) -> bytes:
    parts = [] if node.weight == 1 else [b"$weight: %g;" % node.weight]
    if type(node) is Intersection and (node.slop >= 0 or node.in_order):
        if node.slop >= 0:
            parts.append(b"$slop: %d;" % node.slop)
        parts.append(b"$inorder: %b;" % (b"true" if node.in_order else b"false"))
    return b" => { %b }" % b" ".join(parts) if parts else b""
