"""Fixtures of the unit tests. A module that needs directives overrides `server`."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.engine.inprocess import LocalClient, LocalServer


@pytest.fixture
def server() -> Iterator[LocalServer]:
    """A server in this process, with default settings."""
    with LocalServer() as local:
        yield local


@pytest.fixture
def client(server: LocalServer) -> LocalClient:
    """A client of `server`."""
    return server.connect()


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty directory, which is the working directory during the test."""
    monkeypatch.chdir(tmp_path)
    return tmp_path
