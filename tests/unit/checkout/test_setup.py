"""What `setup.py` compiles, with which options, and what it keeps of an interrupted build."""

from __future__ import annotations

import ast
import runpy
from collections.abc import Iterator
from contextlib import chdir
from pathlib import Path
from typing import Any

import pytest

from tests.support.checkout.installation import ROOT

# A generator expression is harmless as an argument of these functions. Most read every item anyway,
# and mypyc compiles `all`, `any` and `next` to loops that stop early.
CONSUMERS = {
    *("all", "any", "next", "sum", "min", "max", "sorted", "join", "extend", "update"),
    *("bytes", "dict", "fromkeys", "frozenset", "list", "set", "tuple"),
}


@pytest.fixture
def setup(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """The names in `setup.py`, for a build in an empty folder that keeps its steps."""
    pytest.importorskip("setuptools")
    monkeypatch.chdir(tmp_path)
    Path("steps").mkdir()
    monkeypatch.setenv("SENTRIO_BUILD_STEPS", str(tmp_path / "steps"))
    return runpy.run_path(str(ROOT / "setup.py"))


def test_marker_selects_modules_and_their_level(setup: dict[str, Any]) -> None:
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


def build(setup: dict[str, Any], text: str, inputs: str = "-O1") -> list[str]:
    """Run a step that would write ``text`` to two files, and return and delete what they have."""
    paths = [Path("first.o"), Path("second.o")]

    def work() -> Iterator[Path]:
        for path in paths:
            path.write_text(text)
            yield path
            if text == "interrupted":
                raise KeyboardInterrupt

    setup["run_step"](inputs, work)
    found = [path.read_text() for path in paths]
    for path in paths:
        path.unlink()
    return found


def test_a_finished_step_is_restored_for_the_same_inputs(setup: dict[str, Any]) -> None:
    assert build(setup, "earlier") == ["earlier"] * 2
    assert build(setup, "later") == ["earlier"] * 2
    assert build(setup, "later", "-O2") == ["later"] * 2


def test_an_interrupted_step_is_repeated(setup: dict[str, Any]) -> None:
    with pytest.raises(KeyboardInterrupt):
        build(setup, "interrupted")
    assert build(setup, "later") == ["later"] * 2


@pytest.mark.parametrize("damage", ["empty", "truncated", "zeroed"])
def test_a_damaged_step_is_repeated(setup: dict[str, Any], damage: str) -> None:
    build(setup, "earlier")
    (kept,) = Path("steps").iterdir()
    data = kept.read_bytes()
    zeroed = bytes(len("earlier")).join(data.rsplit(b"earlier", 1))
    kept.write_bytes({"empty": b"", "truncated": data[:-30], "zeroed": zeroed}[damage])
    assert build(setup, "later") == ["later"] * 2


@pytest.mark.slow
@pytest.mark.needs_c
def test_objects_are_kept_only_for_the_same_translation_and_options(
    setup: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    def count_steps(folder: str, value: int) -> int:
        source = Path(folder, "build/core/runtime.c")
        source.parent.mkdir(parents=True)
        source.write_text(f"int value = {value};\n")
        Path(folder, "sentrio/node").mkdir(parents=True)
        Path(folder, "sentrio/node/native").symlink_to(ROOT / "node/native")
        library = setup["Extension"](setup["LIBRARY"], ["build/core/runtime.c"])
        with chdir(folder):
            command = setup["ParallelBuild"](setup["Distribution"]({"ext_modules": [library]}))
            command.ensure_finalized()
            command.run()
        return len(list(Path("steps").iterdir()))

    assert count_steps("first", 1) == count_steps("resumed", 1) == 1
    assert count_steps("translated again", 2) == 2
    monkeypatch.setenv("CFLAGS", "-DOTHER")
    assert count_steps("other options", 2) == 3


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
