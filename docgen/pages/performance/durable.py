"""The section on durable writes, whose table is also the README's headline."""

from __future__ import annotations

from collections.abc import Iterator

from bench.results import Measurement, Result
from docgen.pages.performance.blocks import Block, ours, ratio, tabulate


def describe_durable_traffic(result: Result) -> Iterator[Block]:
    """Compare durable with durable, and say where the differences come from."""
    yield """
        With the defaults, a write is on the disks of a master and its replica before its reply.
        Redis with `appendfsync always` waits for one disk, and stops all its clients meanwhile. In
        Sentrio, only the requests that need an fsync wait for it, so a slow disk costs it less.
        With a fast disk, [CPU time](#what-the-cluster-costs) decides instead."""
    yield from tabulate_disks(result)


def tabulate_disks(result: Result) -> Iterator[Block]:
    """Show our figures on each disk, with their ratios to those of Redis."""
    names = [row.name.capitalize() for row in result.tables[0].rows]
    rows = ([table.title, *map(_format_cell, table.rows)] for table in result.tables)
    yield tabulate(["A shop's traffic", *names], rows)
    yield """
        Each parenthesis has Sentrio's figure divided by that of Redis. Sentrio is ahead in the bold
        cells, and Redis in the others."""


def _format_cell(row: Measurement) -> str:
    is_ahead = row.ratio > 1 if row.unit == "/s" else row.ratio < 1
    text = f"{ours(row)} ({ratio(row)})"
    return f"**{text}**" if is_ahead else text
