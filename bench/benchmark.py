"""How a benchmark is declared.

Example::

    @benchmark(count_option("--keys", 1_000_000, 10_000, "Keys to load."), rounds_option(3))
    def run(servers: Servers, keys: int, rounds: int) -> Iterator[Table]:
        '''The time that it takes to load keys.

        What is measured, and how. This text is the subcommand's help, and the description of the
        method in docs/performance.md.
        '''
        ours, theirs = ...
        yield Table("Loading", [Measurement("strings", "s", ours, theirs, max_ratio(1.5))])
"""

from __future__ import annotations

import inspect
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import click

from bench.results import Table

Measure = Callable[..., Iterator[Table]]
"""Takes :class:`bench.programs.Servers`, and the value of each option as a keyword argument."""


class SizeOption(click.Option):
    """An option whose default is the size that is published, or ``quick`` under `--quick`."""

    def __init__(self, flag: str, default: object, quick: object, text: str, **more: Any) -> None:
        super().__init__([flag], default=default, help=text, show_default=True, **more)
        self.quick = quick


@dataclass(frozen=True, slots=True)
class Benchmark:
    """A generator of tables, its options, and the programs that it needs besides the servers."""

    measure: Measure
    options: Sequence[SizeOption]
    needs: Sequence[str]

    @property
    def description(self) -> str:
        """A line that says what is measured, and then paragraphs that say how."""
        return inspect.getdoc(self.measure) or ""


def benchmark(*options: SizeOption, needs: Sequence[str] = ()) -> Callable[[Measure], Benchmark]:
    """Declare a benchmark. ``needs`` are keys of :data:`bench.programs.PACKAGES`."""
    return lambda measure: Benchmark(measure, options, needs)


def count_option(flag: str, default: int, quick: int, text: str) -> SizeOption:
    """Return an option for a positive integer."""
    return SizeOption(flag, default, quick, text, type=click.IntRange(1), metavar="N")


def warm_up_option(default: float) -> SizeOption:
    """Return `--warm-up`, which is skipped under `--quick`."""
    text = "Seconds of load before each measurement of several shards. Other sides need less."
    return SizeOption("--warm-up", default, 0.0, text, type=click.FloatRange(0, 5), metavar="S")


def rounds_option(default: int) -> SizeOption:
    """Return `--rounds`."""
    return count_option("--rounds", default, 1, "How often to repeat each measurement.")


def seconds_option(default: float, text: str = "Approximate length of a round.") -> SizeOption:
    """Return `--seconds`."""
    positive = click.FloatRange(0, min_open=True)
    return SizeOption("--seconds", default, 0.2, text, type=positive, metavar="S")


def list_option(flag: str, default: Sequence[object], text: str, **more: Any) -> SizeOption:
    """Return a repeatable option, whose value is a list."""
    more |= {"multiple": True, "callback": lambda _context, _option, given: list(given)}
    return SizeOption(flag, default, default, f"{text} May be repeated.", **more)


def selection_option(
    flag: str, choices: Sequence[str], default: Sequence[str], quick_count: int = 1
) -> SizeOption:
    """Return a repeatable option that selects some of ``choices``. `all` selects all of them.

    A quick run takes the first ``quick_count`` of the defaults.
    """

    def expand(_context: object, _option: object, chosen: Sequence[str]) -> list[str]:
        return list(choices if "all" in chosen else chosen)

    text = f"What to measure: {', '.join(map(repr, choices))}, or all. May be repeated."
    kind = click.Choice([*choices, "all"])
    return SizeOption(
        flag,
        default,
        default[:quick_count],
        text,
        type=kind,
        metavar="NAME",
        multiple=True,
        callback=expand,
    )


def report_progress(text: str) -> None:
    """Say on standard error what is being measured."""
    print(time.strftime("%H:%M:%S"), text, file=sys.stderr, flush=True)
