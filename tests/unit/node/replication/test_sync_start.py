"""The start of a node's synchronous replication."""

from __future__ import annotations

import trio
import trio.testing

from tests.support.engine.inprocess import LocalServer


async def test_no_client_is_served_between_loading_and_its_hooks() -> None:
    """The hooks install the guards that withhold a restarted master's data."""
    with LocalServer() as local, trio.fail_after(1):
        _, start_sync = local.server.loaders
        with trio.testing.assert_no_checkpoints():
            await start_sync()
