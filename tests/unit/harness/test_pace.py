"""Time limits are extended on a slow or busy machine, and never shortened."""

from __future__ import annotations

import os
import time

import pytest

from tests.plugins import pace


@pytest.mark.slow
@pytest.mark.parametrize(
    ("spent", "load", "cores", "expected"),
    [
        (1.0, 0.2, 2, 1.0),
        (0.5, 4.0, 2, 1.0),
        (4.0, 1.0, 2, 4.0),
        (1.0, 12.0, 2, 3.0),
        (2.0, 8.0, 2, 4.0),
        (5.0, 90.0, 2, pace.MAX_PACE),
    ],
)
def test_pace(
    monkeypatch: pytest.MonkeyPatch, spent: float, load: float, cores: int, expected: float
) -> None:
    clock = iter([7.0, 7.0 + spent * pace.REFERENCE])
    monkeypatch.setattr(time, "process_time", lambda: next(clock))
    monkeypatch.setattr(os, "getloadavg", lambda: (load, load, load))
    monkeypatch.setattr(os, "cpu_count", lambda: cores)
    assert pace.measure() == pytest.approx(expected)
