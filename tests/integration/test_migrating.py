"""The steps of docs/how-to/migrating.md, from Redis to Sentrio and back, while a client writes."""

from __future__ import annotations

import pytest

from sentrio.testing import ServerProcess
from tests.conftest import StartServer
from tests.support.clients.wire import Client, info
from tests.support.deployments.replicas import Traffic, wait_for_equality
from tests.support.deployments.switchovers import Writer, hand_over


@pytest.fixture
def pair(start_oracle: StartServer, start_node: StartServer) -> tuple[ServerProcess, ServerProcess]:
    """A redis-server with data of all types, and an empty node."""
    quick = ("--repl-diskless-sync-delay", "0", "--enable-debug-command", "yes")
    redis, sentrio = start_oracle(*quick), start_node(*quick)
    with Client(redis) as client:
        client("SELECT", 3)
        Traffic(client, 7).run(2000)
    return redis, sentrio


def test_there_and_back_while_somebody_writes(pair: tuple[ServerProcess, ServerProcess]) -> None:
    redis, sentrio = pair
    with Writer([redis, sentrio]) as writer:
        writer.await_more()
        hand_over(redis, sentrio)
        writer.await_more()
        moves = writer.moves
        hand_over(sentrio, redis)
        writer.await_more()
        assert writer.moves > moves > 0
    with Client(redis) as client, Client(sentrio) as other:
        wait_for_equality(client, other)  # keys may expire meanwhile
        writer.check(client)
        # The client has noticed no more than a pause.
        # Only the first replication needed a full resync.
        assert info(client, "stats")["sync_full"] == "1"
        assert info(other, "stats")["sync_full"] == "0"
