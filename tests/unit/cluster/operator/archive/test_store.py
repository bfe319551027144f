"""An archive in a local folder survives a power cut."""

from __future__ import annotations

import io
from pathlib import Path

import pytest
import trio

from sentrio.cluster.operator.archive.store import FolderStore
from tests.support.operator.fsyncs import SyncedFiles


def test_a_stored_object_is_on_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files = SyncedFiles(monkeypatch)
    trio.run(FolderStore(str(tmp_path / "new/root")).put, "log/segment", io.BytesIO(b"writes"))
    assert (tmp_path / "new/root/log/segment").read_bytes() == b"writes"
    assert files.list_unsynced(tmp_path) == []
