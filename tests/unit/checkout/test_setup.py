"""What `setup.py` compiles, and with which options."""

from __future__ import annotations

import runpy
from pathlib import Path

import pytest

from tests.support.checkout.installation import ROOT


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
