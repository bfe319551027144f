"""The cluster's servers learn what a command does from its declaration, never from its name.

They may look up a handler by name, and recognize the exact words of a request that they have
written themselves, such as the SELECT in a log.
"""

from __future__ import annotations

import ast
import re
from typing import Final

import pytest

from tests.support.checkout.installation import ROOT

COMMAND_NAME: Final = re.compile(
    r"(command|container|spec|request|each|\])\)?\.name\b|argv\[0\]\.(lower|upper)\("
)
# The operator's tools are clients, which have no declarations.
EXEMPT: Final = "operator/"


def is_constant(node: ast.expr) -> bool:
    """Return whether an expression is a string, a named constant, or a collection with one."""
    if isinstance(node, ast.Tuple | ast.List | ast.Set):
        return any(map(is_constant, node.elts))
    if isinstance(node, ast.Constant):
        return isinstance(node.value, bytes | str)
    return ast.unparse(node).rpartition(".")[2].isupper()


def list_operands(node: ast.AST) -> list[ast.expr]:
    """Return the expressions that a node compares with each other."""
    match node:
        case ast.Compare():
            return [node.left, *node.comparators]
        case ast.Call(func=ast.Attribute(value=value, attr="startswith" | "endswith")):
            return [value, *node.args]
        case ast.Match():
            values = [each.value for each in ast.walk(node) if isinstance(each, ast.MatchValue)]
            return [node.subject, *values]
    return []


def find_comparisons(source: str) -> list[int]:
    """Return the numbers of the lines that compare a command's name with a constant."""
    lines = set()
    for function in ast.walk(ast.parse(source)):
        if not isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda):
            continue
        aliases = {
            ast.unparse(node.targets[0])
            for node in ast.walk(function)
            if isinstance(node, ast.Assign) and COMMAND_NAME.search(ast.unparse(node.value))
        }
        for operands in map(list_operands, ast.walk(function)):
            texts = map(ast.unparse, operands)
            has_name = any(text in aliases or COMMAND_NAME.search(text) for text in texts)
            if has_name and any(map(is_constant, operands)):
                lines.add(operands[0].lineno)
    return sorted(lines)


@pytest.mark.parametrize(
    "body",
    [
        'call.command.name == b"copy"',
        'b"union" in command.name',
        "command.name.startswith(PREFIXES)",
        "(command.container or command).name not in planner.FLUSHES",
        'name = step.argv[0].upper(); name in (b"SET", b"MSET")',
    ],
)
def test_the_check_finds_a_comparison(body: str) -> None:
    assert find_comparisons(f"def plan(): {body}") == [1]


@pytest.mark.slow
def test_the_cluster_compares_no_command_names() -> None:
    found = [
        f"{path.relative_to(ROOT)}:{line}"
        for path in sorted((ROOT / "cluster").rglob("*.py"))
        if not str(path.relative_to(ROOT / "cluster")).startswith(EXEMPT)
        for line in find_comparisons(path.read_text())
    ]
    assert not found, "Declare `across_shards` or `traits` instead:\n" + "\n".join(found)
