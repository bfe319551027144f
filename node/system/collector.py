"""Tunes the cyclic garbage collector to skip the dataset, which has no reference cycles."""

from __future__ import annotations

import atexit
import gc
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

# The collector examines new container objects after this many net allocations.
YOUNG_THRESHOLD: Final = 250
NEVER: Final = 1_000_000_000
CLI_THRESHOLD: Final = 100_000  # more than all imports of a command create


def tune_collector() -> None:
    """Set up the process's collector for a server.

    New objects are examined once, because exceptions and tasks may form cycles. A pass takes well
    under a millisecond. Objects that survive it are most likely data and are never examined again:
    traversing even a part of the data would stop the server for tens of milliseconds.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(YOUNG_THRESHOLD, NEVER, NEVER)


def relax_collector() -> None:
    """Set up the collector for a short-lived command-line tool.

    Imports create many objects and hardly any garbage. With the default settings, collections would
    take a third of the tool's CPU time, including the one at exit.
    """
    gc.set_threshold(CLI_THRESHOLD)
    atexit.register(gc.freeze)


@contextmanager
def collector_paused() -> Iterator[None]:
    """Exempt the objects created in this context, nearly all of them data, from collection.

    Does nothing unless :func:`tune_collector` has been called.
    """
    if gc.get_threshold()[1] != NEVER:
        yield
        return
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()
