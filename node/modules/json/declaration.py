"""The commands of the JSON module. Their implementation is imported at its first use."""

from __future__ import annotations

from functools import partial
from typing import Final

from sentrio.node.module_api import OK, Arguments, Context, Key, Reply
from sentrio.node.modules.json import deferred
from sentrio.node.modules.json.registration import DOCUMENT, module

__all__ = ["module"]

COMPLEXITY: Final = (
    "O(N) for a document of size N. If the document is hot, only the values used count"
)
read: Final = partial(module.command, complexity=COMPLEXITY, categories="read")
write: Final = partial(
    module.command, complexity=COMPLEXITY, categories="write", write=True, deterministic=True
)


# Commands for values of any type.


@write(
    "json.set",
    syntax="key path value condition=[NX | XX] fpha=[FPHA type=<BF16 | FP16 | FP32 | FP64>]",
)
def set_value(ctx: Context, key: Key, path: bytes, value: bytes, *options: bytes) -> Reply:
    """Set the JSON value at a path."""
    if not options and path in (b"$", b"."):  # by far the most common form
        ctx.set(key, DOCUMENT, deferred.document.from_text(value))
        return OK
    return deferred.writing.set_value(ctx, key, path, value, options)


@write(
    "json.mset",
    across_shards="checked_split",
    since="2.6.0",
    syntax="key path value [key path value ...]",
)
def set_many(ctx: Context, triplets: list[tuple[Key, bytes, bytes]]) -> Reply:
    """Set JSON values in one or more keys, atomically."""
    return deferred.writing.set_many(ctx, triplets)


@write("json.merge", since="2.6.0", syntax="key path value")
def merge(ctx: Context, key: Key, path: bytes, value: bytes, args: Arguments) -> Reply:
    """Apply a JSON merge patch to the values at a path."""
    return deferred.writing.merge(ctx, key, path, value, args)


@write("json.forget", allow_oom=True)
@write("json.del", allow_oom=True)
def delete(ctx: Context, key: Key, path: bytes = b".") -> Reply:
    """Delete the values at a path, and the key if nothing is left."""
    return deferred.writing.delete(ctx, key, path)


@write("json.clear", since="2.0.0", allow_oom=True)
def clear(ctx: Context, key: Key, path: bytes = b".") -> Reply:
    """Empty the arrays and objects at a path, and set its numbers to zero."""
    return deferred.writing.clear(ctx, key, path)


@read("json.get", syntax="key [INDENT indent] [NEWLINE newline] [SPACE space] [path [path ...]]")
def get(ctx: Context, key: Key, *words: bytes) -> Reply:
    """Return the values at one or more paths as JSON."""
    return deferred.reading.get(ctx, key, words)


@read("json.mget", across_shards="split", syntax="key [key ...] path")
def get_many(ctx: Context, keys: list[Key], path: bytes) -> Reply:
    """Return the values at a path in one or more keys."""
    return deferred.reading.get_many(ctx, keys, path)


@read("json.resp")
def get_resp(ctx: Context, key: Key, path: bytes = b".") -> Reply:
    """Return the values at a path as nested RESP arrays."""
    return deferred.reading.get_resp(ctx, key, path)


@read("json.type")
def get_type(ctx: Context, key: Key, path: bytes = b".") -> Reply:
    """Return the types of the values at a path."""
    return deferred.inspection.get_type(ctx, key, path)


@read("json.debug memory")
def get_memory(ctx: Context, key: Key, path: bytes = b".") -> Reply:
    """Return the sizes in bytes of the values at a path."""
    return deferred.inspection.get_memory(ctx, key, path)


@read("json.debug help", complexity="O(1)")
def get_help(ctx: Context) -> Reply:
    """Return the subcommands of JSON.DEBUG."""
    return ["MEMORY <key> [path] - reports memory usage", "HELP                - this message"]


# Commands for numbers, booleans and strings.


@write("json.numincrby", allow_oom=True)
def increment(ctx: Context, key: Key, path: bytes, value: bytes) -> Reply:
    """Add to the numbers at a path."""
    return deferred.scalars.calculate(ctx, key, path, "+", value)


@write("json.nummultby", allow_oom=True)
def multiply(ctx: Context, key: Key, path: bytes, value: bytes) -> Reply:
    """Multiply the numbers at a path."""
    return deferred.scalars.calculate(ctx, key, path, "*", value)


@write("json.numpowby", allow_oom=True)
def raise_to_power(ctx: Context, key: Key, path: bytes, value: bytes) -> Reply:
    """Raise the numbers at a path to a power."""
    return deferred.scalars.calculate(ctx, key, path, "**", value)


@write("json.toggle", since="2.0.0")
def toggle(ctx: Context, key: Key, path: bytes) -> Reply:
    """Negate the booleans at a path."""
    return deferred.scalars.toggle(ctx, key, path)


@write("json.strappend", syntax="key [path] value")
def append_string(ctx: Context, key: Key, first: bytes, second: bytes | None = None) -> Reply:
    """Append to the strings at a path."""
    path, value = (b".", first) if second is None else (first, second)
    return deferred.scalars.append_string(ctx, key, path, value)


@read("json.strlen")
def get_string_length(ctx: Context, key: Key, path: bytes = b".") -> Reply:
    """Return the lengths in bytes of the strings at a path."""
    return deferred.inspection.get_string_length(ctx, key, path)


# Commands for arrays and objects.


@write("json.arrappend", syntax="key path value [value ...]")
def append(ctx: Context, key: Key, path: bytes, values: list[bytes]) -> Reply:
    """Append values to the arrays at a path."""
    return deferred.arrays.insert(ctx, key, path, None, values)


@write("json.arrinsert", syntax="key path index:integer value [value ...]")
def insert(ctx: Context, key: Key, path: bytes, index: int, values: list[bytes]) -> Reply:
    """Insert values before an index in the arrays at a path."""
    return deferred.arrays.insert(ctx, key, path, index, values)


@write("json.arrpop", allow_oom=True, syntax="key [path [index:integer]]")
def pop(ctx: Context, key: Key, args: Arguments) -> Reply:
    """Remove and return an element, by default the last, of the arrays at a path."""
    return deferred.arrays.pop(ctx, key, args)


@write("json.arrtrim", allow_oom=True)
def trim(ctx: Context, key: Key, path: bytes, start: int, stop: int) -> Reply:
    """Keep only an inclusive range of the arrays at a path."""
    return deferred.arrays.trim(ctx, key, path, start, stop)


@read("json.arrindex")
def find_index(
    ctx: Context, key: Key, path: bytes, value: bytes, start: int = 0, stop: int = 0
) -> Reply:
    """Return the first index of a value in the arrays at a path."""
    return deferred.inspection.find_index(ctx, key, path, value, start, stop)


@read("json.arrlen")
def get_array_length(ctx: Context, key: Key, path: bytes = b".") -> Reply:
    """Return the lengths of the arrays at a path."""
    return deferred.inspection.get_array_length(ctx, key, path)


@read("json.objkeys")
def get_object_names(ctx: Context, key: Key, path: bytes = b".") -> Reply:
    """Return the names in the objects at a path."""
    return deferred.inspection.get_object_names(ctx, key, path)


@read("json.objlen")
def get_object_length(ctx: Context, key: Key, path: bytes = b".") -> Reply:
    """Return the numbers of members in the objects at a path."""
    return deferred.inspection.get_object_length(ctx, key, path)
