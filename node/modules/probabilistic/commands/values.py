"""What all three types share: finding a key's value, changing it, and the limit on its size."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, TypeVar

from sentrio.node.module_api import Context, ReplyError, ValueType
from sentrio.node.modules.probabilistic.bloom import BloomFilter
from sentrio.node.modules.probabilistic.count_min import CountMinSketch
from sentrio.node.modules.probabilistic.cuckoo import CuckooFilter
from sentrio.node.modules.probabilistic.journal import CellJournal, restore_cells
from sentrio.node.modules.probabilistic.registration import MAX_BYTES

V = TypeVar("V", BloomFilter, CuckooFilter, CountMinSketch)

NOT_FOUND: Final = "ERR not found"
EXISTS: Final = "ERR item exists"
NO_MEMORY: Final = "ERR Insufficient memory to create filter"
UNKNOWN_ARGUMENT: Final = "Unknown argument received"


def refuse_arity(command: str) -> ReplyError:
    """Return the error for a wrong number of arguments."""
    return ReplyError(f"ERR wrong number of arguments for '{command}' command")


def refuse_size(text: str, error: MemoryError) -> ReplyError:
    """Return Redis's error for a failed allocation, followed by the reason if that is known."""
    return ReplyError(f"{text}: {error}" if error.args else text)


def require(ctx: Context, key: bytes, kind: ValueType[V], error: str = NOT_FOUND) -> V:
    """Return a key's value. Raises ``error`` for a missing key, and WRONGTYPE."""
    value = ctx.get(key, kind)
    if value is None:
        raise ReplyError(error)
    return value


def find(ctx: Context, key: bytes, kind: ValueType[V]) -> V | None:
    """Return a key's value, or None if the key is missing or has another type."""
    try:
        return ctx.get(key, kind)
    except ReplyError:
        return None


def begin_edit(
    ctx: Context, key: bytes, kind: ValueType[V], value: V
) -> tuple[V, CellJournal | None]:
    """Make ``value`` the key's value, and return the object to change and the journal to use.

    If a rollback is possible, the key gets a shallow copy. The server then restores the original
    object, and the journal restores the arrays that both objects share.
    """
    journal: CellJournal | None = None
    if ctx.may_roll_back:
        value = value.make_shallow_copy()
        journal = []
        ctx.on_rollback(partial(restore_cells, journal))
    ctx.set(key, kind, value)
    return value, journal


def write_chunk(
    ctx: Context,
    key: bytes,
    kind: ValueType[V],
    write: Callable[[bytes], None],
    old: memoryview,
    chunk: bytes,
) -> None:
    """Overwrite ``old``, a part of an array of the key's value, by calling ``write(chunk)``."""
    ctx.edit(key, kind)
    if ctx.may_roll_back:
        ctx.on_rollback(partial(write, bytes(old)))
    write(chunk)


def limit_size(ctx: Context, used: int = 0) -> Callable[[int], None]:
    """Return a function that raises MemoryError unless a value may grow by a number of bytes.

    ``used`` is the value's present size. Replayed requests have no limit.
    """

    def reserve(size: int) -> None:
        limits = {"bf-max-bytes": ctx.server.get(MAX_BYTES), "maxmemory": ctx.server.max_memory}
        for name, limit in limits.items():
            if 0 < limit < used + size and not ctx.is_replaying:
                raise MemoryError(f"it needs {used + size} bytes. Raise {name}, or ask for less")

    return reserve
