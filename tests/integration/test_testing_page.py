"""Each example of `docs/how-to/testing.md` works as written."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest

from sentrio.testing import scale_timeout
from tests.support.checkout.installation import ROOT
from tests.support.deployments.servers import PACKAGES

PAGE: Final = (ROOT / "docs/how-to/testing.md").read_text(encoding="utf-8")
EXAMPLES: Final = re.findall(r"^```python\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE)
PROGRAMS: Final = [example for example in EXAMPLES if "def test_" not in example]

# What the project of an example has.
PROJECT: Final = {
    "Shop(": """
class Shop:
    def __init__(self, client):
        self.client = client

    def order(self, name):
        self.client.set(name, "paid")
""",
}


def name_example(example: str) -> str:
    """Return the first name that an example defines, or otherwise imports."""
    found = re.search(r"def (\w+)", example) or re.search(r"import (\w+)", example)
    assert found is not None, example
    return found[1]


def write_example(example: str, path: Path) -> str:
    path.write_text("".join(text for word, text in PROJECT.items() if word in example) + example)
    return str(path)


@pytest.mark.long
def test_examples_for_pytest(tmp_path: Path) -> None:
    """They run together, and so share their servers, as the tests of a project do."""
    paths = [
        write_example(example, tmp_path / f"test_{number}_{name_example(example)}.py")
        for number, example in enumerate(EXAMPLES)
        if example not in PROGRAMS
    ]
    load = ["-p", "sentrio.testing.plugin"] if PACKAGES is None else []
    run_python(tmp_path, "-m", "pytest", *load, *paths)


@pytest.mark.long
@pytest.mark.parametrize("example", PROGRAMS, ids=map(name_example, PROGRAMS))
def test_example(example: str, tmp_path: Path) -> None:
    run_python(tmp_path, write_example(example, tmp_path / "example.py"))


def run_python(folder: Path, *words: str) -> None:
    done = subprocess.run(
        [sys.executable, *words],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=scale_timeout(150),
        check=False,
        cwd=folder,
        # Options for this run are not for that of the example.
        env={**os.environ, "PYTEST_ADDOPTS": ""},
    )
    assert done.returncode == 0, done.stdout
