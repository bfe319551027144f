"""Masters and replicas are stopped for longer than `repl-timeout`, and then continue."""

from __future__ import annotations

import pytest

from sentrio.testing import wait_until
from tests.chaos.conftest import StartKind
from tests.chaos.history import Writer
from tests.chaos.scenes import await_link, await_progress, follow, online, stat
from tests.support.clients.wire import Client, info
from tests.support.deployments.replicas import Traffic, connections_lost, wait_for_equality

TIMEOUT = ("--repl-timeout", "2")


@pytest.mark.long
@pytest.mark.parametrize("kinds", [("ours", "redis"), ("redis", "ours")])
def test_stopped_replica_or_master_resumes_with_a_partial_resync(
    start: StartKind, kinds: tuple[str, str]
) -> None:
    """The other side closes the link; in either case a partial resync follows."""
    master, replica = (start(kind, *TIMEOUT) for kind in kinds)
    with Client(master) as upper, Client(replica) as lower:
        Traffic(upper, 91).run(300)
        follow(replica, master)
        await_link(replica)
        with Writer(master) as writer:
            wait_until(lambda: online(upper) == 1, "the replica")
            with replica.paused():
                wait_until(lambda: online(upper) == 0, "that the master gives up")
                await_progress(writer.acknowledged, 50)
            wait_until(lambda: stat(upper, "sync_partial_ok") >= 1, "that the replica goes on")
            await_link(replica)
            lost = connections_lost(replica)
            with master.paused():
                wait_until(lambda: connections_lost(replica) > lost, "that the replica gives up")
                assert info(lower, "replication")["master_link_status"] == "down"
                writer.look(lower)
            await_link(replica)
            await_progress(writer.acknowledged, 50)
        assert writer.failures == 0
        wait_for_equality(upper, lower)
        writer.check_complete(lower)
        assert stat(upper, "sync_full") == 1
        assert stat(upper, "sync_partial_ok") >= 2
