"""Real files reach the system's fsync, which the simulated disk stands in for elsewhere."""

from __future__ import annotations

import errno
from pathlib import Path

import pytest

from sentrio.node.system.files import SYSTEM_FILES
from tests.support.engine.faulty import FaultyFiles


@pytest.mark.parametrize("name", ["fsync", "fdatasync"])
def test_a_sync_reaches_the_system_and_reports_its_error(name: str) -> None:
    unused_descriptor = 1 << 30
    with pytest.raises(OSError, match="Bad file descriptor"):
        getattr(SYSTEM_FILES, name)(unused_descriptor)


def test_the_sync_of_a_folder_reports_a_failed_fsync(tmp_path: Path) -> None:
    files = FaultyFiles()
    files.fail("fsync", errno.EIO)
    with pytest.raises(OSError, match="Input/output error"):
        files.sync_folder(str(tmp_path))
