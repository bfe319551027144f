"""Changes a document's tree in place, and tracks its size incrementally.

Changes are not undone after an error, so a command checks all of its matches before it changes the
first match.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from sentrio.node.module_api import Context, ReplyError
from sentrio.node.modules.json.cache import TreeCache, load_tree
from sentrio.node.modules.json.document import Document, LargeDocument, make_document
from sentrio.node.modules.json.path import Match
from sentrio.node.modules.json.registration import DOCUMENT
from sentrio.node.modules.json.reversal import Reversal
from sentrio.node.modules.json.text import TOO_DEEP, deserialize, pack, serialize
from sentrio.node.modules.json.tree import MAX_DEPTH, Json, measure_depth, measure_memory

MAX_COPIED_BYTES: Final = 16 * 1024 * 1024
TOO_MANY_COPIES: Final = "REFUSED The copies of this value would exceed 16 MB. Use a narrower path."
# Up to this many elements are deleted one by one. Each deletion shifts the rest of the array, so
# the array is rebuilt if there are more.
MAX_SEPARATE_DELETIONS: Final = 64


def check_insertion(value: Json, places: Sequence[Match]) -> None:
    """Raise ReplyError if storing a value at all ``places`` exceeds the depth or size limit."""
    if max((place.depth for place in places), default=0) + measure_depth(value) > MAX_DEPTH:
        raise ReplyError(TOO_DEEP)
    check_copies(value, len(places))


def check_copies(value: Json, count: int) -> None:
    """Raise ReplyError if ``count`` copies of a value would add more than MAX_COPIED_BYTES."""
    if count > 1 and (count - 1) * len(serialize(value)) > MAX_COPIED_BYTES:
        raise ReplyError(TOO_MANY_COPIES)


class Editor:
    """One command's changes to one document. Call :meth:`commit` after the last change.

    Inserted values are copied. Containers that are passed to the methods must still be in the tree.
    """

    def __init__(
        self, ctx: Context, key: bytes, document: Document, event: bytes | None = None
    ) -> None:
        self.tree = load_tree(ctx, document)
        self._ctx = ctx
        self._key = key
        self._event = event
        self._large = document if isinstance(document, LargeDocument) else None
        self._is_hot = self._large is not None and self._large.is_hot
        self._is_changed = False
        # The undo record, which exists only if the tree is cached and the changes may be rolled
        # back.
        self._reversal: Reversal | None = None
        # How many bytes the serialized text and the parsed tree have grown by. Both are tracked
        # only if the tree is cached.
        self._text_growth = self._tree_growth = 0

    def put(self, place: Match, value: Json) -> None:
        """Replace a value, or add a member to an object."""
        self._begin()
        value = _copy(value)
        if place.parent is None:
            self._count_replacement(self.tree, value)
            self.tree = value
            return
        container, key = place.parent.value, place.key
        if isinstance(container, list) or key in container:
            self._count_replacement(container[key], value)
        else:
            self._count_children({key: value}, container, 1)
        if self._reversal is not None:
            self._reversal.keep_child(container, key)
        container[key] = value

    def insert(self, array: list[Json], index: int, values: list[Json]) -> None:
        """Insert values before an index."""
        self._begin()
        self._count_children(values, array, 1)
        if self._reversal is not None:
            self._reversal.keep_gap(array, index, len(values))
        array[index:index] = _copy(values)

    def remove(self, container: Json, keys: Collection[str | int]) -> None:
        """Remove children by their distinct names or indexes.

        The document counts as changed even if ``keys`` is empty.
        """
        self._begin()
        if self._reversal is not None:
            self._reversal.keep_children(container, keys)
        if isinstance(container, dict):
            removed: Json = {name: container.pop(name) for name in keys}
        elif len(keys) <= MAX_SEPARATE_DELETIONS:
            removed = [container.pop(index) for index in sorted(keys, reverse=True)]
        else:
            removed = [container[index] for index in keys]
            container[:] = [child for index, child in enumerate(container) if index not in keys]
        self._count_children(removed, container, -1)

    def commit(self) -> None:
        """Store the edited document, if anything has changed."""
        if not self._is_changed:
            return
        large = self._large
        if large is None:
            self._ctx.set(self._key, DOCUMENT, make_document(pack(self.tree)), self._event)
        elif self._is_hot:
            large.tree = self.tree
            large.size += self._text_growth
            self._ctx.server.state(TreeCache).resize(large, self._tree_growth)
            if self._reversal is not None:
                self._reversal.note_result(self.tree, self._tree_growth)
        else:
            large.text = pack(self.tree)
            large.size = len(large.text)

    def _begin(self) -> None:
        if self._large is not None and not self._is_changed:
            self._ctx.edit(self._key, DOCUMENT, event=self._event)
            if self._ctx.may_roll_back:
                reversal = Reversal(self._ctx.server.state(TreeCache), self._large)
                self._ctx.on_rollback(reversal.run)
                self._reversal = reversal if self._is_hot else None
            if self._is_hot:
                self._large.text = None
        self._is_changed = True

    def _count_replacement(self, old: Json, new: Json) -> None:
        if self._is_hot:
            self._text_growth += len(serialize(new)) - len(serialize(old))
            self._tree_growth += measure_memory(new) - measure_memory(old)

    def _count_children(self, children: Json, siblings: Json, sign: int) -> None:
        """Account for children that are added to (``sign`` 1) or removed from (-1) a container.

        ``children`` is a list or dict. ``siblings`` is the container with only its other children.
        """
        if self._is_hot and children:
            comma = 1 if siblings else 0
            self._text_growth += sign * (len(serialize(children)) - len("[]") + comma)
            empty = type(children)()
            self._tree_growth += sign * (measure_memory(children) - measure_memory(empty))


def _copy(value: Json) -> Json:
    return deserialize(serialize(value)) if isinstance(value, (list, dict)) else value
