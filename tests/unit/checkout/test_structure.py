"""Rules for the product's structure that `./run check` does not enforce.

import-linter leaves out the imports under TYPE_CHECKING. These tests apply the layers of some
packages to those imports as well.
"""

from __future__ import annotations

import ast
import os
import re
import tomllib
from collections import defaultdict
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path
from typing import Any, Final

import pytest

from tests.support.checkout.installation import ROOT

LAYERED_PACKAGES: Final = (
    "sentrio.cluster",
    "sentrio.cluster.member",
    "sentrio.cluster.router",
    "sentrio.node.engine",
)
SHARED_CLASS_NAMES: Final = {
    # The public API has the names that its users expect.
    "ClusterNode": ["cluster/protocol/state.py", "sentrio/testing/cluster_node.py"],
    "Server": ["node/module_api/server.py", "node/server/server.py", "sentrio/testing/server.py"],
    # A C class has the name of the protocol that it implements.
    "StallWatch": ["node/native/stall_watch.pyi", "node/system/stall_watch.py"],
    "Wire": ["node/native/sockets.pyi", "node/system/wire.py"],
}


@cache
def list_imports(package: str) -> frozenset[tuple[str, str]]:
    """Return the imports within a package, as pairs of the importing and the imported module."""
    folder = ROOT.joinpath(*package.split(".")[1:])
    paths = {
        ".".join((package, *path.relative_to(folder).with_suffix("").parts)): path
        for path in folder.rglob("*.py")
    }
    return frozenset(
        (module, imported)
        for module, path in paths.items()
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.ImportFrom)
        for imported in (node.module, *(f"{node.module}.{alias.name}" for alias in node.names))
        if imported is not None and imported in paths
    )


def find_contract(package: str) -> dict[str, Any]:
    """Return the import-linter contract that defines a package's layers."""
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]
    return next(each for each in settings["contracts"] if each.get("containers") == [package])


def list_exceptions(package: str) -> set[tuple[str, ...]]:
    """Return the imports that a package's contract allows although they point up."""
    return {tuple(line.split(" -> ")) for line in find_contract(package).get("ignored_imports", ())}


@pytest.mark.slow
@pytest.mark.parametrize("package", LAYERED_PACKAGES)
def test_modules_form_no_import_cycle_apart_from_the_listed_exceptions(package: str) -> None:
    imports = list_imports(package) - list_exceptions(package)
    assert imports
    sorter: TopologicalSorter[str] = TopologicalSorter()
    for module, imported in imports:
        sorter.add(module, imported)
    sorter.prepare()  # raises CycleError


@pytest.mark.parametrize("package", LAYERED_PACKAGES)
def test_exactly_the_listed_imports_point_to_a_higher_layer(package: str) -> None:
    layers = find_contract(package)["layers"]
    depths = {name: depth for depth, layer in enumerate(layers) for name in layer.split(" | ")}

    def find_depth(module: str) -> int:
        return depths[module.removeprefix(f"{package}.").partition(".")[0]]

    upward = {pair for pair in list_imports(package) if find_depth(pair[1]) < find_depth(pair[0])}
    assert upward == list_exceptions(package)


def test_each_class_name_is_defined_once() -> None:
    files: defaultdict[str, list[str]] = defaultdict(list)
    for top in ("cluster", "node", "sentinel", "sentrio"):
        # os.walk does not follow the links from `sentrio` to the other three folders.
        for folder, _, names in os.walk(ROOT / top):
            for path in (Path(folder, name) for name in names if name.endswith((".py", ".pyi"))):
                for name in re.findall(r"^class (\w+)", path.read_text(), re.MULTILINE):
                    files[name].append(str(path.relative_to(ROOT)))
    shared = {name: sorted(paths) for name, paths in files.items() if len(paths) > 1}
    assert shared == SHARED_CLASS_NAMES
