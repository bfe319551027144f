"""How soon the servers of `sentrio.testing` are ready, and how soon a test gets them emptied."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator

from bench.benchmark import (
    benchmark,
    rounds_option,
)
from bench.programs import Servers
from bench.results import (
    Measurement,
    Table,
    max_value,
)
from bench.rounds import column_medians

SERVER_LIMIT = 500.0
CLUSTER_LIMIT = 4000.0
CLEAN_LIMIT = 20.0
EMBEDDED_LIMIT = 50.0
"""Milliseconds, on the machine where a redis-server needs 40 ms to start."""

TESTS = 50

# Each figure is that of a new process, as in a test run. It includes all imports.
_PROGRAM = """
import json, sys, time

def measure(action):
    began = time.perf_counter()
    action()
    return (time.perf_counter() - began) * 1000

def start():
    global formation
    from sentrio import testing
    formation = getattr(testing, sys.argv[1])(engine=sys.argv[3]).start()
    formation.client().set("key", "value")

first = measure(start)
if sys.argv[3] == "embedded":  # the imports are those of the test's own process, and happen once
    formation.stop()
    first = measure(start)
clean = [measure(formation.empty) for _ in range(int(sys.argv[2]))]
print(json.dumps([first, sorted(clean)[len(clean) // 2]]))
formation.stop()
"""


@benchmark(rounds_option(3))
def run(_servers: Servers, rounds: int) -> Iterator[Table]:
    """The start and the reset of the servers of `sentrio.testing`.

    Each round starts them in a new process, including all imports, and empties them 50 times, as
    happens between tests. Figures are medians.
    """
    server, cluster = _measure("Server", rounds), _measure("Cluster", rounds)
    embedded = _measure("Server", rounds, "embedded")
    found = (
        ("first server, until it has stored a key", server[0], SERVER_LIMIT),
        ("emptying it for the next test", server[1], CLEAN_LIMIT),
        ("another server in the process of the tests", embedded[0], EMBEDDED_LIMIT),
        ("cluster of 3 masters, 3 replicas and 3 sentinels", cluster[0], CLUSTER_LIMIT),
        ("emptying the cluster for the next test", cluster[1], CLEAN_LIMIT),
    )
    rows = [Measurement(name, "ms", taken, None, max_value(limit)) for name, taken, limit in found]
    yield Table("Fixtures", rows, theirs="")


def _measure(kind: str, rounds: int, engine: str = "sentrio") -> list[float]:
    """Return the milliseconds of the start, and of emptying."""
    found = []
    for _ in range(rounds):
        done = subprocess.run(
            [sys.executable, "-c", _PROGRAM, kind, str(TESTS), engine],
            check=True,
            stdout=subprocess.PIPE,
        )
        found.append(json.loads(done.stdout))
    return column_medians(found)
