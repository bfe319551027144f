"""No callback starts as a stub, and no module patches a function into another module's object.

`docs/internals/extending.md` describes what to do instead. The scan knows no types, so it judges an
attribute by all declarations of its name.
"""

from __future__ import annotations

import ast
import builtins
import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

import pytest

from tests.support.checkout.installation import ROOT

FUNCTIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef)
TRIVIAL: Final = re.compile(r"pass|return|(return )?(None|True|False|0|b?''|\(\)|\[\]|\{\})")


def walk_statements(node: ast.AST, scope: ast.AST) -> Iterator[tuple[ast.AST, ast.AST]]:
    """Yield each statement within a node, with its innermost function, class or module."""
    for field in ("body", "orelse", "finalbody", "handlers", "cases"):
        for child in getattr(node, field, ()):
            yield child, scope
            is_scope = isinstance(child, (*FUNCTIONS, ast.ClassDef))
            yield from walk_statements(child, child if is_scope else scope)


def list_targets(statement: ast.AST) -> list[ast.expr]:
    if isinstance(statement, ast.Assign):
        return [each for target in statement.targets for each in getattr(target, "elts", [target])]
    return [statement.target] if isinstance(statement, ast.AnnAssign | ast.AugAssign) else []


def list_alternatives(value: ast.expr | None) -> list[ast.expr]:
    if isinstance(value, ast.IfExp):
        return [value.body, value.orelse]
    if isinstance(value, ast.BoolOp):
        return value.values
    return [] if value is None else [value]


def find_head(node: ast.AST | None) -> str:
    """Return the first name of a type or a call: ``Callable`` for ``Callable[[], int] | None``."""
    match node:
        case ast.Subscript(value=inner) | ast.BinOp(left=inner) | ast.Call(func=inner):
            return find_head(inner)
    return node.id if isinstance(node, ast.Name) else ""


def find_field(target: ast.expr, scope: ast.AST) -> str:
    """Return the name of the field that an assignment sets in its own class, or ""."""
    match target, scope:
        case (ast.Attribute(ast.Name("self"), name), _) | (ast.Name(name), ast.ClassDef()):
            return name
    return ""


def find_parameter(value: ast.expr | None, scope: ast.AST) -> ast.arg | None:
    if isinstance(value, ast.Name) and isinstance(scope, FUNCTIONS):
        parameters = scope.args.args + scope.args.kwonlyargs
        return next((each for each in parameters if each.arg == value.id), None)
    return None


class Source:
    """The statements of one file, and its functions other than methods."""

    def __init__(self, path: str, text: str) -> None:
        tree = ast.parse(text)
        self.path = path
        self.statements = list(walk_statements(tree, tree))
        self.callbacks: set[str] = set()  # the fields that it declares as functions
        self.functions = {
            node.name: node
            for node, scope in self.statements
            if isinstance(node, FUNCTIONS) and not isinstance(scope, ast.ClassDef)
        }

    def is_stub(self, value: ast.expr, scope: ast.AST) -> bool:
        """Return whether a callback is a builtin, or a function that does nothing."""
        if isinstance(value, ast.Lambda):
            return bool(TRIVIAL.fullmatch(ast.unparse(value.body)))
        if not isinstance(value, ast.Name) or find_parameter(value, scope):
            return False
        if function := self.functions.get(value.id):
            body = function.body[1:] if ast.get_docstring(function) else function.body
            return all(TRIVIAL.fullmatch(ast.unparse(each)) for each in body)
        return hasattr(builtins, value.id)


