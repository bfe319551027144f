"""Sentinels of shards with synchronous replication tell a dead master from a slow one."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

import pytest

from sentrio.testing import Cluster, Sentinels, ServerProcess
from sentrio.testing.outages import kill_all
from tests.support.deployments.servers import node_command, sentinel_command

NEVER_MS = 3_600_000  # a failover that waited for a timeout would not happen within a test


@pytest.fixture(scope="module")
def group() -> Iterator[Sentinels]:
    with Sentinels.of([node_command()] * 3, sync_replication=True) as group:
        yield group.form().monitor(
            [sentinel_command()] * 3, down_after_ms=NEVER_MS, failover_timeout_ms=NEVER_MS
        )


def is_replaced(group: Sentinels, old: ServerProcess) -> bool:
    return group.master is not old


def test_killed_masters_are_replaced_without_a_timeout(group: Sentinels) -> None:
    for count in (1, 2):
        old = group.master
        assert old.call("INCR", "kills") == count
        old.kill()
        group.wait_until(partial(is_replaced, group, old), "a new master")
        old.start()  # as a master, by its config file
        group.wait_until_healthy()
    assert group.master.call("INCR", "kills") == 3


def test_sentinels_follow_a_promotion_that_none_of_them_has_led(group: Sentinels) -> None:
    old, new = group.master, group.replicas[0]
    old.call("SET", "kept", 1)
    new.call("REPLICAOF", "NO", "ONE")
    group.wait_until_healthy()
    assert group.master is new
    assert new.call("INCR", "kept") == 2
    line = f"replicaof {new.ip} {new.port}"
    group.wait_until(lambda: line in old.configure().read_text(), "the persisted role")
    group.wait_until(lambda: "replicaof" not in new.configure().read_text(), "the persisted role")


def test_two_killed_masters_of_three_are_replaced_without_a_timeout() -> None:
    cluster = Cluster.of([node_command()] * 5)
    with cluster.with_sentinels(down_after_ms=NEVER_MS, failover_timeout_ms=NEVER_MS):
        cluster.form(3, {3: 0, 4: 1})
        keys = {"b": cluster[3], "c": cluster[4]}  # in the first and second third of the slots
        cluster[0].call("SET", "b", 1)
        cluster[1].call("SET", "c", 1)
        kill_all(cluster.nodes[:2])
        cluster.wait_until(
            lambda: all(node.info("replication")["role"] == "master" for node in keys.values()),
            "two new masters",
        )
        assert [node.call("INCR", key) for key, node in keys.items()] == [2, 2]
