"""A copy of the installed package, from which rules can be removed."""

from __future__ import annotations

import ast
import os
import re
import shutil
import subprocess
import sys
import xml.etree.ElementTree as ET
from pathlib import Path
from typing import Final

import sentrio
from tests.removals.rules import SafetyRule
from tests.support.checkout.installation import ROOT

# These failures show that a patch has broken the code, rather than removed a rule.
CRASH: Final = re.compile(
    r"(Attribute|Import|Key|Name|Type|UnboundLocal)Error|unexpected error|Failed: Timeout"
)


class Inconclusive(Exception):
    """A run has shown neither that its tests pass, nor that they notice a missing rule."""


class PackageCopy:
    """The package in ``folder``, interpreted and without its assertions.

    An assertion would often stop a server before a client could see the damage.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._package = folder / "sentrio"
        ignored = shutil.ignore_patterns("__pycache__")
        shutil.copytree(sentrio.__path__[0], self._package, ignore=ignored)
        for path in self._package.rglob("*.py"):
            _write_without_assertions(path, path.read_text(encoding="utf-8"))

    def run_tests(self, tests: list[str]) -> str:
        """Return the first failure's message, or "" if all tests pass. Raises Inconclusive."""
        report = self._folder / "report.xml"
        report.unlink(missing_ok=True)
        options = ["-qx", "--tb=short", "-p", "no:cacheprovider", f"--junit-xml={report}"]
        environment = os.environ | {"PYTHONPATH": str(self._folder), "PYTHONHASHSEED": "0"}
        # Compiling the copy anew for each rule would take longer than most tests.
        environment.pop("PYTHONDONTWRITEBYTECODE", None)
        done = subprocess.run(
            [sys.executable, "-P", "-m", "pytest", *options, *tests],
            cwd=ROOT,
            env=environment,
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode == 0:
            return ""
        if done.returncode == 1 and report.exists():
            for case in ET.parse(report).iter("testcase"):
                for failure in case.iter("failure"):
                    message = failure.attrib["message"].partition("\n")[0]
                    if not CRASH.search(message):
                        return f"{case.attrib['name']}: {message}"
        raise Inconclusive(done.stdout + done.stderr)

    def run_without(self, rule: SafetyRule) -> str:
        """Like :meth:`run_tests`, for a rule's test while the rule is removed."""
        path = self._package / rule.file.removeprefix("sentrio/")
        source = (ROOT / rule.file).read_text(encoding="utf-8")
        try:
            _write_without_assertions(path, rule.remove_from(source))
            return self.run_tests([rule.test])
        finally:
            _write_without_assertions(path, source)


class _AssertionRemover(ast.NodeTransformer):
    def visit_Assert(self, node: ast.Assert) -> ast.AST:
        return ast.Pass()


def _write_without_assertions(path: Path, source: str) -> None:
    # Python's -O would also remove the assertions of the tests' helpers, and pytest would put back
    # those of the package, which it rewrites as a plugin.
    if "assert " in source:
        source = ast.unparse(_AssertionRemover().visit(ast.parse(source)))
    path.write_text(source, encoding="utf-8")
    # Bytecode is validated by size and by the time in seconds, which two versions may share.
    for cached in path.parent.glob(f"__pycache__/{path.stem}.*"):
        cached.unlink()
