"""Clients of an in-process engine that are blocked in a command."""

from __future__ import annotations

from tests.support.engine.inprocess import LocalClient, LocalServer


def wait(server: LocalServer, *arguments: str | int | float, protocol: int = 2) -> LocalClient:
    """Return a new client that is blocked in a command."""
    client = server.connect(protocol)
    client.send(*arguments)
    assert client.session.blocked is not None
    assert not client.has_input()
    return client


def is_waiting(client: LocalClient) -> bool:
    """Return whether a client is blocked. Otherwise it has a reply."""
    waiting = client.session.blocked is not None
    assert waiting is not client.has_input()
    return waiting
