"""The tree of a query. It does not change after parsing, and nodes compare by identity.

These are plain classes because compiled code creates and tests those fastest.
"""

from __future__ import annotations

from typing import Literal, TypeAlias

Scope: TypeAlias = tuple[bytes, ...] | None  # names of TEXT fields; None stands for all


class Pattern:
    """Stands for all terms or tags that resemble ``text``."""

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
    """A condition. ``weight`` is the factor of its score."""

    weight: float = 1.0


class Everything(Node):
    """Written as ``*``."""


class Nothing(Node):
    """A query of stop words, or a condition on a field with NOINDEX."""


class Text(Node):
    """A word or a pattern. With a ``stem``, all words that have it match as well."""

    def __init__(self, scope: Scope, word: bytes | Pattern, stem: bytes | None = None) -> None:
        self.scope = scope
        self.word = word
        self.stem = stem


class Tags(Node):
    """Written as ``@field:{a | b*}``."""

    def __init__(self, field: bytes, tags: list[bytes | Pattern]) -> None:
        self.field = field
        self.tags = tags


class Range(Node):
    """Written as ``@field:[low (high]``."""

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
    """Written as ``@field:[longitude latitude radius unit]``."""

    def __init__(
        self, field: bytes, center: tuple[float, float], radius: float, unit: bytes
    ) -> None:
        self.field = field
        self.center = center
        self.radius = radius
        self.unit = unit


class Missing(Node):
    """Written as ``ismissing(@field)``."""

    def __init__(self, field: bytes) -> None:
        self.field = field


class Similarity(Node):
    """A search for the vector in ``parameter``, whose distances get the name ``alias``, if any."""

    def __init__(
        self, field: bytes, parameter: bytes, alias: bytes, attributes: dict[str, bytes]
    ) -> None:
        self.field = field
        self.parameter = parameter
        self.alias = alias
        self.attributes = attributes


class VectorRange(Similarity):
    """Written as ``@field:[VECTOR_RANGE radius $parameter]``."""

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
    """Written as ``=>[KNN count @field $parameter]``."""

    def __init__(
        self, field: bytes, parameter: bytes, alias: bytes, attributes: dict[str, bytes], count: int
    ) -> None:
        super().__init__(field, parameter, alias, attributes)
        self.count = count


class Group(Node):
    """A combination of conditions."""

    def __init__(self, scope: Scope, children: list[Node]) -> None:
        self.scope = scope
        self.children = children


class Intersection(Group):
    """``a b``. Unless it is -1, ``slop`` limits the number of other words between them."""

    def __init__(
        self, scope: Scope, children: list[Node], slop: int = -1, in_order: bool = False
    ) -> None:
        super().__init__(scope, children)
        self.slop = slop
        self.in_order = in_order


class Phrase(Intersection):
    """Words in quotes."""


class Union(Group):
    """Written as ``a | b``."""


class Not(Node):
    """Written as ``-a``."""

    def __init__(self, child: Node) -> None:
        self.child = child


class Optional(Node):
    """``~a``, which affects only the score."""

    def __init__(self, child: Node) -> None:
        self.child = child


class Query:
    """A whole query: the documents of ``root``, or those among them that ``knn`` selects."""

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
        self.params = params  # those whose values are a part of the tree, which vectors are not
        self.fields = fields  # those that it names
