"""Tuning of Python's cyclic garbage collector, which need not examine data: they have no cycles."""

from __future__ import annotations

import atexit
import gc
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

# The collector examines new container objects when so many have been created and not freed.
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
    """Set up the process's collector for a command, which mostly ends soon.

    Its imports create many objects, and hardly any garbage. A third of its processor time would go
    into the search for some, also at the end of the process.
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
