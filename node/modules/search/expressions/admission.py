"""Evaluates the FILTER of an index, which decides whether the index admits a document.

As in the evaluation mode EVAL_MODE_INDEX of Redis 8.8, a comparison with a missing field is false,
and so is a missing operand of ``&&`` or ``||``. Any other use of a missing field, except in
`exists`, is an error, and an error anywhere excludes the document.
"""

from __future__ import annotations

from sentrio.node.module_api import ReplyError
from sentrio.node.modules.search.expressions.operations import COMPARISONS, FUNCTIONS
from sentrio.node.modules.search.expressions.tree import (
    Application,
    Expression,
    LiteralValue,
    Term,
    split_chain,
)
from sentrio.node.modules.search.expressions.values import Properties, Value


class _Absent:
    """The value of a missing field, which is false."""

    def __bool__(self) -> bool:
        return False


def admits(expression: Expression, fields: Properties) -> bool:
    """Return whether a document with these fields passes the FILTER of an index."""
    try:
        return bool(_evaluate(expression.root, fields))
    except ReplyError:
        return False


def _evaluate(term: Term, fields: Properties) -> Value | _Absent:
    first, chain = split_chain(term)
    value = first.value if isinstance(first, LiteralValue) else fields.get(first.name, _Absent())
    for application in chain:
        value = _apply(application, value, fields)
    return value


def _apply(term: Application, first: Value | _Absent, fields: Properties) -> Value | _Absent:
    name, (_, *others) = term
    match name:
        case b"&&":
            return float(bool(first and _evaluate(others[0], fields)))
        case b"||":
            return float(bool(first or _evaluate(others[0], fields)))
        case b"exists":
            return float(not (first is None or isinstance(first, _Absent)))
        case b"case":
            if isinstance(first, _Absent):
                return first
            return _evaluate(others[0] if first else others[1], fields)
    operands = [first]
    if not isinstance(first, _Absent):
        operands += [_evaluate(each, fields) for each in others]
    values = [each for each in operands if not isinstance(each, _Absent)]
    if len(values) == len(operands):
        return FUNCTIONS[name](*values)
    if name in COMPARISONS:
        return 0.0
    raise ReplyError(b"An operand of '%b' is missing" % name)
