"""A deployment that replicates asynchronously is switched over to synchronous replication.

The steps are those of `docs/how-to/by-hand.md`.
"""

from __future__ import annotations

from contextlib import closing, suppress
from typing import Any

import pytest
import redis

from sentrio.node.client.errors import ErrorReply
from sentrio.node.consensus.codec import encode
from sentrio.node.protocol.peer_version import GREETING
from sentrio.node.replication.sync.introduction import Introduction
from sentrio.node.replication.sync.protocol.record import InSyncMember
from sentrio.testing import (
    NODE,
    SENTINEL,
    Sentinels,
    ServerProcess,
    wait_until,
)
from sentrio.testing.in_sync import make_directives
from tests.plugins.suites import long
from tests.support.clients.background import Background


class Writer(Background):
    """Adds numbers to a set, and remembers those that were acknowledged."""

    def __init__(self, client: Any) -> None:
        super().__init__()
        self.acknowledged: list[int] = []
        self._client = client

    def run(self) -> None:
        number = 0
        while not self.stopping.wait(0.002):
            number += 1
            with suppress(redis.RedisError):
                self._client.sadd("numbers", number)
                self.acknowledged.append(number)

    def wait_for_more(self) -> None:
        """Wait until further writes have been acknowledged."""
        wanted = len(self.acknowledged) + 20
        wait_until(lambda: len(self.acknowledged) >= wanted, "further writes")


def switch_on(group: Sentinels, node: ServerProcess) -> None:
    """Switch a running node over."""
    directives = make_directives(group.sentinels, group.service, "")
    node.call("CONFIG", "SET", *(word for pair in directives.items() for word in pair))
    node.call("CONFIG", "REWRITE")


def edit_config(group: Sentinels, node: ServerProcess) -> None:
    """Switch a node over at its next start."""
    directives = make_directives(group.sentinels, group.service, "")
    node.configure(*(f'{name} "{value}"' for name, value in directives.items()))


def hand_over(group: Sentinels) -> None:
    """Let the master and its replica change places, without losing a write."""
    old = group.master
    group.sentinels[0].call("SENTINEL", "FAILOVER", group.service, "COORDINATED")
    wait_until(lambda: group.master is not old, "a new master")
    group.wait_until_healthy()


@pytest.mark.parametrize("restarts", [True, long(False)])
def test_rolling_switchover_loses_no_writes(restarts: bool) -> None:
    """With ``restarts``, as in an upgrade: each process starts from its asynchronous files."""
    with Sentinels(replicas=1, sync_replication=False) as group:
        old, (new,) = group.master, group.replicas
        with Writer(group.client()) as writer:
            for sentinel in group.sentinels if restarts else ():
                sentinel.restart()
                group.wait_until_healthy()
            for node in (new, old):
                writer.wait_for_more()
                if not restarts:
                    switch_on(group, node)
                else:
                    if node is old:
                        hand_over(group)
                    edit_config(group, node)
                    node.restart()
                group.wait_until_healthy()
            writer.wait_for_more()
            master = group.master
            assert master is (new if restarts else old)
            assert master.info()["sync_guarantee"] == "replicas"
            master.kill()
            group.wait_until_healthy()
            writer.wait_for_more()
        found = set(map(int, group.master.call("SMEMBERS", "numbers")))
        assert set(writer.acknowledged) - found == set()


def test_a_replica_in_its_handshake_does_not_stay_asynchronous() -> None:
    introduction = encode(Introduction("sentrio", InSyncMember("node", "run", "name"), None, False))
    with (
        Sentinels.of([NODE], sync_replication=True) as shop,
        closing(shop.access.connect(*shop[0].address)) as replica,
    ):
        replica.call(*GREETING)
        assert replica.call("REPLCONF", "in-sync", introduction) == "ASYNC"
        shop.monitor([SENTINEL])
        with pytest.raises(ErrorReply, match="LOADING"):
            replica.call("PSYNC", "?", "-1")
