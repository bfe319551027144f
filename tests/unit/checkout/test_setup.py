"""What `setup.py` compiles, and with which options."""

from __future__ import annotations

import runpy
import sys
from pathlib import Path
from typing import Any

import pytest

from sentrio.node.system.version import IS_TESTED_PYTHON
from tests.support.checkout.installation import ROOT


@pytest.fixture
def setup() -> dict[str, Any]:
    pytest.importorskip("setuptools")
    return runpy.run_path(str(ROOT / "setup.py"))


def test_marker_selects_modules_and_their_level(
    setup: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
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


@pytest.mark.skipif(not IS_TESTED_PYTHON, reason="the replacements are off already")
def test_untested_python_keeps_its_own_call_functions(
    setup: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(ROOT)
    assert "=calls_" in " ".join(setup["list_core_options"]())
    with monkeypatch.context() as patch:
        patch.setattr(sys, "version_info", (3, 99, 0, "final", 0))
        options = setup["list_core_options"]()
    assert "=calls_" not in " ".join(options)
