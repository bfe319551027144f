"""The selectors of which a path consists. Each maps one value to any number of values."""

# Compiled by mypyc.
from __future__ import annotations

from abc import ABC, abstractmethod

from sentrio.node.modules.json.path.evaluation import Evaluation, Match


class PathSelector(ABC):
    """A part of a path.

    is_static     the selector names a single child
    may_overlap   the selector can select a value twice, or both a value and a part of it
    """

    def __init__(self, is_static: bool = False, may_overlap: bool = False) -> None:
        self.is_static = is_static
        self.may_overlap = may_overlap

    @abstractmethod
    def select(self, match: Match, evaluation: Evaluation) -> list[Match]:
        """Return the values that this selector selects from ``match``.

        The caller deducts one step per returned value from the work budget of ``evaluation``.
        """


def follow(selectors: list[PathSelector], start: Match, evaluation: Evaluation) -> list[Match]:
    """Apply a chain of selectors to ``start``. Raises ReplyError if the work budget runs out."""
    matches = [start]
    for selector in selectors:
        found: list[Match] = []
        for match in matches:
            selected = selector.select(match, evaluation)
            evaluation.charge(len(selected) or 1)
            found.extend(selected)
        if not found:
            return found
        matches = found
    return matches


class Names(PathSelector):
    """``.a`` or ``["a","b"]``."""

    def __init__(self, names: list[str]) -> None:
        super().__init__(len(names) == 1, len(set(names)) < len(names))
        self.names = names

    def select(self, match: Match, evaluation: Evaluation) -> list[Match]:
        value = match.value
        if not isinstance(value, dict):
            return []
        evaluation.charge(len(self.names) - 1)
        return [Match(value[name], match, name) for name in self.names if name in value]


class Indexes(PathSelector):
    """``[0,-1]``. As in RedisJSON, an index before the start stands for the first element."""

    def __init__(self, indexes: list[int]) -> None:
        super().__init__(len(indexes) == 1, len(indexes) > 1)
        self._indexes = indexes

    def select(self, match: Match, evaluation: Evaluation) -> list[Match]:
        value = match.value
        if not isinstance(value, list):
            return []
        evaluation.charge(len(self._indexes) - 1)
        indexes = [at if at >= 0 else max(at + len(value), 0) for at in self._indexes]
        return [Match(value[at], match, at) for at in indexes if at < len(value)]


class Slice(PathSelector):
    """``[start:stop:step]``."""

    def __init__(self, bounds: slice) -> None:
        super().__init__()
        self._bounds = bounds

    def select(self, match: Match, evaluation: Evaluation) -> list[Match]:
        value = match.value
        if not isinstance(value, list):
            return []
        return [Match(value[at], match, at) for at in range(len(value))[self._bounds]]


class Wildcard(PathSelector):
    """``.*`` or ``[*]``."""

    def select(self, match: Match, evaluation: Evaluation) -> list[Match]:
        return match.list_children()


class Descent(PathSelector):
    """The selector ``..``, which selects a value and all its descendants in document order."""

    def __init__(self) -> None:
        super().__init__(may_overlap=True)

    def select(self, match: Match, evaluation: Evaluation) -> list[Match]:
        found = []
        stack = [match]
        while stack:
            current = stack.pop()
            found.append(current)
            children = current.list_children()
            children.reverse()
            stack.extend(children)
        return found
