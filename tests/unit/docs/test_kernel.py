"""The kernel is what its guide says. The guide's table of files is its only definition."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path
from typing import Final

import pytest

from tests.support.checkout.installation import ROOT
from tests.support.checkout.kernel import GUIDE, list_kernel, read_table

TOLERANCE: Final = 0.25


def read_sources(paths: list[Path]) -> str:
    return "".join((ROOT / path).read_text(encoding="utf-8") for path in paths)


def test_the_stated_sizes_are_roughly_right() -> None:
    (total,) = re.findall(r"about (\d+) lines", GUIDE.replace(",", ""))
    for paths, lines in [*read_table(), (list_kernel(), int(total))]:
        assert read_sources(paths).count("\n") == pytest.approx(lines, rel=TOLERANCE), paths


def test_the_contract_against_io_covers_the_kernel() -> None:
    """`./run check` enforces that contract, for indirect imports too."""
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]
    (contract,) = (each for each in settings["contracts"] if "do no I/O" in each["name"])
    covered = tuple(f"{name.removeprefix('sentrio.')}." for name in contract["source_modules"])
    files = [".".join(path.parts).removeprefix("sentrio.") for path in list_kernel()]
    assert [name for name in files if not name.startswith(covered)] == []


def test_the_stops_name_code_and_tests_that_exist() -> None:
    stops = GUIDE[GUIDE.index("\n## 1. ") : GUIDE.rindex("\n## ")]
    tests = [Path(name) for name in re.findall(r"\./run test ([\w/.]+)", stops)]
    known = set(re.findall(r"\w+", read_sources([*list_kernel(), *tests])))
    named = re.findall(r"`([\w.]+)`", stops) + re.findall(r"::(\w+)", stops)
    assert named
    assert [name for name in named if not known.issuperset(name.split("."))] == []