class CallbackScan:
    """Finds the stubs and the patches in source texts, which are given by their paths."""

    def __init__(self, texts: Mapping[str, str]) -> None:
        self._sources = [Source(path, text) for path, text in texts.items()]
        self._callable_types = {"Callable", "ClientCallback"} | {
            name
            for text in texts.values()
            for name in re.findall(r"^(\w+)(?:: \w+)? = \"?Callable\[", text, re.MULTILINE)
        }
        self.client_callbacks: set[str] = set()
        self._callables: set[str] = set()  # the names of methods and callbacks
        self._data: set[str] = set()  # the names of all other fields, and of properties
        self._declaration = {"spec", "handler"}  # the fields that define a command
        for source in self._sources:
            for node, scope in source.statements:
                self._note_declaration(source, node, scope)

    def _note_declaration(self, source: Source, node: ast.AST, scope: ast.AST) -> None:
        if isinstance(node, FUNCTIONS) and isinstance(scope, ast.ClassDef):
            is_property = any(find_head(each).endswith("property") for each in node.decorator_list)
            (self._data if is_property else self._callables).add(node.name)
            if (scope.name, node.name) == ("CommandSpec", "__init__"):
                self._declaration |= {each.arg for each in node.args.args + node.args.kwonlyargs}
        for name in filter(None, (find_field(each, scope) for each in list_targets(node))):
            annotated = find_parameter(getattr(node, "value", None), scope) or node
            kind = find_head(getattr(annotated, "annotation", None))
            if kind == "ClientCallback":
                self.client_callbacks.add(name)
            if kind in self._callable_types:
                source.callbacks.add(name)
                self._callables.add(name)
            elif name not in source.callbacks:
                self._data.add(name)

    def list_faults(self) -> list[str]:
        """Return a line for each stub and each patch, with its place."""
        return [
            f"{source.path}:{node.lineno}: {fault}"
            for source in self._sources
            for node, scope in source.statements
            if isinstance(node, ast.stmt)
            for fault in self._check(source, node, scope)
        ]

    def _check(self, source: Source, node: ast.stmt, scope: ast.AST) -> Iterator[str]:
        if isinstance(node, FUNCTIONS):
            parameters = node.args.args + node.args.kwonlyargs
            defaults = [*node.args.defaults, *node.args.kw_defaults]
            for parameter, default in zip(parameters[::-1], defaults[::-1], strict=False):
                is_callback = find_head(parameter.annotation) in self._callable_types
                if is_callback and default and source.is_stub(default, scope):
                    yield f"{parameter.arg} is a stub"
        for target in list_targets(node):
            values = list_alternatives(getattr(node, "value", None))
            field = find_field(target, scope)
            if isinstance(target, ast.Attribute) and not field:
                field = target.attr
                if self._is_patch(source, target, values):
                    yield f"{field} is patched in"
            is_class = find_head(getattr(node, "annotation", None)) == "type"
            if field and not is_class and any(source.is_stub(each, scope) for each in values):
                yield f"{field} is a stub"

    def _is_patch(self, source: Source, target: ast.Attribute, values: list[ast.expr]) -> bool:
        name = target.attr
        if name in self._declaration and not source.path.startswith("node/engine/command"):
            if re.search(r"(command|commands\[.*\]|\.spec)$", ast.unparse(target.value)):
                return True
        if name in source.callbacks or name in self.client_callbacks:
            return False
        if name not in self._callables and name not in self._data:
            return False  # the object is a library's
        if all(isinstance(each, ast.List | ast.Dict | ast.JoinedStr) for each in values):
            return False
        return any(self._is_function(source, each) for each in (target, *values))

    def _is_function(self, source: Source, node: ast.expr) -> bool:
        match node:
            case ast.Attribute(attr=name):
                return name in self._callables and name not in self._data
            case ast.Name(name):
                return name in source.functions
        return isinstance(node, ast.Lambda) or find_head(node) == "partial"


@pytest.mark.slow
def test_the_product_has_no_stubs_and_assigns_only_the_documented_callbacks() -> None:
    # os.walk does not follow the links from `sentrio` to the other three folders.
    paths = [
        Path(folder, name)
        for top in ("cluster", "node", "sentinel", "sentrio")
        for folder, _, names in os.walk(ROOT / top)
        for name in names
        if name.endswith(".py")
    ]
    scan = CallbackScan({str(path.relative_to(ROOT)): path.read_text() for path in paths})
    page = (ROOT / "docs/internals/extending.md").read_text()
    section = page.partition("### A client's callbacks")[2].partition("\n#")[0]
    assert scan.client_callbacks == set(re.findall(r"`[A-Z]\w+\.(\w+)`", section))
    assert scan.list_faults() == []


LOWER: Final = """
Reader = Callable[[bytes], None]
class Lower:
    def __init__(self, send: Reader):
        self.send = send
        self.hook: Reader | None = None
        self.wake: ClientCallback[Reader] = None
        self.count = 0
    def flush(self): ...
class CommandSpec:
    def __init__(self, flags: int): ...
"""


@pytest.mark.parametrize(
    ("code", "fault"),
    [
        ("self.check = bool", "check is a stub"),
        ("self.check: Reader = lambda _: False", "check is a stub"),
        ("def skip(): return None\nself.check = given or skip", "check is a stub"),
        ("def run(log: Reader = lambda _: None): ...", "log is a stub"),
        ("lower.wake = lambda: None", "wake is a stub"),
        ("lower.hook = function", "hook is patched in"),
        ("self._lower.send = function", "send is patched in"),
        ("lower.flush = function", "flush is patched in"),
        ("lower.count = partial(function, 1)", "count is patched in"),
        ("table.commands[b'get'].handler = function", "handler is patched in"),
        ("command.flags |= WRITE", "flags is patched in"),
        ("lower.wake = other.flush", ""),
        ("lower.count = other.count", ""),
    ],
)
def test_the_scan_tells_stubs_and_patches_from_other_assignments(code: str, fault: str) -> None:
    found = CallbackScan({"lower.py": LOWER, "upper.py": code}).list_faults()
    assert "".join(line.partition(": ")[2] for line in found) == fault
