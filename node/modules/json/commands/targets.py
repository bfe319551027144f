"""Finds the values that a command reads or changes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sentrio.node.module_api import Context, Reply, ReplyError
from sentrio.node.modules.json.cache import load_tree
from sentrio.node.modules.json.document import Document
from sentrio.node.modules.json.editor import Editor
from sentrio.node.modules.json.path import Path, compile_path
from sentrio.node.modules.json.registration import DOCUMENT
from sentrio.node.modules.json.tree import Json, count_values

NO_KEY: Final = "ERR could not perform this operation on a key that doesn't exist"
NO_PATH: Final = "ERR Path does not exist"
WRONG_TYPE: Final = "WRONGTYPE wrong type of path value - expected {}"

# Cost estimates, which decide whether a read is offloaded to a forked child.
SEARCH_NS_PER_BYTE: Final = 50
SERIALIZE_NS_PER_BYTE: Final = 5
CONVERT_NS_PER_BYTE: Final = 200  # slow, because Python code handles each value
MIN_LARGE_RESULT_VALUES: Final = 10_000


def load_for_paths(ctx: Context, document: Document, paths: list[Path]) -> Json:
    """Return a document's tree. If the search would be slow, offload the read to a forked child."""
    tree = load_tree(ctx, document)
    searches = sum([not path.is_static for path in paths])
    ctx.offload(searches * len(document) * SEARCH_NS_PER_BYTE)
    return tree


def offload_result(ctx: Context, document: Document, result: Json, ns_per_byte: int) -> None:
    """Offload a read to a forked child if its ``result`` contains many values."""
    limit = MIN_LARGE_RESULT_VALUES
    if len(document) > limit and count_values(result, limit) >= limit:
        ctx.offload(len(document) * ns_per_byte)


def read_values(ctx: Context, document: Document, path: bytes) -> list[Json]:
    """Return the values at a path."""
    query = compile_path(path)
    return query.find_values(load_for_paths(ctx, document, [query]))


def get_first(values: list[Json]) -> Json:
    """Return the first value, as a read with a legacy path does. Raises ReplyError if none."""
    if not values:
        raise ReplyError(NO_PATH)
    return values[0]


def open_editor(ctx: Context, key: bytes) -> Editor:
    """Return an editor for a key's document. Raises ReplyError if the key does not exist."""
    document = ctx.get(key, DOCUMENT)
    if document is None:
        raise ReplyError(NO_KEY)
    return Editor(ctx, key, document)


class PathUpdate:
    """A write to the values at a path. ``targets`` are the matches that have one of ``types``."""

    def __init__(self, ctx: Context, key: bytes, path: bytes, *types: type) -> None:
        self.editor = open_editor(ctx, key)
        query = compile_path(path)
        self.is_legacy = query.is_legacy
        self._types = types
        self._matches = query.find(self.editor.tree)
        self.targets = [match for match in self._matches if type(match.value) in types]

    def replace(self, compute: Callable[[Json], Json]) -> list[Json]:
        """Replace each scalar target by ``compute(value)``, and return the new values.

        If ``compute`` raises an error, nothing is changed.
        """
        # The newest value of each location, because a path may match the same location twice.
        latest: dict[object, Json] = {}
        values = []
        for target in self.targets:
            place = target.place
            latest[place] = compute(latest.get(place, target.value))
            values.append(latest[place])
        for target, value in zip(self.targets, values, strict=True):
            self.editor.put(target, value)
        self.editor.commit()
        return values

    def modify(self, change: Callable[[Json], Reply]) -> list[Reply]:
        """Call ``change`` on each target array or object, and return the results.

        ``change`` must not fail.
        """
        results: list[Reply] = [None] * len(self.targets)
        # Change the deepest targets first, because a change to an outer container may remove them
        # from the tree.
        for at, target in sorted(enumerate(self.targets), key=lambda pair: -pair[1].depth):
            results[at] = change(target.value)
        self.editor.commit()
        return results

    def align(self, results: list[Reply]) -> list[Reply]:
        """Return one result per match, with None for each match that has the wrong type."""
        rest = iter(results)
        return [next(rest) if type(each.value) in self._types else None for each in self._matches]

    def make_reply(self, results: list[Reply], fault: str) -> Reply:
        """Return one result per match for a JSONPath, or the last result for a legacy path.

        A legacy path without targets raises ReplyError, whose message ends with ``fault``.
        """
        if not self.is_legacy:
            return self.align(results)
        if not results:
            raise ReplyError(f"{NO_PATH} or {fault}")
        return results[-1]
