"""The router's layers hold for the imports under TYPE_CHECKING, which import-linter leaves out."""

from __future__ import annotations

import ast
import tomllib
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

from tests.installation import ROOT

PACKAGE = "sentrio.cluster.router"
FOLDER = ROOT / "cluster" / "router"


def list_imported_names(path: Path) -> set[str]:
    """Return what a file imports from the router, without the name of that package."""
    names = set()
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.ImportFrom) and node.module:
            names |= {node.module, *(f"{node.module}.{alias.name}" for alias in node.names)}
    return {name.removeprefix(f"{PACKAGE}.") for name in names}


@pytest.fixture(scope="module")
def imports() -> dict[str, set[str]]:
    """The modules of the router that each of its modules imports."""
    paths = {
        ".".join(path.relative_to(FOLDER).with_suffix("").parts): path
        for path in FOLDER.rglob("*.py")
    }
    return {name: list_imported_names(path) & paths.keys() for name, path in paths.items()}


def test_the_router_has_no_import_cycle(imports: dict[str, set[str]]) -> None:
    assert "client" in imports["sessions.guard"]
    TopologicalSorter(imports).prepare()  # raises CycleError


def test_no_module_of_the_router_imports_a_higher_layer(imports: dict[str, set[str]]) -> None:
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]
    (layers,) = (c["layers"] for c in settings["contracts"] if c.get("containers") == [PACKAGE])
    depths = {name: depth for depth, layer in enumerate(layers) for name in layer.split(" | ")}
    upward = [
        (module, other)
        for module, imported in imports.items()
        for other in imported
        if depths[other.partition(".")[0]] < depths[module.partition(".")[0]]
    ]
    assert upward == []
