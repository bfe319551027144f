"""A node without the optional packages of search, on the data of one that had them."""

from __future__ import annotations

from pathlib import Path

import pytest

from sentrio.node.client.errors import ErrorReply
from sentrio.node.module_api.packages import SEARCH_PACKAGES
from sentrio.testing import wait_until
from tests.conftest import StartServer

pytestmark = [pytest.mark.needs_search, pytest.mark.usefixtures("without_forks")]


@pytest.mark.parametrize("appendonly", ["yes", "no"])
def test_indexes_are_refused_and_kept(
    start_node: StartServer, tmp_path: Path, appendonly: str
) -> None:
    node = start_node("--appendonly", appendonly)
    node.call("FT.CREATE", "teas", "SCHEMA", "name", "TEXT")
    node.call("FT.SYNUPDATE", "teas", "group", "tea", "chai")
    node.call("FT.SUGADD", "hints", "green tea", 1)
    node.call("HSET", "old", "name", "green tea")
    assert node.call("FT.SEARCH", "teas", "chai", "NOCONTENT") == [1, "old"]
    node.call("SAVE")

    hide = f"import sys; sys.modules.update(dict.fromkeys({SEARCH_PACKAGES}))"
    (tmp_path / "sitecustomize.py").write_text(hide)
    node.variables["PYTHONPATH"] = str(tmp_path)
    node.restart()
    for request in ("FT.SEARCH teas tea", "FT.DROPINDEX teas DD", "FT.CREATE new SCHEMA a TAG"):
        with pytest.raises(ErrorReply, match=r"REFUSED .* pip install 'sentrio\[search\]'"):
            node.call(*request.split())
    node.call("RENAME", "old", "new")
    node.call("SAVE")
    node.call("BGREWRITEAOF")
    wait_until(lambda: node.info("persistence")["aof_rewrite_in_progress"] == "0", "the rewrite")

    del node.variables["PYTHONPATH"]
    node.restart()
    assert node.call("FT._LIST") == ["teas"]
    assert node.call("FT.SEARCH", "teas", "chai", "NOCONTENT") == [1, "new"]
    assert node.call("FT.SUGGET", "hints", "gr") == ["green tea"]
