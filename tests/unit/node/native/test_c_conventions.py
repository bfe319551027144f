"""The rules for C in node/native/__init__.py, as far as they can be checked."""

from __future__ import annotations

import re
import shutil
import subprocess
import sysconfig
from pathlib import Path

import pytest

from tests.support.checkout.installation import ROOT

NATIVE = ROOT / "node/native"
HEADERS = sorted(NATIVE.rglob("*.h"))
SOURCES = sorted(NATIVE.rglob("*.c"))


def strip_comments(text: str) -> str:
    return re.sub(r"/\*.*?\*/", "", text, flags=re.DOTALL).strip()


def test_every_header_has_a_description_and_a_guard() -> None:
    for path in HEADERS:
        guard = "SENTRIO_" + re.sub(r"\W", "_", str(path.relative_to(NATIVE))).upper()
        text = path.read_text()
        assert text.startswith("/*"), path
        assert strip_comments(text).startswith(f"#ifndef {guard}\n#define {guard}\n"), path
        assert text.endswith("#endif\n"), path


def test_includes_are_at_the_top() -> None:
    for path in HEADERS + SOURCES:
        above = strip_comments(path.read_text()).rpartition("#include")[0]
        assert all(line.startswith("#") for line in above.splitlines() if line), path


def test_a_unit_includes_its_own_header_first() -> None:
    """So compiling the unit proves that the header needs no other before it."""
    for path in SOURCES:
        own = "base/platform.h" if path.parent == NATIVE else f"{path.parent.name}/{path.stem}.h"
        assert strip_comments(path.read_text()).startswith(f'#include "{own}"\n'), path


def test_no_prefetch_is_left_for_the_compiler_to_remove() -> None:
    users = [path for path in HEADERS + SOURCES if "__builtin_prefetch" in path.read_text()]
    assert users == [NATIVE / "base/platform.h"], "use PREFETCH"


def test_address_sanitizer_is_detected_in_one_place() -> None:
    users = [path for path in HEADERS + SOURCES if "__SANITIZE_ADDRESS__" in path.read_text()]
    assert users == [NATIVE / "base/platform.h"], "use WITH_ADDRESS_SANITIZER"


@pytest.mark.slow
def test_every_file_compiles_alone_without_warnings(tmp_path: Path) -> None:
    if not shutil.which("cc"):
        pytest.skip("needs a C compiler")
    files = SOURCES + [path for path in HEADERS if not path.with_suffix(".c").exists()]
    options = ["-Wall", "-Wextra", "-Werror", f"-I{NATIVE}"]
    options += ["-isystem", sysconfig.get_path("include")]
    # Each file starts with this header. Parsing Python.h every time would take most of the test.
    header = shutil.copy(NATIVE / "base/platform.h", tmp_path)
    subprocess.run(["cc", *options, header, "-o", f"{header}.gch"], check=True)
    options += ["-fsyntax-only", "-include", str(header)]
    done = subprocess.run(["cc", *options, *files], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
