"""A pytest plugin that extends time limits on slow or busy machines.

Time limits end tests that hang. They are written in seconds of a fast machine, as
``scale_timeout(20.0)``, and are longer if the processor is slower or overloaded. Both are measured
once, when the tests start. All processes of a run use the same measurement.
"""

from __future__ import annotations

import os
import time

import pytest

from sentrio.testing.waiting import PACE_VARIABLE, scale_timeout

# Processes per core that compete for it while only the tests run.
USUAL_LOAD = 2.0
# Processor seconds of the computation on a 2.6 GHz EPYC.
REFERENCE = 0.045
# Timeouts of the servers under test are extended, too: beyond this, a run would take too long.
MAX_PACE = 6.0


def measure() -> float:
    """Return how many times slower than a fast machine this one is; at least 1."""
    began = time.process_time()
    total = 0
    for number in range(500_000):
        total += number * number % 7
    slowness = (time.process_time() - began) / REFERENCE
    # Processor time does not show how many processes compete for the cores.
    crowding = os.getloadavg()[0] / (os.cpu_count() or 1) / USUAL_LOAD
    return min(max(1.0, slowness) * max(1.0, crowding), MAX_PACE)


def _agree() -> float:
    """Return the pace in the environment variable, which is measured and set if missing."""
    if PACE_VARIABLE not in os.environ:
        os.environ[PACE_VARIABLE] = f"{measure():.2f}"
    return float(os.environ[PACE_VARIABLE])


PACE = _agree()


def pytest_report_header() -> str:
    return f"pace: time limits are {PACE:.2f} times those of a fast machine"


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Extend the default time limit of each test, too."""
    if config.option.timeout is None:
        config.option.timeout = scale_timeout(float(config.getini("timeout")))
