"""The state and the results of applying paths to a tree.

A short path can require exponential work, as ``$..*..*..*..*`` does. The work is limited in steps
rather than in time, so a write that has succeeded on a master also succeeds on its replicas.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Any, Final

from mypy_extensions import mypyc_attr

from sentrio.node.module_api import ReplyError
from sentrio.node.modules.json.text import serialize
from sentrio.node.modules.json.tree import Json

# The work of evaluating paths is limited in steps. A step is about the work of visiting one value.
BASE_STEPS: Final = 250_000
STEPS_PER_DOCUMENT_BYTE: Final = 4
MAX_STEPS: Final = 20_000_000  # also bounds the memory of the matches
COPIED_BYTES_PER_STEP: Final = 16
TOO_COMPLEX: Final = "ERR The path takes too many steps. Make it simpler or more specific."


@mypyc_attr(acyclic=True)
class Match:
    """A value and its place: ``key`` is its name or index in ``parent``. The root has no parent."""

    __slots__ = ("value", "parent", "key", "depth")

    def __init__(self, value: Json, parent: Match | None = None, key: Any = None) -> None:
        self.value = value
        self.parent = parent
        self.key = key
        self.depth: int = 0 if parent is None else parent.depth + 1

    @property
    def place(self) -> tuple[int, Any]:
        """A hashable identity that is equal for all matches of the same location in a tree."""
        return (0 if self.parent is None else id(self.parent.value), self.key)

    def list_children(self) -> list[Match]:
        """Return the elements of an array, the members of an object, or nothing."""
        value = self.value
        if isinstance(value, list):
            return [Match(child, self, index) for index, child in enumerate(value)]
        if isinstance(value, dict):
            return [Match(child, self, name) for name, child in value.items()]
        return []


def keep_outermost(matches: list[Match]) -> list[Match]:
    """Return the distinct matches that are not nested inside another match."""
    if len(matches) <= 1:
        return matches
    distinct = {match.place: match for match in matches}
    outermost = []
    for match in distinct.values():
        ancestor = match.parent
        while ancestor is not None and ancestor.place not in distinct:
            ancestor = ancestor.parent
        if ancestor is None:
            outermost.append(match)
    return outermost


class Evaluation:
    """The evaluation of one command's paths on a tree, with its remaining budget of steps."""

    def __init__(self, tree: Json) -> None:
        self.root = Match(tree)
        self.patterns: dict[str, Any] = {}  # the regular expressions compiled so far
        self._steps = BASE_STEPS
        # Whether the budget has been extended in proportion to the document's size. Measuring takes
        # O(size), so it is deferred until BASE_STEPS are used up.
        self._is_measured = False

    def charge(self, steps: int) -> None:
        """Deduct steps from the budget. Raises ReplyError if the budget is exhausted."""
        self._steps -= steps
        if self._steps < 0 and not self._is_measured:
            self._is_measured = True
            size = len(serialize(self.root.value))
            self._steps += min(STEPS_PER_DOCUMENT_BYTE * size, MAX_STEPS - BASE_STEPS)
        if self._steps < 0:
            raise ReplyError(TOO_COMPLEX)

    def charge_size(self, value: Json) -> None:
        """Deduct steps from the work budget for copying or comparing a whole value."""
        size = len(value) if isinstance(value, str) else len(serialize(value))
        self.charge(size // COPIED_BYTES_PER_STEP)
