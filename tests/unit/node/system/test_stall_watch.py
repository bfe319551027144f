"""The stall watch's thread, and the judgement of its samples."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from sentrio.node.replication.sync.stall_reporter import StallJudge, ThreadState
from sentrio.node.system.stall_watch import PythonStallWatch, Sampler, StallWatch, open_stall_watch
from sentrio.testing import wait_until
from tests.plugins.implementations import Implementation


@pytest.fixture
def watch(implementation: Implementation) -> Iterator[StallWatch]:
    watch = implementation.choose(open_stall_watch, PythonStallWatch)()
    yield watch
    watch.stop()


def test_the_reporter_gets_the_samples_of_a_stall_and_ends_with_the_watch(
    watch: StallWatch, tmp_path: Path
) -> None:
    output = tmp_path / "input"
    output.touch()
    script = b'echo $$ >> "$0"; exec cat >> "$0"'
    watch.start((b"/bin/sh", b"-c", script, os.fsencode(output)), b"hello\n")
    watch.mark(7, 3)
    wait_until(lambda: output.read_text().count("\n") >= 4, "two samples")
    pid, greeting, *samples = [line.split() for line in output.read_text().splitlines()]
    assert greeting == ["hello"]
    assert [[words[0], *words[2:]] for words in samples[:2]] == [
        ["200", "7", "3"],
        ["400", "7", "3"],
    ]
    watch.stop()
    with pytest.raises(ProcessLookupError):
        os.kill(int(pid[0]), 0)


def test_a_server_that_makes_progress_starts_no_reporter(watch: StallWatch, tmp_path: Path) -> None:
    output = tmp_path / "started"
    watch.start((b"/bin/sh", b"-c", b': > "$0"', os.fsencode(output)), b"\n")
    watch.mark(7, 3)
    end = time.monotonic() + 0.7
    longest_gap, last = 0.0, time.monotonic()
    while last < end:
        watch.note_progress()
        longest_gap, last = max(longest_gap, time.monotonic() - last), time.monotonic()
    assert not output.exists() or longest_gap > 0.15  # the test itself may have been held up


@pytest.mark.parametrize(("cpu_ms", "first"), [(200, 1), (30, 4), (0, 7)])
def test_an_idle_second_is_no_stall(cpu_ms: int, first: int) -> None:
    sampler = Sampler()
    lines = [sampler.take_sample(at * cpu_ms) for at in range(9)]
    assert list(map(bool, lines)).index(True) == first


@pytest.mark.parametrize(
    ("cpu_share", "stream", "state", "verdicts"),
    [
        (1.0, 0, "blocked", ["EXECUTING", None]),  # it was only waiting for the GIL
        (0.0, 0, "runnable", ["EXECUTING", None]),  # starved
        (0.0, -1, "sleeping", ["EXECUTING", None]),  # in a module's command
        (0.0, 7, "sleeping", ["EXECUTING", "RUNAWAY"]),
        (0.0, 7, "blocked", ["RUNAWAY", "RUNAWAY"]),
        (0.001, 0, "sleeping", [None, None]),  # outside of any request
    ],
)
def test_the_judge_detects_execution_before_and_after_the_limit(
    cpu_share: float, stream: int, state: ThreadState, verdicts: list[str | None]
) -> None:
    judge = StallJudge("run", limit_ms=5000)
    requests = [
        judge.judge(b"%d %d %d 3" % (stalled_ms, stalled_ms * cpu_share, stream), state)
        for stalled_ms in (4800, 5000)
    ]
    assert [request[3] if request else None for request in requests] == verdicts
