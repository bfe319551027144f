"""Dialect 3 in aggregations of JSON documents.

A property then has two values. The steps compute with its first match, and the reply shows a JSON
array of all matches. So the clauses are rewritten to carry each array in a hidden property, which
replaces the visible one in the finished rows.
"""

from __future__ import annotations

from typing import Final

from sentrio.node.modules.search.aggregation.clauses import (
    Clause,
    ExpressionClause,
    GroupClause,
    LoadClause,
    Reduction,
    SortClause,
)
from sentrio.node.modules.search.expressions import compile_expression
from sentrio.node.modules.search.query.options import QueryOptions
from sentrio.node.modules.search.schema import Schema
from sentrio.node.modules.search.source import ALL_MATCHES, FIRST_MATCH, ROOT

HIDDEN: Final = b"\0matches of "  # the name prefix of the hidden properties


def carry_matches(clauses: list[Clause], schema: Schema, options: QueryOptions) -> list[Clause]:
    """Return the clauses to execute, which differ only for JSON documents from dialect 3 on.

    Raises ReplyError for an invalid expression.
    """
    if options.dialect < 3 or not schema.is_json:
        return clauses
    rewriter = _Rewriter(schema, options, clauses)
    for clause in clauses:
        rewriter.add(clause)
    return rewriter.clauses


def show_matches(row: dict[bytes, object]) -> dict[bytes, object]:
    """Replace the values of a finished row by their arrays of matches, and return the row."""
    for name in [name for name in row if name.startswith(HIDDEN)]:
        if (matches := row.pop(name)) is not None:
            row[name.removeprefix(HIDDEN)] = matches
    return row


class _Rewriter:
    def __init__(self, schema: Schema, options: QueryOptions, clauses: list[Clause]) -> None:
        self.clauses: list[Clause] = []
        self._schema = schema
        self._params = options.params
        self._results = {each.name for each in clauses if isinstance(each, ExpressionClause)}
        self._unloaded = set(schema.fields)  # the fields that a step would load implicitly
        self._carried: set[bytes] = set()  # the properties that have a hidden one

    def add(self, clause: Clause) -> None:
        match clause:
            case LoadClause(None):
                self._load({ROOT: ROOT})
            case LoadClause(dict(fields)):
                self._load(fields)
                return
            case ExpressionClause():
                self._require(*compile_expression(clause.text, self._params).properties)
                self._unloaded.discard(clause.name)
            case SortClause():
                self._require(*(name for name, _ in clause.keys))
            case GroupClause():
                clause = self._group(clause)
        self.clauses.append(clause)

    def _require(self, *names: bytes) -> None:
        if fields := {name: name for name in names if name in self._unloaded}:
            self._load(fields)

    def _load(self, fields: dict[bytes, bytes]) -> None:
        paths = dict(fields)
        for name, path in fields.items():
            if path in self._schema.fields or path.startswith(ROOT):
                paths[name] = FIRST_MATCH + path
                if name not in self._results:
                    paths[HIDDEN + name] = ALL_MATCHES + path
                    self._carried.add(name)
        self._unloaded -= fields.keys()
        self.clauses.append(LoadClause(paths))

    def _group(self, clause: GroupClause) -> GroupClause:
        """Return a clause that keeps the matches of its keys and of its FIRST_VALUE reducers."""
        words = [word for reduction in clause.reductions for word in reduction.words]
        self._require(*clause.names, *(word.removeprefix(b"@") for word in words))
        picks = [Reduction(b"FIRST_VALUE", [name], name) for name in clause.names]
        picks += [each for each in clause.reductions if each.function == b"FIRST_VALUE"]
        hidden = [
            Reduction(each.function, [HIDDEN + source, *each.words[1:]], HIDDEN + each.name)
            for each in picks
            if each.words and each.name not in self._results
            if (source := each.words[0].removeprefix(b"@")) in self._carried
        ]
        self._unloaded = set()
        self._carried = {each.name.removeprefix(HIDDEN) for each in hidden}
        return GroupClause(clause.names, [*clause.reductions, *hidden])
