"""A new master has keys during its first move key by key, although it owns no slot yet."""

from __future__ import annotations

from sentrio.node.protocol.slots import key_slot
from sentrio.testing import RouterProcess
from tests.support.clients.wire import OK, Client, call
from tests.support.deployments.clusters import make_managed_cluster

SLOT = key_slot(b"t")


def test_keyspace_wide_commands_include_a_master_without_slots() -> None:
    directives = ("--cluster-allow-replica-migration", "no")
    with make_managed_cluster(2, *directives) as cluster:
        source, target = cluster.form(1).nodes
        with RouterProcess([source]) as router, Client(router) as client:
            assert client("SET", "{t}moved", 1) == OK
            assert client("DBSIZE") == 1
            call(target, "CLUSTER", "SETSLOT", SLOT, "IMPORTING", source.id)
            call(source, "SET", "{t}left", 1)
            call(source, "CLUSTER", "SETSLOT", SLOT, "MIGRATING", target.id)
            call(source, "MIGRATE", target.ip, target.port, "{t}moved", 0, 60_000)
            assert client("DBSIZE") == 2
            assert client("KEYS", "*") == [b"{t}left", b"{t}moved"]
            assert "keys=2," in repr(client("INFO", "keyspace"))
            call(source, "MIGRATE", target.ip, target.port, "{t}left", 0, 60_000)
            assert client("RANDOMKEY") in (b"{t}left", b"{t}moved")

            # A transaction cannot lock a master without slots, and so waits for the move.
            # A script in the router does not ask first who the masters are.
            lock = ("CLUSTER", "TRANSACTION_RO", "id", "TRY", "16384", "", "RELEASE", "")
            assert source.call(*lock)[0] == "UNAVAILABLE"
            client.send("FLUSHALL")
            cluster.wait_until(lambda: router.info()["router_transaction_retries"] != "0")
            for node in (target, source):
                call(node, "CLUSTER", "SETSLOT", SLOT, "NODE", target.id)
            assert client.read() == OK
            assert call(target, "DBSIZE") == 0
