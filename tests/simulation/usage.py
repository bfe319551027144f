"""What simulated servers learn about their process: the same in each run, on each machine.

INFO reports the process ID, processor time and resident memory, the interpreter and the system. The
length of its reply decides how the network splits it, and so everything that happens afterwards.
"""

from __future__ import annotations

import os
import resource
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final
from unittest.mock import patch

from sentrio.node.system.heap import HeapUsage

NO_HEAP: Final = HeapUsage(0, 0, 0, 0, 0)
STATS: Final = "sentrio.node.services.diagnostics.core_stats"
PID: Final = 1000
RAM_BYTES: Final = 24 << 30
SYSTEM: Final = os.uname_result(("Linux", "host", "6.1.0", "", "x86_64"))
NO_USAGE: Final = resource.struct_rusage([0] * resource.struct_rusage.n_sequence_fields)


@contextmanager
def constant_usage() -> Iterator[None]:
    """Replace the system's figures about this process by constants."""
    with (
        patch("os.getpid", lambda: PID),
        patch("os.uname", lambda: SYSTEM),
        patch("sys.executable", "/usr/bin/python3"),
        patch("platform.python_version", lambda: "3.11.0"),
        patch("platform.python_compiler", lambda: "GCC 12.2.0"),
        patch("resource.getrusage", lambda _: NO_USAGE),
        patch("time.thread_time_ns", lambda: 0),
        patch("sentrio.node.system.usage.resident_memory", lambda: 1 << 24),
        patch("sentrio.cluster.member.component.identify_host", lambda: "00000000"),
        patch("sentrio.node.services.slow_reads.component._measure_machine", lambda: RAM_BYTES),
        patch.multiple(
            STATS, CORE="compiled", total_memory=lambda: RAM_BYTES, measure_heap=lambda: NO_HEAP
        ),
        # How many blocks can be moved depends on garbage that has not been collected yet.
        patch("sentrio.node.services.memory.defragmentation.measure_heap", lambda: NO_HEAP),
        patch("sentrio.node.services.memory.page_release.measure_heap", lambda: NO_HEAP),
    ):
        yield
