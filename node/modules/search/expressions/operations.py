"""The operators and functions by name, and the closures that apply them to a row."""

from __future__ import annotations

import inspect
import math
import operator
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, TypeAlias

import numpy as np

from sentrio.node.module_api import ReplyError
from sentrio.node.modules.search.errors import refuse
from sentrio.node.modules.search.expressions import arithmetic, dates, strings
from sentrio.node.modules.search.expressions.values import (
    Properties,
    Value,
    are_equal,
    compare,
    to_string,
)

Evaluate: TypeAlias = Callable[[Properties], Value]

_OPERATORS: Final[dict[bytes, Callable[[Value, Value], Value]]] = {
    b"==": lambda left, right: float(are_equal(left, right)),
    b"!=": lambda left, right: float(not are_equal(left, right)),
    b"<": lambda left, right: float(compare(left, right) < 0),
    b"<=": lambda left, right: float(compare(left, right) <= 0),
    b">": lambda left, right: float(compare(left, right) > 0),
    b">=": lambda left, right: float(compare(left, right) >= 0),
    b"+": arithmetic.make_operator(operator.add, np.add),
    b"-": arithmetic.make_operator(operator.sub, np.subtract),
    b"*": arithmetic.make_operator(operator.mul, np.multiply),
    b"/": arithmetic.make_operator(operator.truediv, np.divide),
    b"%": arithmetic.make_operator(math.fmod, np.fmod),
    b"^": arithmetic.make_operator(math.pow, np.power),
}
_FUNCTIONS: Final[dict[bytes, Callable[..., Value]]] = {
    b"abs": arithmetic.make_function(np.abs),
    b"ceil": arithmetic.make_function(np.ceil),
    b"exp": arithmetic.make_function(np.exp),
    b"floor": arithmetic.make_function(np.floor),
    b"log": arithmetic.make_function(np.log),
    b"log2": arithmetic.make_function(np.log2),
    b"sqrt": arithmetic.make_function(np.sqrt),
    b"geodistance": arithmetic.measure_distance,
    b"contains": strings.count_occurrences,
    b"format": strings.format_values,
    b"lower": strings.to_lower,
    b"split": strings.split,
    b"startswith": strings.has_prefix,
    b"strlen": strings.measure_length,
    b"substr": strings.take_substring,
    b"to_number": strings.parse_number,
    b"to_str": to_string,
    b"upper": strings.to_upper,
    b"parsetime": dates.parse_time,
    b"timefmt": dates.format_time,
    **{name: dates.make_function(part) for name, part in dates.PARTS.items()},
}


@dataclass(frozen=True, slots=True)
class Property:
    """A reference to a property (``@name``). It raises ReplyError if the row lacks the property."""

    name: bytes

    def __call__(self, row: Properties) -> Value:
        try:
            return row[self.name]
        except KeyError:
            raise ReplyError(
                b"Could not find the value for a parameter name, consider using EXISTS if "
                b"applicable for %b" % self.name
            ) from None


def compile_operator(symbol: bytes, left: Evaluate, right: Evaluate) -> Evaluate:
    """Return the closure of a binary operator."""
    if symbol == b"&&":
        return lambda row: 1.0 if left(row) and right(row) else 0.0
    if symbol == b"||":
        return lambda row: 1.0 if left(row) or right(row) else 0.0
    apply = _OPERATORS[symbol]
    return lambda row: apply(left(row), right(row))


def _compile_case(condition: Evaluate, then: Evaluate, otherwise: Evaluate) -> Evaluate:
    return lambda row: then(row) if condition(row) else otherwise(row)


def _compile_exists(operand: Evaluate) -> Evaluate:
    if isinstance(operand, Property):
        return lambda row: float(row.get(operand.name) is not None)
    return lambda row: float(operand(row) is not None)


# Functions that decide for themselves which of their arguments to evaluate.
_SPECIAL_FORMS: Final[dict[bytes, Callable[..., Evaluate]]] = {
    b"case": _compile_case,
    b"exists": _compile_exists,
}
_SIGNATURES: Final = {
    name: inspect.signature(function)
    for table in (_FUNCTIONS, _SPECIAL_FORMS)
    for name, function in table.items()
}


def compile_call(name: bytes, arguments: list[Evaluate]) -> Evaluate:
    """Return the closure of a function call. Raises ReplyError."""
    if name == b"matched_terms":
        raise refuse(name)
    if name not in _SIGNATURES:
        raise ReplyError(b"Unknown function name '%b'" % name)
    try:
        _SIGNATURES[name].bind(*arguments)
    except TypeError:
        raise ReplyError(b"Invalid number of arguments for function '%b'" % name) from None
    if name in _SPECIAL_FORMS:
        return _SPECIAL_FORMS[name](*arguments)
    function = _FUNCTIONS[name]
    return lambda row: function(*[argument(row) for argument in arguments])
