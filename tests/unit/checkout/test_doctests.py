"""The examples in the package's docstrings."""

from __future__ import annotations

import ast
import doctest
import re
from importlib import import_module
from pathlib import Path

import pytest

from tests.support.checkout.files import list_files
from tests.support.checkout.installation import ROOT

SOURCES = [
    path.relative_to(ROOT)
    for top in ("cluster", "node", "sentinel", "sentrio")
    for path in list_files(ROOT / top)
    if path.suffix == ".py" and re.search(r"^ *>>> ", path.read_text(), re.MULTILINE)
]
DOCUMENTED = (ast.Module, ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)


@pytest.mark.parametrize(
    "path",
    [
        pytest.param(each, marks=pytest.mark.needs_search) if "search" in each.parts else each
        for each in SOURCES
    ],
    ids=str,
)
def test_examples(path: Path) -> None:
    name = ".".join(path.with_suffix("").parts).removeprefix("sentrio.").removesuffix(".__init__")
    namespace = vars(import_module(f"sentrio.{name}"))
    runner = doctest.DocTestRunner()
    # Compiled modules have no docstrings, so they are read from the source.
    for node in ast.walk(ast.parse((ROOT / path).read_text())):
        if isinstance(node, DOCUMENTED) and (text := ast.get_docstring(node)):
            line = node.body[0].lineno - 1
            runner.run(doctest.DocTestParser().get_doctest(text, namespace, name, str(path), line))
    assert runner.tries > 0
    assert runner.failures == 0
