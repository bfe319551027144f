"""Makes power cuts as harmful as they may be, and leaves all checks to the clients."""

from __future__ import annotations

import pytest

from tests.simulation.disk import Disk
from tests.simulation.everything import Watch
from tests.simulation.masters import MasterWatch


@pytest.fixture(autouse=True)
def _judge_by_replies(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Disk, "fail_power", Disk.lose_unsynced)
    for watch in (Watch, MasterWatch):
        monkeypatch.setattr(watch, "look", lambda self, node: None)
