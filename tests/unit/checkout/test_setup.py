"""What `setup.py` compiles, and with which options."""

from __future__ import annotations

import ast
import runpy
from pathlib import Path

import pytest

from tests.support.checkout.installation import ROOT

# A generator expression is harmless as an argument of these functions. Most read every item anyway,
# and mypyc compiles `all`, `any` and `next` to loops that stop early.
CONSUMERS = {
    *("all", "any", "next", "sum", "min", "max", "sorted", "join", "extend", "update"),
    *("bytes", "dict", "fromkeys", "frozenset", "list", "set", "tuple"),
}


def test_marker_selects_modules_and_their_level(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pytest.importorskip("setuptools")
    setup = runpy.run_path(str(ROOT / "setup.py"))
    monkeypatch.chdir(tmp_path)
    Path("sentrio").mkdir()
    Path("node").mkdir()
    Path("sentrio/node").symlink_to("../node")
    Path("node/interpreted.py").write_text("pass\n")
    Path("node/plain.py").write_text("# Compiled by mypyc.\n")
    Path("node/hot.py").write_text("\n# Compiled by mypyc with -O2.\n")
    levels = setup["find_core_modules"]()
    assert levels == {"sentrio/node/hot.py": "-O2", "sentrio/node/plain.py": "-O1"}
    Path("node/typo.py").write_text("# Compiled by mypyc with O2.\n")
    with pytest.raises(ValueError, match=r"sentrio/node/typo\.py has the line"):
        setup["find_core_modules"]()


def is_consumer(node: ast.AST) -> bool:
    if isinstance(node, ast.Call):
        return ast.unparse(node.func).rpartition(".")[2] in CONSUMERS
    return isinstance(node, ast.Starred)


@pytest.mark.slow
def test_compiled_code_expects_no_generator_expression_to_be_lazy() -> None:
    """Compiled generator expressions build a whole list, so a large value blocks the server."""
    lazy = [
        f"{path.relative_to(ROOT)}:{child.lineno}"
        for package in ("node", "cluster", "sentinel")
        for path in (ROOT / package).rglob("*.py")
        if "\n# Compiled by mypyc" in (text := path.read_text())
        for parent in ast.walk(ast.parse(text))
        for child in ast.iter_child_nodes(parent)
        if isinstance(child, ast.GeneratorExp) and not is_consumer(parent)
    ]
    assert lazy == []
