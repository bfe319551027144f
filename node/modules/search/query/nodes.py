"""The parse tree of a query. It does not change after parsing, and nodes compare by identity.

Nodes are plain classes, because mypyc creates and type-checks their instances fastest.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final, Literal, TypeAlias

Scope: TypeAlias = tuple[bytes, ...] | None  # names of TEXT fields, or None for all of them

RELATIONS: Final = (b"CONTAINS", b"WITHIN", b"DISJOINT", b"INTERSECTS")  # as FT.EXPLAIN counts them


class Pattern:
    """A prefix, suffix, infix, wildcard or fuzzy pattern for terms or tags."""

    def __init__(
        self,
        kind: Literal["PREFIX", "SUFFIX", "INFIX", "WILDCARD", "FUZZY"],
        text: bytes,
        max_edits: int = 0,
    ) -> None:
        self.kind = kind
        self.text = text
        self.max_edits = max_edits


class Node:
    """A condition in a query's parse tree. Its score is multiplied by ``weight``."""

    weight: float = 1.0


class Everything(Node):
    """The condition ``*``, which matches all documents."""


class Nothing(Node):
    """A condition without matches: only stop words, or a condition on a NOINDEX field."""


class TextMatch(Node):
    """A word or a pattern. If ``stem`` is set, all words with that stem match as well.

    is_expanded   whether the word is neither in quotes nor VERBATIM
    groups        the IDs of the synonym groups whose words match as well
    sound         the phonetic code whose words match as well, or b"" for no code. None unless the
                  word is expanded and one of its fields is PHONETIC
    """

    def __init__(self, scope: Scope, word: bytes | Pattern, stem: bytes | None = None) -> None:
        self.scope = scope
        self.word = word
        self.stem = stem
        self.is_expanded = False
        self.groups: list[bytes] = []
        self.sound: bytes | None = None


class Tags(Node):
    """A condition on a TAG field: ``@field:{a | b*}``."""

    def __init__(self, field: bytes, tags: list[bytes | Pattern]) -> None:
        self.field = field
        self.tags = tags


class Range(Node):
    """A range of a NUMERIC field: ``@field:[low (high]``."""

    def __init__(
        self,
        field: bytes,
        low: float,
        high: float,
        excludes_low: bool = False,
        excludes_high: bool = False,
    ) -> None:
        self.field = field
        self.low = low
        self.high = high
        self.excludes_low = excludes_low
        self.excludes_high = excludes_high


class Circle(Node):
    """A condition on a GEO field: ``@field:[longitude latitude radius unit]``."""

    def __init__(
        self, field: bytes, center: tuple[float, float], radius: float, unit: bytes
    ) -> None:
        self.field = field
        self.center = center
        self.radius = radius
        self.unit = unit


class ShapeMatch(Node):
    """A condition on a GEOSHAPE field: ``@field:[WITHIN $shape]``. ``text`` is the shape's WKT."""

    def __init__(self, field: bytes, relation: bytes, text: bytes) -> None:
        self.field = field
        self.relation = relation
        self.text = text


class Missing(Node):
    """The condition that a document lacks a field: ``ismissing(@field)``."""

    def __init__(self, field: bytes) -> None:
        self.field = field


class Similarity(Node):
    """A search for vectors near the vector in ``parameter``.

    ``alias``, if not empty, is the name under which the distances are returned.
    """

    def __init__(
        self, field: bytes, parameter: bytes, alias: bytes, attributes: dict[str, bytes]
    ) -> None:
        self.field = field
        self.parameter = parameter
        self.alias = alias
        self.attributes = attributes


class VectorRange(Similarity):
    """A search for vectors within a radius: ``@field:[VECTOR_RANGE radius $parameter]``."""

    def __init__(
        self,
        field: bytes,
        parameter: bytes,
        alias: bytes,
        attributes: dict[str, bytes],
        radius: float,
    ) -> None:
        super().__init__(field, parameter, alias, attributes)
        self.radius = radius


class Knn(Similarity):
    """A search for the nearest vectors: ``=>[KNN count @field $parameter]``."""

    def __init__(
        self, field: bytes, parameter: bytes, alias: bytes, attributes: dict[str, bytes], count: int
    ) -> None:
        super().__init__(field, parameter, alias, attributes)
        self.count = count


class Combination(Node):
    """A combination of conditions."""

    def __init__(self, scope: Scope, children: list[Node]) -> None:
        self.scope = scope
        self.children = children


class Intersection(Combination):
    """The condition that all children match: ``a b``.

    ``slop`` limits the number of other words between the matched words. -1 means no limit.
    """

    def __init__(
        self, scope: Scope, children: list[Node], slop: int = -1, in_order: bool = False
    ) -> None:
        super().__init__(scope, children)
        self.slop = slop
        self.in_order = in_order


class Phrase(Intersection):
    """A quoted phrase, whose words must be adjacent and in order."""


class Union(Combination):
    """The condition that any child matches: ``a | b``."""


class Not(Node):
    """A negated condition: ``-a``."""

    def __init__(self, child: Node) -> None:
        self.child = child


class Optional(Node):
    """An optional condition, ``~a``, which affects only the score."""

    def __init__(self, child: Node) -> None:
        self.child = child


class Query:
    """A whole query. It matches the documents of ``root``, narrowed down by ``knn`` if set."""

    def __init__(
        self,
        root: Node,
        knn: Knn | None,
        distance_names: list[bytes],
        params: dict[bytes, bytes],
        fields: set[bytes],
    ) -> None:
        self.root = root
        self.knn = knn
        self.distance_names = distance_names
        # The parameters whose values were substituted into the tree. Vectors are not among them.
        self.params = params
        self.fields = fields  # the names of the fields that the query mentions
