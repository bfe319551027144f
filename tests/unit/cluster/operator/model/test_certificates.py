"""The certificates that `sentrio up` creates for a local cluster."""

from __future__ import annotations

from pathlib import Path

import pytest

from sentrio.cluster.operator.model.local import certificates
from tests.support.operator.fsyncs import SyncedFiles


def test_new_certificates_are_on_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """An empty certificate of the CA would count as complete, and never be replaced."""
    files = SyncedFiles(monkeypatch)
    certificates.prepare(tmp_path)
    assert (tmp_path / certificates.FOLDER / certificates.AUTHORITY).exists()
    assert files.list_unsynced(tmp_path) == []
