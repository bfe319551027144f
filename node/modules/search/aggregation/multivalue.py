"""Dialect 3 in aggregations of JSON documents.

A property then has two values. The steps compute with its first match, and the reply shows a JSON
array of all matches. So the clauses are rewritten to carry each array in a hidden property, which
replaces the visible one in the finished rows.

As in Redis, both values stay together wherever a step only passes a property on: in an APPLY of a
property or of `case`, in the keys of GROUPBY, and in FIRST_VALUE, TOLIST and RANDOM_SAMPLE.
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
from sentrio.node.modules.search.aggregation.reducers import MATCH_LIST
from sentrio.node.modules.search.expressions import Expression, compile_expression
from sentrio.node.modules.search.expressions.tree import Application, LiteralValue, Property, Term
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
    rewriter = _Rewriter(schema, options)
    for clause in clauses:
        rewriter.add(clause)
    return rewriter.clauses


def show_matches(row: dict[bytes, object]) -> dict[bytes, object]:
    """Replace the values of a finished row by their arrays of matches, and return the row."""
    for name in [name for name in row if name.startswith(HIDDEN)]:
        if (matches := row.pop(name)) is not None:
            row[name.removeprefix(HIDDEN)] = matches
    return row


def return_matches(expression: Expression, names: list[bytes]) -> Expression:
    """Return an expression whose result is the array of matches, if it is one of ``names``."""

    def rewrite(term: Term) -> Term:
        if isinstance(term, Property) and term.name in names:
            hidden = Property(HIDDEN + term.name)
            # Without matches, read the visible property, so that the error has its name.
            return Application(b"case", [Application(b"exists", [hidden]), hidden, term])
        if isinstance(term, Application) and term.name == b"case":
            return Application(b"case", [term.operands[0], *map(rewrite, term.operands[1:])])
        return term

    properties = (*expression.properties, *(HIDDEN + name for name in names))
    return Expression(rewrite(expression.root), properties, expression.size)


def _list_outcomes(term: Term) -> list[Term]:
    """Return the terms whose values may become the value of ``term`` unchanged."""
    if isinstance(term, Application) and term.name == b"case":
        return [outcome for branch in term.operands[1:] for outcome in _list_outcomes(branch)]
    return [term]


class _Rewriter:
    def __init__(self, schema: Schema, options: QueryOptions) -> None:
        self.clauses: list[Clause] = []
        self._schema = schema
        self._params = options.params
        self._results: set[bytes] = set()  # the properties that an APPLY has set so far
        self._unloaded = set(schema.fields)  # the fields that a step would load implicitly
        # The properties that have a hidden one, and whether their values are sure to be no lists.
        self._carried: dict[bytes, bool] = {}

    def add(self, clause: Clause) -> None:
        match clause:
            case LoadClause(None):
                self._load({ROOT: ROOT})
            case LoadClause(dict(fields)):
                self._load(fields)
                return
            case ExpressionClause():
                expression = compile_expression(clause.text, self._params)
                self._require(*expression.properties)
                if clause.name is not None:
                    self._prepare_apply(clause.text, clause.name, _list_outcomes(expression.root))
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
                    self._carried[name] = True
        self._unloaded -= fields.keys()
        self.clauses.append(LoadClause(paths))

    def _prepare_apply(self, text: bytes, name: bytes, outcomes: list[Term]) -> None:
        """Set or clear the hidden property of an APPLY that is about to be added."""
        names = [each.name for each in outcomes if isinstance(each, Property)]
        if shown := [each for each in dict.fromkeys(names) if each in self._carried]:
            self.clauses.append(ExpressionClause(text, HIDDEN + name, shown))
            scalars = sum(isinstance(each, LiteralValue) for each in outcomes)
            scalars += sum(self._carried.get(each, False) for each in names)
            self._carried[name] = scalars == len(outcomes)
        elif self._carried.pop(name, None) is not None:
            self.clauses.append(ExpressionClause(b"NULL", HIDDEN + name))
        self._unloaded.discard(name)
        self._results.add(name)

    def _group(self, clause: GroupClause) -> GroupClause:
        """Return a clause that keeps the matches of the values that it passes on."""
        words = [word for reduction in clause.reductions for word in reduction.words]
        self._require(*clause.names, *(word.removeprefix(b"@") for word in words))
        keys = [name for name in clause.names if self._carried.get(name)]
        picks = [*(Reduction(b"FIRST_VALUE", [name], name) for name in keys), *clause.reductions]
        hidden, carried = [], {}
        for pick in picks:
            source = pick.words[0].removeprefix(b"@") if pick.words else b""
            function, arguments = pick.function, [HIDDEN + source, *pick.words[1:]]
            if function == b"FIRST_VALUE" and source in self._carried:
                carried[pick.name] = self._carried[source]
            elif function in (b"TOLIST", b"RANDOM_SAMPLE") and self._carried.get(source):
                carried[pick.name] = False
                if function == b"TOLIST":
                    function, arguments = MATCH_LIST, [source, HIDDEN + source]
            else:
                continue
            hidden.append(Reduction(function, arguments, HIDDEN + pick.name))
        self._unloaded = set()
        self._carried = carried
        return GroupClause(clause.names, [*clause.reductions, *hidden])
