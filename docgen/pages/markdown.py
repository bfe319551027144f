"""The Markdown that all generated pages share."""

from __future__ import annotations

from collections.abc import Iterable, Sequence


def format_table(
    head: Sequence[str], rows: Iterable[Sequence[str]], *, is_numeric: bool = False
) -> str:
    """Return a table that ends with a newline. Cells may contain pipes.

    In a numeric table, all columns but the first are aligned to the right.
    """
    lines = [head, ["---", *["---:" if is_numeric else "---"] * (len(head) - 1)], *rows]
    return "".join(
        "| " + " | ".join(cell.replace("|", "\\|") for cell in cells) + " |\n" for cells in lines
    )
