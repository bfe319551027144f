"""Checks all states of small instances of the protocols, and that each model catches its bugs.

A model's header lists its deliberate bugs, which are switched on by macros.
"""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path
from typing import Final

import pytest

MODELS: Final = sorted(Path(__file__).parent.glob("*.pml"))
BUG: Final = re.compile(r"^ \*   ([A-Z_]+) ", re.MULTILINE)

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(
        not shutil.which("spin"), reason="needs spin (Debian: apt-get install spin)"
    ),
]


def verify(model: Path, folder: Path, *macros: str) -> str:
    """Return the verifier's report on a model."""
    options = [f"-D{macro}" for macro in macros]
    subprocess.run(["spin", *options, "-a", str(model)], cwd=folder, check=True)
    level = "-O0" if macros else "-O1"  # finding a bug takes less time than optimizing
    subprocess.run(["cc", level, "-w", "-DSAFETY", "-o", "pan", "pan.c"], cwd=folder, check=True)
    return subprocess.check_output(["./pan", "-m1000000"], cwd=folder, text=True)


@pytest.mark.parametrize("model", MODELS, ids=lambda model: model.stem)
def test_the_invariant_holds_in_all_states(model: Path, tmp_path: Path) -> None:
    report = verify(model, tmp_path)
    assert "errors: 0" in report
    assert "Search not completed" not in report
    assert "too small" not in report


@pytest.mark.parametrize(
    ("model", "bug"),
    [
        pytest.param(model, bug, id=f"{model.stem}-{bug}")
        for model in MODELS
        for bug in BUG.findall(model.read_text())
    ],
)
def test_a_deliberate_bug_breaks_the_invariant(model: Path, bug: str, tmp_path: Path) -> None:
    assert "assertion violated" in verify(model, tmp_path, bug)
