"""A client or replica does not read: its output is bounded, and others are not delayed."""

from __future__ import annotations

import contextlib
import os

import pytest

from sentrio.testing import ProxiedPort, ServerProcess, wait_until
from tests.chaos.conftest import StartKind
from tests.chaos.history import Writer
from tests.chaos.scenes import await_link, await_progress, follow, online, stat
from tests.plugins.suites import long
from tests.support.clients.wire import Client, info
from tests.support.deployments.replicas import Traffic, connections_lost, wait_for_equality

WINDOW = 4096
BLOCK = 50_000
SMALL_BACKLOG = ("--repl-backlog-size", "1mb")
LARGE_BACKLOG = ("--repl-backlog-size", "64mb")
HARD = ("--client-output-buffer-limit", "replica", "2mb", "0", "0")
SOFT = ("--client-output-buffer-limit", "replica", "0", "1mb", "1")


def cuts(server: ServerProcess) -> int:
    """Return how many clients the server has disconnected because of output buffer limits."""
    return server.log.count("for overcoming of output buffer limits")


@pytest.mark.long
@pytest.mark.parametrize(
    ("kinds", "limits", "whole"),
    [
        (("ours", "ours", "redis"), (*HARD, *SMALL_BACKLOG), True),
        (("ours", "redis", "ours"), (*SOFT, *LARGE_BACKLOG), False),
        (("redis", "ours", "ours"), (*SOFT, *LARGE_BACKLOG), False),
    ],
)
def test_a_replica_that_falls_behind_is_cut_and_catches_up(
    start: StartKind, kinds: tuple[str, ...], limits: tuple[str, ...], whole: bool
) -> None:
    """It needs a full resync if the backlog no longer has its offset, otherwise a partial one."""
    master = start(kinds[0], *limits)
    steady, slow = (start(kind) for kind in kinds[1:])
    with Client(master) as client, ProxiedPort(master.port, window=WINDOW) as proxy:
        Traffic(client, 95).run(300)
        follow(steady, master)
        follow(slow, proxy)
        await_link(steady, slow)
        wait_until(lambda: online(client) == 2, "both replicas")
        syncs = stat(client, "sync_full")
        with Writer(master, 1) as writer:
            proxy.hold()
            key = 0

            def grow() -> bool:
                nonlocal key
                key += 1
                client("SET", f"large:{key % 50}", os.urandom(BLOCK))
                assert client("WAIT", 1, 0) == 1  # write no faster than the steady replica reads
                return online(client) == 1

            wait_until(grow, "that the slow one is cut")
            memory = info(client, "memory")
            assert int(memory["mem_clients_slaves"]) < 8 << 20
            await_progress(writer.safe, 20)
            proxy.heal()
            wait_until(lambda: online(client) == 2, "that the slow one comes back")
        assert cuts(master) == 1
        assert stat(client, "sync_full") - syncs == whole
        assert stat(client, "sync_partial_ok") == (not whole)
        assert connections_lost(steady) == 0
        assert len(writer.safe) == len(writer.acknowledged)
        with Client(steady) as one, Client(slow) as other:
            wait_for_equality(client, one, other)
            writer.check_complete(other)


@pytest.mark.long
@pytest.mark.parametrize(
    "kinds", [long(("ours", "redis")), long(("redis", "ours")), ("ours", "ours")]
)
def test_clients_that_never_read_do_not_delay_replicas(
    start: StartKind, kinds: tuple[str, str]
) -> None:
    """Neither clients with unread replies nor subscribers with unread messages, on both servers."""
    limits = (
        "--client-output-buffer-limit",
        *["normal", "4mb", "0", "0", "pubsub", "4mb", "0", "0"],
    )
    master, replica = (start(kind, *limits) for kind in kinds)
    follow(replica, master)
    await_link(replica)
    with Client(master) as upper, Writer(master, 1) as writer:
        upper("SET", "large", os.urandom(BLOCK))
        await_progress(writer.safe, 1)
        first = writer.safe[0]
        greedy = [Client(server) for server in (master, replica)]
        unresponsive = [Client(server) for server in (master, replica)]
        for client in unresponsive:
            client("SUBSCRIBE", "news")
        for client in greedy:
            with contextlib.suppress(OSError):  # the server may have disconnected it already
                for _ in range(500):
                    client.send("GET", "large")

        def publish() -> bool:
            upper("PUBLISH", "news", b"x" * BLOCK)
            return cuts(master) == 2 and cuts(replica) == 2

        wait_until(publish, "that all of them are cut")
        await_progress(writer.safe, 20)
        for client in (*greedy, *unresponsive):
            client.close()
    assert writer.failures == 0
    assert writer.safe == [entry for entry in writer.acknowledged if entry >= first]
    assert connections_lost(replica) == 0
    with Client(master) as upper, Client(replica) as lower:
        wait_for_equality(upper, lower)
        writer.check_complete(lower)
