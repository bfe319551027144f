"""The files of the kernel, which the table in its guide defines."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from tests.support.checkout.installation import ROOT

GUIDE: Final = (ROOT / "docs/internals/kernel.md").read_text(encoding="utf-8")


def read_table() -> list[tuple[list[Path], int]]:
    """Return the files of each row, and the number of lines that it states."""
    table = GUIDE.partition("| ---: |\n")[2].partition("\n\n")[0]
    rows = [re.sub("[`,]", "", line).split("|")[2:5] for line in table.splitlines()]
    assert rows
    return [
        ([Path(folder.strip(), name) for name in names.split()], int(lines))
        for folder, names, lines in rows
    ]


def list_kernel() -> list[Path]:
    return [path for paths, _ in read_table() for path in paths]
