"""Sentinels monitor a managed cluster, and refuse a plain one."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

import pytest

from sentrio.testing import Cluster, ClusterNode, SentinelProcess, ServerProcess, free_port
from tests.conftest import require_oracle
from tests.support.clients.wire import OK, Client, Error, call
from tests.support.deployments.sentinels import (
    DOWN_AFTER,
    NAME,
    fields,
    find_leaders,
    monitored_cluster,
    wait_for_cluster,
)
from tests.support.deployments.servers import node_command, sentinel_command


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Three masters with a replica each. Each test leaves the cluster healthy."""
    with monitored_cluster(3) as formed:
        yield formed


def follows(node: ClusterNode, master: str) -> bool:
    """Return whether a node reports that it is a replica of the node with the ID ``master``."""
    return node.myself().master == master


def name_shard(cluster: Cluster, master: ClusterNode) -> str:
    """Return the name that the first sentinel has for a master's shard."""
    return {port: name for name, port in find_leaders(cluster.sentinels[0]).items()}[master.port]


def find_replica(cluster: Cluster, master: ClusterNode) -> ClusterNode:
    """Return a running node that considers itself a replica of the master."""
    return next(node for node in cluster.nodes if node.is_running and follows(node, master.id))


def fail_over(cluster: Cluster, victims: list[ClusterNode]) -> None:
    """Kill masters at the same time; each must be replaced by its replica, and then follow it."""
    names = {victim.name: name_shard(cluster, victim) for victim in victims}
    heirs = {victim.name: find_replica(cluster, victim) for victim in victims}
    ids = {victim.name: victim.id for victim in victims}
    for victim in victims:
        victim.kill()
    wait_for_cluster(cluster)
    for victim in victims:
        for sentinel in cluster.sentinels:
            assert find_leaders(sentinel)[names[victim.name]] == heirs[victim.name].port
            address = call(sentinel, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", names[victim.name])
            assert address == [b"127.0.0.1", b"%d" % heirs[victim.name].port]
    for victim in victims:
        victim.launch()

    def has_returned(victim: ClusterNode, heir: str) -> bool:
        return follows(victim, heir) and victim.id == ids[victim.name]

    for victim in victims:
        victim.wait_until_ready()
        heir = heirs[victim.name].id
        cluster.wait_until(partial(has_returned, victim, heir), "the old master, with its ID")

    def is_watched() -> bool:
        for sentinel in cluster.sentinels:
            shards = sentinel.describe_shards(NAME)
            for victim in victims:
                replicas = shards[names[victim.name]]["replicas"]
                known = [r for r in replicas if int(r["port"]) == victim.port]
                if [(r["id"], r["flags"]) for r in known] != [(ids[victim.name], "slave")]:
                    return False
        return True

    cluster.wait_until(is_watched, "the old masters as replicas at all sentinels")
    for victim in victims:
        victim.wait_until_synchronized()
    wait_for_cluster(cluster)


def test_sentinel_commands_describe_the_cluster(cluster: Cluster) -> None:
    first = fields(call(cluster.sentinels[0], "SENTINEL", "CLUSTER", NAME))
    assert (first["name"], first["num-shards"], first["num-nodes"]) == (NAME, 3, 6)
    assert first["slots-covered"] == 16384
    assert first["num-other-sentinels"] == 2
    for name, shard in cluster.sentinels[1].describe_shards(NAME).items():
        assert name.startswith(f"{NAME}/")
        assert len(shard["replicas"]) == 1
        row = fields(call(cluster.sentinels[1], "SENTINEL", "MASTER", name))
        assert row["cluster"] == NAME
        assert row["node-id"] == shard["master"]["id"]
        assert row["down-after-milliseconds"] == str(DOWN_AFTER)
    reply = call(cluster.sentinels[2], "SENTINEL", "CKQUORUM", NAME)
    assert reply == call(cluster.sentinels[2], "SENTINEL", "CKQUORUM", name)
    with Client(cluster.sentinels[0]) as client:
        assert client("SENTINEL", "CLUSTER", "other") == Error(
            b"ERR No such cluster with that name"
        )
        assert client("SENTINEL", "REMOVE", name) == Error(
            b"ERR A single shard cannot be removed. Remove its cluster instead"
        )


@pytest.mark.quick
def test_a_master_is_killed(cluster: Cluster) -> None:
    fail_over(cluster, [cluster.owner_of(0)])


def test_sentinels_follow_external_failovers_and_slot_moves(cluster: Cluster) -> None:
    """The sentinels follow a failover and moves of slots that they did not start."""
    old = cluster.owner_of(8000)
    name = name_shard(cluster, old)
    new = find_replica(cluster, old)
    call(new, "CLUSTER", "FAILOVER")
    cluster.wait_until(
        lambda: all(find_leaders(s)[name] == new.port for s in cluster.sentinels),
        "the new master at all sentinels",
    )
    wait_for_cluster(cluster)
    target = cluster.owner_of(0)
    before = cluster.sentinels[0].describe_shards(NAME)[name]["slots-count"]
    for slot in range(8000, 8010):
        call(target, "CLUSTER", "SETSLOT", slot, "IMPORTING", new.id)
        call(new, "CLUSTER", "SETSLOT", slot, "MIGRATING", target.id)
        call(target, "CLUSTER", "SETSLOT", slot, "NODE", target.id)
        call(new, "CLUSTER", "SETSLOT", slot, "NODE", target.id)
    cluster.wait_until(
        lambda: all(
            s.describe_shards(NAME)[name]["slots-count"] == before - 10 for s in cluster.sentinels
        ),
        "the moved slots at all sentinels",
    )
    wait_for_cluster(cluster)


def test_failover_on_request(cluster: Cluster) -> None:
    """A healthy master hands over by a manual failover, and becomes a replica."""
    old = cluster.owner_of(0)
    name = name_shard(cluster, old)
    new = find_replica(cluster, old)
    known = len(cluster.sentinels[0].log)
    assert call(cluster.sentinels[0], "SENTINEL", "FAILOVER", name) == OK
    cluster.wait_until(lambda: old.myself().master == new.id, "the handover")
    wait_for_cluster(cluster)
    told = cluster.sentinels[0].log[known:]
    assert "+handover-sent" in told
    assert "+takeover-sent" not in told


@pytest.mark.long
def test_a_node_at_another_address_is_the_same_one(cluster: Cluster) -> None:
    master = cluster.owner_of(0)
    replica = find_replica(cluster, master)
    name = name_shard(cluster, master)
    node_id = replica.id
    replica.kill()
    replica.port = free_port()
    replica.start()

    def is_known() -> bool:
        for sentinel in cluster.sentinels:
            known = sentinel.describe_shards(NAME)[name]["replicas"]
            if [(r["id"], int(r["port"]), r["flags"]) for r in known] != [
                (node_id, replica.port, "slave")
            ]:
                return False
        return True

    cluster.wait_until(is_known, "the replica at its new address")
    replica.wait_until_synchronized()
    wait_for_cluster(cluster)
    # The replica can be promoted at its new address.
    fail_over(cluster, [master])


def test_sentinel_monitors_a_standalone_master_and_a_cluster(cluster: Cluster) -> None:
    sentinel = cluster.sentinels[0]
    with ServerProcess(node_command()) as server, Client(sentinel) as client:
        assert client("SENTINEL", "MONITOR", "single", "127.0.0.1", server.port, 1) == OK
        assert client("SENTINEL", "MONITOR", NAME, "127.0.0.1", server.port, 1) == Error(
            b"ERR Duplicate master name."
        )
        role = client("ROLE")
        assert isinstance(role, list)
        assert isinstance(role[1], list)
        names = [name.decode() for name in role[1] if isinstance(name, bytes)]
        assert sorted(names) == sorted(["single", *find_leaders(sentinel)])
        assert client("SENTINEL", "SET", NAME, "failover-timeout", 6000) == OK
        for name in find_leaders(sentinel):
            row = fields(client("SENTINEL", "MASTER", name))
            assert row["failover-timeout"] == "6000"
        assert client("SENTINEL", "REMOVE", "single") == OK
    wait_for_cluster(cluster)


def test_cluster_can_be_removed_and_monitored_again(cluster: Cluster) -> None:
    sentinel = cluster.sentinels[1]
    before = find_leaders(sentinel)
    with Client(sentinel) as client:
        assert client("SENTINEL", "REMOVE", NAME) == OK
        assert client("SENTINEL", "MASTERS") == []
        assert client("SENTINEL", "CLUSTERS") == []
        entry = cluster[5].port
        assert client("SENTINEL", "MONITOR-CLUSTER", "a/b", "127.0.0.1", entry, 2) == Error(
            b"ERR The name of a cluster cannot contain '/'."
        )
        assert client("SENTINEL", "MONITOR-CLUSTER", NAME, "127.0.0.1", entry, 2) == OK
        assert client("SENTINEL", "SET", NAME, "down-after-milliseconds", DOWN_AFTER) == OK
    wait_for_cluster(cluster)
    assert find_leaders(sentinel) == before


def test_a_plain_cluster_is_not_monitored() -> None:
    with Cluster.of([require_oracle()]) as plain:
        statement = f"monitor-cluster {NAME} {plain[0].ip} {plain[0].port} 1"
        with SentinelProcess(sentinel_command(), [statement]) as sentinel:
            plain.wait_until(lambda: "belongs to a plain cluster" in sentinel.log, "the warning")
            assert "status=unknown" in sentinel.info("sentinel")["cluster0"]
            with Client(sentinel) as client:
                refusal = client("SENTINEL", "CKQUORUM", NAME)
            assert isinstance(refusal, Error)
            assert "sentrio migrate" in str(refusal)
