"""A pytest plugin for code that exists twice: as a C extension, and as its Python fallback.

A test that takes the fixture `implementation` runs with both::

    def test_empty(implementation: Implementation) -> None:
        make = implementation.choose(make_fields, PlainFields)
        assert len(make()) == 0

A test of the C code alone is marked `needs_c`. Such tests, and the fixture's C half, are skipped
where the extensions are not in use, and are among those that `./run sanitize` runs.

Compiled modules call each other directly, so patching one of their functions has no effect. A test
that does so is marked `interpreted`, and then runs in a new process without compiled code.
"""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import dataclass
from typing import TypeVar, cast

import pytest

import sentrio
from sentrio.node.system.compilation import USE_C, explain_fallback

T = TypeVar("T")


@dataclass(frozen=True)
class Implementation:
    """The half of the code that a test is to use."""

    is_c: bool

    def choose(self, c: T, python: object) -> T:
        """Return the C version of a function or class, or its fallback with the same interface."""
        return c if self.is_c else cast("T", python)


@pytest.fixture(params=[pytest.param("c", marks=pytest.mark.needs_c), "python"])
def implementation(request: pytest.FixtureRequest) -> Implementation:
    """Run the test with the C extensions, and with the Python fallbacks."""
    return Implementation(is_c=request.param == "c")


def pytest_runtest_setup(item: pytest.Item) -> None:
    if not USE_C and item.get_closest_marker("needs_c"):
        pytest.skip(f"needs the C extensions. {explain_fallback() or 'Unset SENTRIO_PURE.'}")


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    if not sentrio.IS_COMPILED or not pyfuncitem.get_closest_marker("interpreted"):
        return None
    subprocess.run(
        [sys.executable, "-P", "-m", "pytest", "--long", "--flaky=", "-n0", pyfuncitem.nodeid],
        cwd=pyfuncitem.config.rootpath,
        env=os.environ | {"SENTRIO_PURE": "1", "PYTHONHASHSEED": "0"},
        check=True,
    )
    return True
