"""A clock that is shifted by the number of seconds in a file."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from sentrio.node.system.clock import (
    SHIFT_READ_INTERVAL_NS,
    SHIFT_VARIABLE,
    ShiftedClock,
    SystemClock,
    choose_clock,
)


def test_shifted_clock_follows_its_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    now = [10**9]
    monkeypatch.setattr(time, "monotonic_ns", lambda: now[0])
    monkeypatch.setattr(time, "time", lambda: 5000.0)
    clock = choose_clock({SHIFT_VARIABLE: "shift"})
    assert isinstance(clock, ShiftedClock)
    # The path is relative to the working directory at start, which servers change.
    monkeypatch.chdir("/")
    assert clock.wall() == 5000.0
    for text, wall in (("-3600\n", 1400.0), ("60.5", 5060.5), ("soon", 5000.0), ("", 5000.0)):
        before = clock.wall()
        (tmp_path / "shift").write_text(text)
        # The file is not read for each command.
        assert clock.wall() == before
        now[0] += SHIFT_READ_INTERVAL_NS
        assert clock.wall() == wall


@pytest.mark.parametrize("shift", ["", "shift"])
def test_monotonic_and_monotonic_ns_agree(shift: str) -> None:
    clock = choose_clock({SHIFT_VARIABLE: shift})
    before = clock.monotonic_ns()
    seconds = clock.monotonic()
    assert before - 1000 <= seconds * 1e9 <= clock.monotonic_ns() + 1000


@pytest.mark.parametrize("environment", [{}, {SHIFT_VARIABLE: ""}])
def test_system_clock_is_the_default(environment: dict[str, str]) -> None:
    assert isinstance(choose_clock(environment), SystemClock)
