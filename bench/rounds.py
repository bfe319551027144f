"""Repeats measurements in rounds, and summarizes them by medians."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

Subject = TypeVar("Subject")
Result = TypeVar("Result")


def run_rounds(
    measure: Callable[[Subject], Result], subjects: Sequence[Subject], rounds: int
) -> list[list[Result]]:
    """Measure each subject once per round, and return the results of each subject.

    The subjects take turns, so that a change in the machine's speed affects all of them alike.
    """
    results: list[list[Result]] = [[] for _ in subjects]
    for _ in range(rounds):
        for subject, found in zip(subjects, results, strict=True):
            found.append(measure(subject))
    return results


def measure_medians(
    measure: Callable[[Subject], float], subjects: Sequence[Subject], rounds: int
) -> list[float]:
    """Return the median result of each subject in :func:`run_rounds`."""
    return [statistics.median(found) for found in run_rounds(measure, subjects, rounds)]


def column_medians(rows: Iterable[Sequence[float]]) -> list[float]:
    """Return the median of each figure, for results that consist of several figures."""
    return [statistics.median(column) for column in zip(*rows, strict=True)]
