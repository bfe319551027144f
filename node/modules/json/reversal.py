"""Undoes one command's changes to a large document when its transaction is rolled back."""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial
from operator import delitem, setitem

from sentrio.node.modules.json.cache import TreeCache
from sentrio.node.modules.json.document import LargeDocument
from sentrio.node.modules.json.tree import Json


class Reversal:
    """The undo record for one command's changes to a large document.

    Call a `keep_` method before each change to a cached tree. A document without a cached tree is
    changed by replacing its text, so saving the old text is enough.
    """

    def __init__(self, cache: TreeCache, document: LargeDocument) -> None:
        self._cache = cache
        self._document = document
        self._text = document.text
        self._size = document.size
        self._was_hot = document.is_hot
        self._old_root = self._new_root = document.tree
        self._tree_growth = 0  # bytes
        self._steps: list[Callable[[], object]] = []

    def keep_child(self, container: Json, key: str | int) -> None:
        """Record a child that is about to be replaced, or a member that is about to be added."""
        if not isinstance(container, dict) or key in container:
            self._steps.append(partial(setitem, container, key, container[key]))
        else:
            self._steps.append(partial(delitem, container, key))

    def keep_gap(self, array: list[Json], index: int, count: int) -> None:
        """Record that ``count`` values are about to be inserted before an index."""
        start = slice(index, index).indices(len(array))[0]  # the index may be negative
        self._steps.append(partial(delitem, array, slice(start, start + count)))

    def keep_children(self, container: Json, keys: Collection[str | int]) -> None:
        """Record children that are about to be removed."""
        if not keys:
            return
        if isinstance(container, dict):
            # A dict cannot insert in the middle, so only a shallow copy can restore its order.
            self._steps.append(partial(_refill, container, container.copy()))
        else:
            for index in sorted(keys, reverse=True):
                self._steps.append(partial(container.insert, index, container[index]))

    def note_result(self, root: Json, tree_growth: int) -> None:
        """Record the root of the cached tree after the command, and the tree's growth in bytes."""
        self._new_root = root
        self._tree_growth = tree_growth

    def run(self) -> None:
        """Restore the document. The changes of later commands must have been undone already."""
        document = self._document
        for step in reversed(self._steps):
            step()
        if self._was_hot and document.is_hot and document.tree is self._new_root:
            document.tree = self._old_root
            self._cache.resize(document, -self._tree_growth)
        else:
            # The document had no cached tree, or the cache has since dropped or replaced that tree.
            self._cache.discard(document)
            if self._was_hot:
                self._cache.add(document, self._old_root)
        document.text = self._text
        document.size = self._size


def _refill(members: dict[str, Json], old: dict[str, Json]) -> None:
    members.clear()
    members.update(old)
