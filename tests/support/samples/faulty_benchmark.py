"""A benchmark that yields one table and then fails as it is told, for the tests of `bench`."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator

from bench.benchmark import SizeOption, benchmark, count_option
from bench.programs import Servers
from bench.results import Measurement, Table, max_ratio


@benchmark(count_option("--keys", 1000, 10, "Keys."), SizeOption("--fault", "", "", "How to fail."))
def run(_servers: Servers, keys: int, fault: str) -> Iterator[Table]:
    """Nothing.

    It reports the number of keys.
    """
    yield Table("First", [Measurement("keys", "", keys, 100, max_ratio(1))])
    if fault == "raise":
        raise RuntimeError("The server is gone.\nIts log follows.")
    if fault == "exit":
        os._exit(1)
    if fault == "hang":
        signal.pause()
