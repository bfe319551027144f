"""The paragraphs, tables and charts of which a section consists."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from bench.results import Measurement, Table
from docgen.pages.markdown import format_table
from docgen.pages.performance.charts import draw_bars
from docgen.pages.performance.rounding import format_factor, format_figure

IMAGES: Final = "images/performance"
LINE_WIDTH: Final = 120
MEAN: Final = "geometric mean"


class Chart(NamedTuple):
    """A file's name without its suffix, the text for readers who cannot see it, and its SVG."""

    name: str
    title: str
    svg: str


Block = str | Chart
"""A chart, or a paragraph of Markdown."""


def plot(name: str, title: str, table: Table, rows: Sequence[Measurement] = ()) -> Chart:
    """Return a bar chart of a table, or of other rows with the same columns."""
    return Chart(name, title, draw_bars(title, rows or table.rows, (table.ours, table.theirs)))


def tabulate(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table whose rows have a name in plain text, and then figures."""
    escaped = [[re.sub(r"([*_])", r"\\\1", name), *rest] for name, *rest in rows]
    return format_table(headings, escaped, is_numeric=True).rstrip()


def ours(row: Measurement) -> str:
    """Return our figure with its unit."""
    return format_figure(row.ours, row.unit)


def theirs(row: Measurement) -> str:
    """Return the other figure with its unit."""
    assert row.theirs is not None, row
    return format_figure(row.theirs, row.unit)


def ratio(row: Measurement) -> str:
    """Return our figure as a multiple of the other."""
    return format_factor(row.ratio)


def format_blocks(blocks: Iterable[Block]) -> str:
    """Return Markdown that ends with a newline. The paths of charts start at `docs/`."""
    return "\n\n".join(map(_format_block, blocks)) + "\n"


def _format_block(block: Block) -> str:
    if isinstance(block, Chart):
        return f"![{block.title}]({IMAGES}/{block.name}.svg)"
    if block.startswith(("|", "<", "```")):
        return block
    text = " ".join(block.split())
    indent = "  " if text.startswith("- ") else ""
    return textwrap.fill(
        text, LINE_WIDTH, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False
    )
