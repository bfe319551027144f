"""Finds the values that a command reads or changes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sentrio.node.module_api import Context, Reply, ReplyError
from sentrio.node.modules.json.cache import load_tree
from sentrio.node.modules.json.declaration import DOCUMENT
from sentrio.node.modules.json.document import Document
from sentrio.node.modules.json.editor import Editor
from sentrio.node.modules.json.path import Path, compile_path
from sentrio.node.modules.json.tree import Json, count_values

NO_KEY: Final = "ERR could not perform this operation on a key that doesn't exist"
NO_PATH: Final = "ERR Path does not exist"
WRONG_TYPE: Final = "WRONGTYPE wrong type of path value - expected {}"

# Estimates for offloading.
SEARCH_NS_PER_BYTE: Final = 50
SERIALIZE_NS_PER_BYTE: Final = 5
CONVERT_NS_PER_BYTE: Final = 200  # Python code handles each value
MIN_LARGE_RESULT_VALUES: Final = 10_000


def load_for_paths(ctx: Context, document: Document, paths: list[Path]) -> Json:
    """Return the tree for a read, which is offloaded if its paths search a large document."""
    tree = load_tree(ctx, document)
    searches = sum([not path.is_static for path in paths])
    ctx.offload(searches * len(document) * SEARCH_NS_PER_BYTE)
    return tree


def offload_result(ctx: Context, document: Document, result: Json, ns_per_byte: int) -> None:
    """Offload a read that processes all of ``result``, unless that is a small part of it."""
    limit = MIN_LARGE_RESULT_VALUES
    if len(document) > limit and count_values(result, limit) >= limit:
        ctx.offload(len(document) * ns_per_byte)


def read_values(ctx: Context, document: Document, path: bytes) -> list[Json]:
    """Return the values at a path."""
    query = compile_path(path)
    return query.find_values(load_for_paths(ctx, document, [query]))


def get_first(values: list[Json]) -> Json:
    """Return the value that a legacy path stands for in a read. Raises ReplyError without one."""
    if not values:
        raise ReplyError(NO_PATH)
    return values[0]


def open_editor(ctx: Context, key: bytes) -> Editor:
    """Return the editor of a document. Raises ReplyError if there is none."""
    document = ctx.get(key, DOCUMENT)
    if document is None:
        raise ReplyError(NO_KEY)
    return Editor(ctx, key, document)


class Update:
    """A write to the matches of a path that have certain types: its ``targets``."""

    def __init__(self, ctx: Context, key: bytes, path: bytes, *types: type) -> None:
        self.editor = open_editor(ctx, key)
        query = compile_path(path)
        self.is_legacy = query.is_legacy
        self._types = types
        self._matches = query.find(self.editor.tree)
        self.targets = [match for match in self._matches if type(match.value) in types]

    def replace(self, compute: Callable[[Json], Json]) -> list[Json]:
        """Replace each scalar target, and return the new values. ``compute`` may raise an error."""
        latest: dict[object, Json] = {}  # a path can match a place twice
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
        """Call ``change``, which must not fail, for each target's container. Return the results."""
        results: list[Reply] = [None] * len(self.targets)
        # Inner ones first, because a change to an outer one may remove them from the tree.
        for at, target in sorted(enumerate(self.targets), key=lambda pair: -pair[1].depth):
            results[at] = change(target.value)
        self.editor.commit()
        return results

    def align(self, results: list[Reply]) -> list[Reply]:
        """Return the targets' results, with None in the place of each other match."""
        rest = iter(results)
        return [next(rest) if type(each.value) in self._types else None for each in self._matches]

    def make_reply(self, results: list[Reply], fault: str) -> Reply:
        """Return the usual reply. ``fault`` ends the error for a legacy path without targets."""
        if not self.is_legacy:
            return self.align(results)
        if not results:
            raise ReplyError(f"{NO_PATH} or {fault}")
        return results[-1]
