"""The operators and functions by name."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from sentrio.node.module_api import ReplyError
from sentrio.node.modules.search.errors import refuse
from sentrio.node.modules.search.expressions import arithmetic, dates, strings
from sentrio.node.modules.search.expressions.tree import LiteralValue, Property, Term
from sentrio.node.modules.search.expressions.values import Value, are_equal, compare, to_string

COMPARISONS: Final[dict[bytes, Callable[[Value, Value], Value]]] = {
    b"==": lambda left, right: float(are_equal(left, right)),
    b"!=": lambda left, right: float(not are_equal(left, right)),
    b"<": lambda left, right: float(compare(left, right) < 0),
    b"<=": lambda left, right: float(compare(left, right) <= 0),
    b">": lambda left, right: float(compare(left, right) > 0),
    b">=": lambda left, right: float(compare(left, right) >= 0),
}
# The operations that take one value for each operand.
FUNCTIONS: Final[dict[bytes, Callable[..., Value]]] = {
    **COMPARISONS,
    **{name: arithmetic.make_operator(kernel) for name, kernel in arithmetic.OPERATORS.items()},
    **{name: arithmetic.make_function(kernel) for name, kernel in arithmetic.FUNCTIONS.items()},
    **{name: dates.make_function(kernel) for name, kernel in dates.PARTS.items()},
    b"!": lambda value: float(not value),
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
}
# The operations that can also take an array of numbers for each operand.
KERNELS: Final[dict[bytes, Callable[..., NDArray[Any]]]] = {
    **arithmetic.OPERATORS,
    **arithmetic.FUNCTIONS,
    **dates.PARTS,
    b"==": np.equal,
    b"!=": np.not_equal,
    b"<": np.less,
    b">": np.greater,
    # In Redis's order, NaN is neither less nor greater than a number, so these two are true for it.
    b"<=": lambda left, right: ~(left > right),
    b">=": lambda left, right: ~(left < right),
}
_SIGNATURES: Final = {
    **{name: inspect.signature(each) for name, each in FUNCTIONS.items() if name[:1].isalpha()},
    # The evaluators implement these two functions, which do not need values for all operands.
    b"case": inspect.signature(lambda condition, then, otherwise: None),
    b"exists": inspect.signature(lambda operand: None),
}


def describe_term(term: Term) -> bytes:
    """Name the outermost part of an expression for FT.PROFILE (`RPEvaluator_Reply`)."""
    if isinstance(term, LiteralValue):
        return b"Literal " + to_string(term.value)
    if isinstance(term, Property):
        return b"Property " + term.name
    if term.name in _SIGNATURES:
        return b"Function " + term.name
    if term.name in arithmetic.OPERATORS:
        return b"Operator " + term.name
    return b"Inverted" if term.name == b"!" else b"Predicate " + term.name


def check_call(name: bytes, count: int) -> None:
    """Raise ReplyError unless a function exists and takes ``count`` arguments."""
    if name == b"matched_terms":
        raise refuse(name)
    if name not in _SIGNATURES:
        raise ReplyError(b"Unknown function name '%b'" % name)
    try:
        _SIGNATURES[name].bind(*range(count))
    except TypeError:
        raise ReplyError(b"Invalid number of arguments for function '%b'" % name) from None
