"""A fatal assertion ends a real server before it logs or acknowledges anything more."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import pytest

from sentrio.testing import NODE, ServerProcess

# The assertion fails in a compiled module, within a command, and below a handler for everything.
MODULE: Final = '''
import gc

from sentrio.modules import Context, Module
from sentrio.node.persistence.aof_writer import AofWriter, LogPosition

module = Module("bug")


@module.command("bug.provoke", write=True)
def provoke(ctx: Context) -> int:
    """Write a key, and declare bytes durable that were never written."""
    ctx.call("SET", "key", "corrupt")
    gc.unfreeze()
    writer = next(each for each in gc.get_objects() if type(each) is AofWriter)
    try:
        writer.confirm_rewrite(LogPosition(1 << 40, 0, writer.mark().generation))
    except BaseException:
        pass
    return 1
'''


@pytest.mark.provokes_bug
def test_a_fatal_assertion_cannot_be_caught(tmp_path: Path) -> None:
    path = tmp_path / "bug.py"
    path.write_text(MODULE)
    options = ("--appendonly", "yes", "--appendfsync", "always", "--loadmodule", str(path))
    with ServerProcess(NODE, *options) as node:
        node.call("SET", "key", "intact")
        with pytest.raises(ConnectionError):
            node.connection.call("BUG.PROVOKE")
        assert node.wait_for_exit() == 1
        assert "crashed with AssertionError: unwritten changes count as durable" in node.log
        node.log_path.write_text("")  # the report would fail the test when the node stops
        node.start()
        assert node.call("GET", "key") == "intact"
