"""Masters are killed under load; writes that WAIT has confirmed survive."""

from __future__ import annotations

import random
from contextlib import ExitStack

import pytest

from sentrio.testing import ProxiedPort, wait_until
from tests.chaos.conftest import StartKind
from tests.chaos.history import Writer
from tests.chaos.scenes import await_link, await_progress, follow, stat
from tests.plugins.suites import long
from tests.support.clients.wire import OK, Client, info
from tests.support.deployments.replicas import offset, wait_for_equality

REIGNS = 3


@pytest.mark.long_except("kinds0-1")
@pytest.mark.parametrize(
    ("kinds", "seed"),
    [
        (("ours", "redis", "ours"), 1),
        long(("redis", "ours", "ours"), 2),
        (("ours", "ours", "ours"), 3),
    ],
)
def test_writes_confirmed_by_wait_survive_promotions(
    start: StartKind, kinds: tuple[str, ...], seed: int
) -> None:
    """The replica with the highest offset is promoted; the other one continues from its backlog."""
    draw = random.Random(seed)
    servers = [start(kind) for kind in kinds]
    master, *replicas = servers
    unconfirmed = Writer(master, 0, "c")  # sends no WAIT, and may lose entries
    writers = [Writer(master, 1, "a"), Writer(master, 1, "b"), unconfirmed]
    with ExitStack() as links, ExitStack() as writing:
        link = links.enter_context(ProxiedPort(master.port))
        for replica in replicas:
            follow(replica, link)
        await_link(*replicas)
        for writer in writers:
            writing.enter_context(writer)
        for reign in range(REIGNS):
            await_progress(writers[0].safe, draw.randrange(50, 200))
            if reign != 1:
                # Writes from now on reach no replica.
                link.hold()
                await_progress(unconfirmed.acknowledged, draw.randrange(20, 100))
            master.kill()
            link.disconnect()
            link.heal()
            offsets = {}
            for replica in replicas:
                with Client(replica) as client:
                    # Only then does the offset include everything that the replica received.
                    await_down(client)
                    offsets[replica] = offset(client)
            heir, other = sorted(replicas, key=lambda replica: -offsets[replica])
            link = links.enter_context(ProxiedPort(heir.port))
            with Client(heir) as client:
                assert client("REPLICAOF", "NO", "ONE") == OK
                follow(other, link)
                for writer in writers:
                    writer.switch(heir)
                await_link(other)
                assert stat(client, "sync_partial_ok") == 1
                # The old master restarts without data and becomes a replica.
                master.start()
                follow(master, link)
                await_link(master)
                for writer in writers:
                    writer.look(client)
            master, replicas = heir, [other, master]
        await_progress(writers[1].safe, 20)
        writing.close()
        clients = [links.enter_context(Client(server)) for server in (master, *replicas)]
        wait_for_equality(*clients)
        for client in clients:
            for writer in writers:
                writer.check(client)


def await_down(replica: Client) -> None:
    """Wait until the replica reports that its link to the master is down."""
    wait_until(lambda: info(replica, "replication")["master_link_status"] == "down", "the loss")
