"""Runs the cyclic garbage collector in short passes that do not traverse the dataset.

The dataset has no reference cycles, and a pass over ten million keys would stop a server for a
second. Most values are invisible to the collector anyway, but search indexes, consumer groups and
the values of modules consist of ordinary Python objects.

All three generations are collected, so a cycle is found however long its objects have lived. Only
when a full pass takes longer than ``MAX_PASS_NS`` are its survivors *frozen* with ``gc.freeze()``.
Later passes skip frozen objects. When that many objects survive, they nearly always belong to the
dataset.

A frozen object is still freed when its last reference is dropped, but not if it is part of a cycle.
With thousands of clients, sessions and requests get frozen too. Sessions and requests must
therefore break their own reference cycles when they end. ``tests/simulation/cycles.py`` checks that
they do.
"""

from __future__ import annotations

import atexit
import gc
import time
from typing import Final

# With these thresholds, the youngest generation is collected every 250 net allocations, and all
# generations about every 10,000.
THRESHOLDS: Final = (250, 5, 5)
# After a full collection that takes longer than this, the surviving objects are frozen
# (`gc.freeze`). The limit is in CPU time, so that a busy machine does not cause a freeze.
MAX_PASS_NS: Final = 2_000_000
# Full passes also run on a timer, because a few reference cycles can hold large buffers without
# ever reaching an allocation threshold.
FULL_PASS_INTERVAL_SECONDS: Final = 10.0
# An idle server makes hardly any garbage. Its next pass waits until it has used this much processor
# time, but for no more than this many intervals.
MIN_WORK_SECONDS: Final = 0.2
MAX_IDLE_INTERVALS: Final = 6
CLI_THRESHOLD: Final = 100_000  # more objects than the imports of a CLI command create
OLDEST_GENERATION: Final = 2

_pass_began_ns = 0


def tune_collector() -> None:
    """Tune the garbage collector for a server, and exempt all existing objects from collection.

    The caller must also call ``gc.collect()`` every ``FULL_PASS_INTERVAL_SECONDS``.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(*THRESHOLDS)
    gc.callbacks.append(_freeze_after_long_pass)


def _freeze_after_long_pass(phase: str, info: dict[str, int]) -> None:
    global _pass_began_ns
    if info["generation"] != OLDEST_GENERATION:
        return
    if phase == "start":
        _pass_began_ns = time.thread_time_ns()
    elif time.thread_time_ns() - _pass_began_ns > MAX_PASS_NS:
        gc.freeze()


def postpone_collection() -> None:
    """Postpone a command-line tool's first garbage collection, and skip the collection at exit.

    Imports create many objects and hardly any garbage, so collections would take a third of a short
    command's processor time. A tool that keeps running, such as the console, gets Python's usual
    thresholds back after the first collection.
    """
    thresholds = gc.get_threshold()

    def restore(phase: str, info: dict[str, int]) -> None:
        if phase == "stop":
            gc.set_threshold(*thresholds)
            gc.callbacks.remove(restore)

    gc.set_threshold(CLI_THRESHOLD)
    gc.callbacks.append(restore)
    atexit.register(gc.freeze)
