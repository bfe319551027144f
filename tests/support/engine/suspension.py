"""Suspends a long script in an in-process engine, and lets it finish."""

from __future__ import annotations

from tests.support.clients.wire import Argument
from tests.support.engine.inprocess import LocalClient, LocalServer

# A script is suspended here, since it looks at the real clock, which is far ahead of the test's.
SPIN = " for i = 1, 30000 do end "


def suspend(server: LocalServer, text: str, *keys: Argument) -> LocalClient:
    """Begin a script, and return its client once it is suspended."""
    client = server.connect()
    client.send("EVAL", text, len(keys), *keys)
    assert server.engine.suspension.is_active
    return client


def complete(server: LocalServer) -> None:
    while server.engine.suspension.is_active:
        server.engine.suspension.resume()
