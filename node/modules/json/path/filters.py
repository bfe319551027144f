"""The selector ``[?(...)]``, and the conditions in it."""

# Compiled by mypyc.
from __future__ import annotations

import operator
from abc import ABC, abstractmethod
from collections.abc import Callable
from itertools import islice
from typing import Final

from sentrio.node.modules.json.path.evaluation import Evaluation, Match
from sentrio.node.modules.json.path.patterns import contains_pattern
from sentrio.node.modules.json.path.selectors import PathSelector, follow
from sentrio.node.modules.json.tree import Json, are_equal, is_number

MISSING: Final = object()
ORDERINGS: Final[dict[str, Callable[[Json, Json], bool]]] = {
    "==": operator.eq,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}


class Operand(ABC):
    """One side of a comparison."""

    @abstractmethod
    def evaluate(self, current: Match, evaluation: Evaluation) -> Json:
        """Return the operand's value, or MISSING if it has none. ``current`` is the match ``@``."""


class ConstantOperand(Operand):
    """A number, a string, ``true``, ``false`` or ``null``."""

    def __init__(self, value: Json) -> None:
        self._value = value

    def evaluate(self, current: Match, evaluation: Evaluation) -> Json:
        return self._value


class Subquery(Operand):
    """A path from ``@`` or ``$``. It has a value only if it has exactly one match."""

    def __init__(self, selectors: list[PathSelector], is_relative: bool) -> None:
        self._selectors = selectors
        self._is_relative = is_relative

    def evaluate(self, current: Match, evaluation: Evaluation) -> Json:
        start = current if self._is_relative else evaluation.root
        matches = follow(self._selectors, start, evaluation)
        return matches[0].value if len(matches) == 1 else MISSING


class Condition(ABC):
    """An expression that is true or false."""

    @abstractmethod
    def holds(self, current: Match, evaluation: Evaluation) -> bool:
        """Return whether the condition is true for ``current``, the value that ``@`` refers to."""


class Existence(Condition):
    """A test that an operand exists. It holds even if the operand's value is ``false``."""

    def __init__(self, operand: Operand) -> None:
        self._operand = operand

    def holds(self, current: Match, evaluation: Evaluation) -> bool:
        evaluation.charge(1)
        return self._operand.evaluate(current, evaluation) is not MISSING


class ComparisonCondition(Condition):
    """A comparison. If an operand is missing or the types differ, only ``!=`` holds."""

    def __init__(self, left: Operand, symbol: str, right: Operand) -> None:
        self._left = left
        self._right = right
        self._is_negated = symbol == "!="
        self._symbol = "==" if symbol == "!=" else symbol

    def holds(self, current: Match, evaluation: Evaluation) -> bool:
        evaluation.charge(1)
        left = self._left.evaluate(current, evaluation)
        right = self._right.evaluate(current, evaluation)
        return _compare(left, self._symbol, right, evaluation) != self._is_negated


def _compare(left: Json, symbol: str, right: Json, evaluation: Evaluation) -> bool:
    kind = type(left)
    if left is MISSING or not (kind is type(right) or (is_number(left) and is_number(right))):
        return False
    if kind is str or kind is list or kind is dict:
        evaluation.charge_size(left)
    if symbol == "=~":
        return kind is str and contains_pattern(left, right, evaluation)
    if kind is list or kind is dict:
        return symbol == "==" and are_equal(left, right)
    return symbol.endswith("=") if left is None else ORDERINGS[symbol](left, right)


class Alternatives(Condition):
    """A chain of ``levels``, each an OR of ANDs that begins with the result so far.

    For example, ``(first && a || b) || c`` has the levels ``[[a], [b]]`` and ``[[], [c]]``.
    """

    def __init__(self, first: Condition, levels: list[list[list[Condition]]]) -> None:
        self._first = first
        self._levels = levels

    def holds(self, current: Match, evaluation: Evaluation) -> bool:
        evaluation.charge(len(self._levels) - 1)
        result = self._first.holds(current, evaluation)
        for level in self._levels:
            groups = islice(level, 0 if result else 1, None)
            result = any(all(each.holds(current, evaluation) for each in group) for group in groups)
        return result


class FilterSelector(PathSelector):
    """Selects the children for which a condition holds.

    As in RedisJSON, a filter on a scalar tests the scalar itself.
    """

    def __init__(self, condition: Condition) -> None:
        super().__init__()
        self._condition = condition

    def select(self, match: Match, evaluation: Evaluation) -> list[Match]:
        candidates = match.list_children() if isinstance(match.value, (list, dict)) else [match]
        return [each for each in candidates if self._condition.holds(each, evaluation)]
