"""Prints results to a terminal."""

from __future__ import annotations

from collections.abc import Iterable

import rich.box
import rich.table
from rich.console import Console

from bench.results import Result, Table

_console = Console(width=None if Console().is_terminal else 140, highlight=False, markup=False)


def print_table(table: Table) -> None:
    """Print a table, with the rows that miss their targets in red."""
    drawn = rich.table.Table(title=table.title, title_justify="left", box=rich.box.SIMPLE_HEAD)
    for at, heading in enumerate(table.headings):
        drawn.add_column(heading, justify="right" if at else "left")
    for row in table.rows:
        drawn.add_row(*row.format_cells(), style="red" if row.is_missed else None)
    _console.print(drawn)


def print_summary(results: Iterable[Result]) -> None:
    """Print a line for each benchmark, with its duration and how it ended."""
    for result in results:
        met, missed = result.count_targets()
        line = f"{result.name:18}{result.seconds:5} s   targets: {met} met, {missed} missed"
        if result.error:
            _console.print(f"{line}   FAILED: {result.error}", style="red")
        else:
            _console.print(line)
