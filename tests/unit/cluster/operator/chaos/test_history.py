"""The outages and the load of a run."""

from __future__ import annotations

import pytest

from sentrio.cluster.operator.chaos.history import (
    LoadRecorder,
    WriteOutage,
    find_outages,
    percentile,
)


@pytest.mark.parametrize(
    ("probes", "outages"),
    [
        ([], []),
        ([(1.0, True), (2.0, True)], []),
        ([(1.0, True), (1.5, False), (2.0, False), (3.0, True)], [WriteOutage(1.0, 3.0)]),
        ([(0.5, False), (1.0, True)], [WriteOutage(0.0, 1.0)]),
        ([(1.0, True), (2.0, False)], [WriteOutage(1.0, 10.0)]),
        (
            [(1.0, True), (2.0, False), (3.0, True), (4.0, True), (5.0, False), (6.0, True)],
            [WriteOutage(1.0, 3.0), WriteOutage(4.0, 6.0)],
        ),
    ],
)
def test_outages(probes: list[tuple[float, bool]], outages: list[WriteOutage]) -> None:
    assert find_outages(probes, 0.0, 10.0) == outages


def test_load_by_the_second() -> None:
    load = LoadRecorder(0.0)
    load.add(0.1, 0.2, True)
    load.add(0.5, 2.5, False)
    load.add(2.1, 2.4, True)
    first, empty, last = load.seconds()
    assert (first.good, first.bad) == (1, 0)
    assert (empty.good, empty.bad, empty.latencies) == (0, 0, [])
    assert (last.good, last.bad) == (1, 1)
    assert last.latencies == pytest.approx([0.3])


def test_percentiles() -> None:
    assert percentile([], 0.99) == 0.0
    assert percentile([3.0, 1.0, 2.0], 0.5) == 2.0
    assert percentile([float(n) for n in range(100)], 0.99) == 99.0
