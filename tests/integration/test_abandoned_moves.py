"""The source finishes a key-by-key move that a tool has left, without synchronous replication."""

from __future__ import annotations

from typing import Final

import pytest

from sentrio.node.protocol.slots import key_slot
from sentrio.testing import ClusterNode
from tests.support.clients.wire import call
from tests.support.deployments.clusters import make_managed_cluster

SLOT: Final = key_slot(b"b")  # of the first master
KEYS: Final = [b"{b}%d" % number for number in range(700)]  # more than one MIGRATE takes
DIRECTIVES: Final = ("--cluster-allow-replica-migration", "no")


def abandon_move(source: ClusterNode, target: ClusterNode) -> None:
    """Fill the slot, open it, and move one key."""
    call(source, "CONFIG", "SET", "cluster-open-slot-timeout", 100)
    call(source, "MSET", *[word for key in KEYS for word in (key, key)])
    call(target, "CLUSTER", "SETSLOT", SLOT, "IMPORTING", source.id)
    call(source, "CLUSTER", "SETSLOT", SLOT, "MIGRATING", target.id)
    call(source, "MIGRATE", target.ip, target.port, KEYS[0], 0, 60_000, "AUTH", "sesame")


@pytest.mark.long
@pytest.mark.parametrize("secret", ["", "bus"])
def test_a_move_to_a_new_master_is_finished_with_the_nodes_login(secret: str) -> None:
    with make_managed_cluster(2, *DIRECTIVES, password="sesame", secret=secret) as cluster:
        source, target = cluster.form(1).nodes
        abandon_move(source, target)
        # A lock on the whole shard has to wait for a target without slots.
        lock = ("CLUSTER", "TRANSACTION_RO", "id", "TRY", "16384", "", "RELEASE", "")
        cluster.wait_until(lambda: source.call(*lock)[0] != "UNAVAILABLE", "the lock")
        assert (source.call("KEYS", "*"), len(target.call("KEYS", "*"))) == ([], len(KEYS))
