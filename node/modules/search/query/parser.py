"""Parses the query language, by the binding power of its operators (a Pratt parser).

A client selects one of two grammars with the DIALECT option. In dialect 2, ``-``, ``~`` and
``@field:`` apply to one operand, and an intersection binds more tightly than a union. In dialect 1,
adjacent words are one operand, a union binds more tightly than an intersection, and the prefix
operators reach as far as the tables below say.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.module_api import ReplyError
from sentrio.node.modules.search.chinese import CHINESE, cut_token
from sentrio.node.modules.search.query import conditions
from sentrio.node.modules.search.query.attributes import take_attributes
from sentrio.node.modules.search.query.expansion import expand_word
from sentrio.node.modules.search.query.lexer import MAX_TOKENS, Tokens, parse_bound
from sentrio.node.modules.search.query.nodes import (
    Combination,
    Everything,
    Intersection,
    Knn,
    Missing,
    Node,
    Not,
    Nothing,
    Optional,
    Pattern,
    Phrase,
    Query,
    Scope,
    Similarity,
    TextMatch,
    Union,
)
from sentrio.node.modules.search.query.options import QueryOptions
from sentrio.node.modules.search.schema import Field, Schema
from sentrio.node.modules.search.words import fold_case, split_words

MAX_DEPTH: Final = 100  # bounds the parser's recursion
MAX_HEIGHT: Final = 2 * MAX_DEPTH  # bounds the recursion of whatever walks the tree
MAX_EDITS: Final = 3

_OPERANDS: Final = [
    "word",
    "parameter",
    "quoted",
    "affix",
    "wildcard",
    "missing",
    "field",
    "(",
    "%",
    "-",
    "~",
]
# The left binding power of each token, for each value of the DIALECT option: how tightly the token
# binds the expression on its left.
_LEFT_POWERS: Final = {
    1: {**dict.fromkeys(_OPERANDS, 4), "~": 1, "quoted": 2, "-": 3, "|": 5},
    2: {**dict.fromkeys(_OPERANDS, 2), "|": 1},
}
# The right binding power of each operator, for each value of the DIALECT option: how tightly the
# operator binds the expression on its right.
_RIGHT_POWERS: Final = {
    1: {"~": 1, "-": 3, "field": 4, "and": 4, "|": 5},
    2: {"~": 2, "-": 2, "field": 2, "and": 2, "|": 1},
}


def _check_height(node: Node, depth: int) -> None:
    if depth > MAX_HEIGHT:
        raise ReplyError(
            f"The query has more than {MAX_HEIGHT} levels of different operators. Simplify it"
        )
    if isinstance(node, Combination):
        for child in node.children:
            _check_height(child, depth + 1)
    elif isinstance(node, (Not, Optional)):
        _check_height(node.child, depth + 1)


class QueryParser:
    """Parses one query. Methods that return a node return None if it would have only stop words."""

    def __init__(self, schema: Schema, text: bytes, options: QueryOptions) -> None:
        self._schema = schema
        self._options = options
        dialect = min(options.dialect, 2)  # the later dialects change only the replies
        self._tokens = Tokens(text, dialect, options.params)
        self._left_powers = _LEFT_POWERS[dialect]
        self._right_powers = _RIGHT_POWERS[dialect]
        self._scope: Scope = options.fields
        self._is_in_field = False
        self._depth = 0
        self._inner_words = 0
        self._similarities: list[Similarity] = []

    def parse(self) -> Query:
        """Parse the whole query, and return its tree. Raises ReplyError."""
        tokens = self._tokens
        root: Node | None = None
        if tokens.accept("*"):
            root = Everything()
        elif tokens.kind != "end":
            root = self._take_operand()
        knn = self._take_knn() if tokens.accept("knn") else None
        if knn is None:
            root = self._extend(root, 0)
        if tokens.kind != "end":
            raise tokens.fail()
        root = root or Nothing()
        _check_height(root, 0)
        if self._options.filters:
            filters = [
                conditions.parse_filter(self._schema, each) for each in self._options.filters
            ]
            root = Intersection(None, [root, *filters])
            tokens.fields.update([words[0] for words in self._options.filters])
        return Query(root, knn, self._list_distance_names(), tokens.used, tokens.fields)

    def _take_knn(self) -> Knn:
        knn = conditions.take_knn(self._tokens, self._schema)
        take_attributes(self._tokens, knn)
        knn.alias = knn.alias or b"__%b_score" % knn.field
        self._similarities.append(knn)
        return knn

    def _list_distance_names(self) -> list[bytes]:
        names: list[bytes] = []
        for node in self._similarities:
            if node.alias in self._schema.fields:
                raise ReplyError(b"Property `%b` already exists in schema" % node.alias)
            if node.alias in names:
                raise ReplyError(b"Property `%b` specified more than once" % node.alias)
            if node.alias:
                names.append(node.alias)
        return names

    # Operators.

    def _take_expression(self, power: int) -> Node | None:
        self._depth += 1
        if self._depth > MAX_DEPTH:
            raise ReplyError(
                "Parser stack overflow. Try moving nested parentheses more to the left"
            )
        node = self._extend(self._take_operand(), power)
        self._depth -= 1
        return node

    def _extend(self, left: Node | None, power: int) -> Node | None:
        """Combine ``left`` with the following operators that bind more tightly than ``power``."""
        tokens = self._tokens
        while self._left_powers.get(tokens.kind, 0) > power:
            if tokens.accept("|"):
                left = self._unite(left, self._take_expression(self._right_powers["|"]))
            else:
                left = self._intersect(left, self._take_expression(self._right_powers["and"]))
        return left

    def _unite(self, left: Node | None, right: Node | None) -> Node | None:
        if left is None or right is None:
            return left or right
        if type(left) is Union and self._is_plain(left):
            left.children.append(right)
            return left
        return Union(self._scope, [left, right])

    def _intersect(self, left: Node | None, right: Node | None) -> Node | None:
        if left is None or right is None:
            return left or right
        proximity = self._options.slop, self._options.in_order
        if (
            type(left) is Intersection
            and self._is_plain(left)
            and (left.slop, left.in_order) == proximity
        ):
            left.children.append(right)
            return left
        return Intersection(self._scope, [left, right], *proximity)

    def _is_plain(self, group: Combination) -> bool:
        return group.weight == 1 and group.scope == self._scope

    def _take_operand(self) -> Node | None:
        tokens = self._tokens
        kind = tokens.kind
        if kind == "field":
            node = self._take_field_condition()
        elif kind == "(":
            node = self._take_parentheses()
        elif kind in ("-", "~"):
            tokens.take(kind)
            child = self._take_expression(self._right_powers[kind])
            node = child and (Not(child) if kind == "-" else Optional(child))
        elif tokens.accept("missing"):
            node = self._take_missing()
        elif tokens.dialect > 1 and not self._is_in_field and tokens.accept("*"):
            node = Everything()
        else:
            node = self._take_text()
        if tokens.kind == "=>":
            take_attributes(tokens, node)
        return node

    def _take_parentheses(self) -> Node | None:
        """Parse ``(((a | b) | c) | d)`` in a loop. Query builders nest once for each operand."""
        tokens, count = self._tokens, 0
        while tokens.accept("("):
            count += 1
        node = self._take_operand()
        for _ in range(count):
            node = self._extend(node, 0)
            tokens.take(")")
            take_attributes(tokens, node)
        return node

    # Fields.

    def _take_field_condition(self) -> Node | None:
        tokens = self._tokens
        if self._is_in_field and tokens.dialect > 1:
            raise tokens.fail()
        field = conditions.take_field(tokens, self._schema)
        if tokens.kind == "|":
            return self._take_scoped(self._take_field_list(field))
        if not tokens.accept(":"):
            node = conditions.take_comparison(tokens, field)
        elif tokens.kind == "{":
            node = conditions.take_tags(tokens, field)
        elif tokens.kind == "[":
            node = conditions.take_brackets(tokens, field)
        else:
            return self._take_text_condition(field)
        if isinstance(node, Similarity):
            self._similarities.append(node)
        return Nothing() if b"NOINDEX" in field.flags else node

    def _take_text_condition(self, field: Field) -> Node | None:
        if field.type == "TEXT" or self._tokens.dialect == 1:
            return self._take_scoped([field])
        text = self._tokens.fail(b"Expected a TEXT field", back=2).text
        # Parse the operand anyway, because Redis reports its syntax errors before the wrong type.
        self._take_scoped([field])
        raise ReplyError(text)

    def _take_field_list(self, first: Field) -> list[Field]:
        tokens, fields = self._tokens, [first]
        while True:
            conditions.require_type(tokens, fields[-1], "TEXT", back=1)
            if tokens.accept(":"):
                return fields
            tokens.take("|")
            fields.append(conditions.take_field(tokens, self._schema, "word"))

    def _take_scoped(self, fields: list[Field]) -> Node | None:
        outer, was_in_field = self._scope, self._is_in_field
        self._scope = tuple(
            {each.name: None for each in fields if outer is None or each.name in outer}
        )
        self._is_in_field = True
        node = self._take_expression(self._right_powers["field"])
        self._scope, self._is_in_field = outer, was_in_field
        return node

    def _take_missing(self) -> Node:
        field = conditions.take_field(self._tokens, self._schema)
        self._tokens.take(")")
        if b"INDEXMISSING" not in field.flags:
            raise ReplyError(
                b"'ismissing' requires field '%b' to be defined with 'INDEXMISSING'" % field.name
            )
        return Missing(field.name)

    # Text.

    def _take_text(self) -> Node | None:
        tokens = self._tokens
        if tokens.kind == "quoted":
            return self._make_phrase(tokens.take("quoted")[1:-1])
        if tokens.kind in ("affix", "wildcard", "%"):
            pattern = self._take_fuzzy() if tokens.kind == "%" else conditions.take_pattern(tokens)
            pattern.text = fold_case(pattern.text)
            return TextMatch(self._scope, pattern)
        is_parameter, text = tokens.kind == "parameter", tokens.take_value()
        node = self._make_word(text)
        if node is None and is_parameter:
            return TextMatch(self._scope, fold_case(text))  # Redis drops only literal stop words
        if node is not None and tokens.dialect > 1 and parse_bound(text) is not None:
            return TextMatch(self._scope, fold_case(text))  # a number is not expanded
        while tokens.dialect == 1 and tokens.kind == "word":
            node = self._intersect(node, self._make_word(tokens.take_value()))
        return node

    def _take_fuzzy(self) -> Pattern:
        tokens, edits = self._tokens, 0
        while edits < MAX_EDITS and tokens.accept("%"):
            edits += 1
        pattern = Pattern("FUZZY", tokens.take_value(), edits)
        for _ in range(edits):
            tokens.take("%")
        return pattern

    def _make_word(self, text: bytes) -> Node | None:
        """Return the node for a token. In Chinese, a token requires all of its words."""
        options = self._options
        if options.verbatim or (options.language or self._schema.language) != CHINESE:
            return self._make_term(text)
        words = cut_token(text)
        self._count_words(len(words) - 1)
        node: Node | None = None
        for word in words:
            node = self._intersect(node, self._make_term(word))
        return node

    def _count_words(self, count: int) -> None:
        """Count words that are parts of a token. Raises ReplyError if the query has too many."""
        self._inner_words += count
        if self._inner_words > MAX_TOKENS:
            raise self._tokens.fail(b"Query is too long", back=1)

    def _make_term(self, text: bytes) -> Node | None:
        word, options = fold_case(text), self._options
        if self._is_stopword(word):
            return None
        flags = [
            field.flags
            for field in self._schema.fields.values()
            if field.type == "TEXT" and (self._scope is None or field.name in self._scope)
        ]
        if not word and not any(b"INDEXEMPTY" in each for each in flags):
            raise ReplyError(conditions.NEEDS_INDEXEMPTY)
        node = TextMatch(self._scope, word)
        if word and not options.verbatim:
            expand_word(node, word, flags, self._schema, options)
        return node

    def _make_phrase(self, text: bytes) -> Node | None:
        if not text:
            return self._make_word(text)
        words = split_words(text)
        self._count_words(len(words))
        nodes: list[Node] = [
            TextMatch(self._scope, word) for word in words if not self._is_stopword(word)
        ]
        if len(nodes) == 1 and self._tokens.dialect == 1:
            return nodes[0]
        return Phrase(self._scope, nodes, slop=0, in_order=True) if nodes else None

    def _is_stopword(self, word: bytes) -> bool:
        return word in self._schema.stopwords and not self._options.keeps_stopwords
