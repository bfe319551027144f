"""A parsed path."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.module_api import ReplyError
from sentrio.node.modules.json.path.evaluation import Evaluation, Match
from sentrio.node.modules.json.path.selectors import Names, PathSelector, follow
from sentrio.node.modules.json.tree import Json

MAX_UNMEASURED_MATCHES: Final = 4


class Path:
    """The selectors of a path. Its methods raise ReplyError if they exceed the work limit.

    is_legacy   the path has the legacy syntax, so commands reply with one result, not an array
    is_static   the path names a single location, whatever the document contains
    """

    def __init__(self, selectors: list[PathSelector], is_legacy: bool) -> None:
        self.is_legacy = is_legacy
        self.is_static = all(each.is_static for each in selectors)
        self._may_overlap = any(each.may_overlap for each in selectors)
        self._selectors = selectors

    def evaluate(self, evaluation: Evaluation) -> list[Match]:
        """Return the matches. The work counts against the step budget of ``evaluation``."""
        matches = follow(self._selectors, evaluation.root, evaluation)
        if self._may_overlap and len(matches) > MAX_UNMEASURED_MATCHES:
            # Count the size of each match against the work budget, because overlapping matches can
            # add up to far more than the document's size.
            for match in matches:
                evaluation.charge_size(match.value)
        return matches

    def find(self, tree: Json) -> list[Match]:
        """Return the matches in a tree."""
        return self.evaluate(Evaluation(tree))

    def find_values(self, tree: Json) -> list[Json]:
        """Return the matching values, which are still parts of the tree."""
        return [match.value for match in self.find(tree)]

    def find_new_member(self, tree: Json) -> list[Match]:
        """Return where to add the missing member that the path names, if its parent object exists.

        Raises ReplyError if the path can match several locations, or names a missing element of an
        array.
        """
        if not self.is_static:
            raise ReplyError("Err wrong static path")
        if self.find(tree):
            return []
        last = self._selectors[-1]
        if not isinstance(last, Names):
            raise ReplyError("ERR array index out of range")
        parents = Path(self._selectors[:-1], False).find(tree)
        name = last.names[0]
        return [Match(None, parent, name) for parent in parents if isinstance(parent.value, dict)]
