"""The tree of a query. It does not change after parsing, and nodes compare by identity."""

from __future__ import annotations

from typing import Literal, TypeAlias

from msgspec import Struct

Scope: TypeAlias = tuple[bytes, ...] | None  # names of TEXT fields; None stands for all


class Pattern(Struct):
    """Stands for all terms or tags that resemble ``text``."""

    kind: Literal["PREFIX", "SUFFIX", "INFIX", "WILDCARD", "FUZZY"]
    text: bytes
    max_edits: int = 0


class Node(Struct, eq=False, kw_only=True):
    """A condition. ``weight`` is the factor of its score."""

    weight: float = 1.0


class Everything(Node):
    """Written as ``*``."""


class Nothing(Node):
    """A query of stop words, or a condition on a field with NOINDEX."""


class Text(Node):
    """A word or a pattern. With a ``stem``, all words that have it match as well."""

    scope: Scope
    word: bytes | Pattern
    stem: bytes | None = None


class Tags(Node):
    """Written as ``@field:{a | b*}``."""

    field: bytes
    tags: list[bytes | Pattern]


class Range(Node):
    """Written as ``@field:[low (high]``."""

    field: bytes
    low: float
    high: float
    excludes_low: bool = False
    excludes_high: bool = False


class Circle(Node):
    """Written as ``@field:[longitude latitude radius unit]``."""

    field: bytes
    center: tuple[float, float]
    radius: float
    unit: bytes


class Missing(Node):
    """Written as ``ismissing(@field)``."""

    field: bytes


class Similarity(Node):
    """A search for the vector in ``parameter``, whose distances get the name ``alias``, if any."""

    field: bytes
    parameter: bytes
    alias: bytes
    attributes: dict[str, bytes]


class VectorRange(Similarity):
    """Written as ``@field:[VECTOR_RANGE radius $parameter]``."""

    radius: float


class Knn(Similarity):
    """Written as ``=>[KNN count @field $parameter]``."""

    count: int


class Group(Node):
    """A combination of conditions."""

    scope: Scope
    children: list[Node]


class Intersection(Group):
    """``a b``. Unless it is -1, ``slop`` limits the number of other words between them."""

    slop: int = -1
    in_order: bool = False


class Phrase(Intersection):
    """Words in quotes."""


class Union(Group):
    """Written as ``a | b``."""


class Not(Node):
    """Written as ``-a``."""

    child: Node


class Optional(Node):
    """``~a``, which affects only the score."""

    child: Node


class Query(Struct):
    """A whole query: the documents of ``root``, or those among them that ``knn`` selects."""

    root: Node
    knn: Knn | None
    distance_names: list[bytes]
    params: dict[bytes, bytes]  # those whose values are a part of the tree, which vectors are not
    fields: set[bytes]  # those that it names
