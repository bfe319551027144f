"""Plain clients of a router, while masters are killed and slots move."""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Iterator

import pytest

from sentrio.cluster.router.upstream.slot_map import MAX_TOPOLOGY_AGE_NS
from sentrio.node.protocol.slots import key_slot
from sentrio.testing import (
    NODE,
    Cluster,
    ClusterNode,
    RouterProcess,
    ServerProcess,
    scale_timeout,
    wait_until,
)
from tests.plugins.suites import long
from tests.support.clients.plain_clients import Crowd, Execute, use_redis_cli, use_redis_py
from tests.support.clients.wire import OK, Client, Error, call, encode, info
from tests.support.deployments.clusters import (
    NODE_TIMEOUT,
    count_blocked,
    make_managed_cluster,
    pause_writes,
    run_tool,
)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Three masters with a replica each."""
    with make_managed_cluster(6, down_after_ms=2 * NODE_TIMEOUT) as formed:
        yield formed.form(3, {3: 0, 4: 1, 5: 2})


@pytest.fixture(scope="module")
def router(cluster: Cluster) -> Iterator[RouterProcess]:
    with RouterProcess(cluster.nodes, "--router-timeout", "60000") as running:
        yield running


def list_masters(cluster: Cluster) -> list[ClusterNode]:
    return [node for node in cluster.nodes if node.is_master]


def find_replica(cluster: Cluster, master: ClusterNode) -> ClusterNode:
    return next(node for node in cluster.nodes if node.myself().master == master.id)


def promote(cluster: Cluster, replica: ClusterNode) -> None:
    replica.wait_until_synchronized()
    call(replica, "CLUSTER", "FAILOVER")
    cluster.wait_until(lambda: replica.is_master, "the failover")
    cluster.wait_for_agreement()


def move_slots(source: ClusterNode, target: ClusterNode, *, key_by_key: bool = False) -> None:
    outcome = run_tool(
        *("reshard", f"127.0.0.1:{source.port}", "--from", source.id),
        *("--to", target.id, "--slots", "100" if key_by_key else "1000", "--yes"),
        key_by_key=key_by_key,
    )
    assert outcome.code == 0, outcome


@pytest.mark.quick("use_redis_py")
@pytest.mark.parametrize("use", [use_redis_py, long(use_redis_cli)])
def test_planned_changes_cause_no_error(
    cluster: Cluster, router: RouterProcess, use: Callable[[int], Execute]
) -> None:
    """Move slots, and let replicas take over, while clients work."""
    with Crowd(router.port, use) as crowd:
        for key_by_key in (False, True):
            source, target = list_masters(cluster)[:2]
            move_slots(source, target, key_by_key=key_by_key)
            crowd.go_on()
            promote(cluster, next(node for node in cluster.nodes if not node.is_master))
            crowd.go_on()
        assert crowd.uncertain == 0


def test_requests_for_all_masters_follow_a_failover(
    cluster: Cluster, router: RouterProcess
) -> None:
    """A replica refuses FLUSHALL instead of redirecting it. SET must not overtake it then."""
    master = cluster.owner_of(key_slot(b"a"))
    replica = find_replica(cluster, master)
    with Client(router) as client:
        assert client("MSET", "a", 1, "b", 1, "c", 1) == OK
        is_held = pause_writes(master)
        client.send_raw(encode(["FLUSHALL"]) + encode(["SET", "a", "2"]))
        cluster.wait_until(is_held, "the paused FLUSHALL")
        promote(cluster, replica)
        call(master, "CLIENT", "UNPAUSE")
        assert [client.read(), client.read(), client("KEYS", "*")] == [OK, OK, [b"a"]]


def test_replicas_have_the_writes_after_wait(cluster: Cluster, router: RouterProcess) -> None:
    replica = find_replica(cluster, cluster.owner_of(key_slot(b"a")))
    with Client(router) as client, Client(replica) as reader:
        assert reader("READONLY") == OK
        for value in (b"1", b"2", b"3"):
            assert client("MSET", "a", value, "b", value, "c", value) == OK
            assert client("WAIT", 1, 0) == 1
            assert reader("GET", "a") == value
        assert client("WAIT", 2, 50) == 1


@pytest.mark.long
def test_wait_counts_replicas_while_other_clients_keep_writing() -> None:
    """Left alone, a replica acknowledges once a second, and is then behind again at once."""
    with (
        make_managed_cluster(2) as cluster,
        RouterProcess(cluster.form(1, {1: 0}).nodes) as router,
        Client(cluster[0]) as other,
    ):
        cluster[1].wait_until_synchronized()
        for _ in range(20):
            with Client(router) as client:
                assert client("SET", "a", 1) == OK
                client.send("WAIT", 2, int(scale_timeout(0.1) * 1000))
                while not client.has_input():
                    other("INCR", "b")
                assert client.read() == 1


@pytest.mark.long
def test_wait_counts_a_replica_that_is_seconds_behind() -> None:
    """A second WAIT at the master would also wait for the writes since the first."""
    with (
        make_managed_cluster(1) as cluster,
        RouterProcess(cluster.form(1).nodes) as router,
        Client(cluster[0]) as master,
        Client(cluster[0]) as replica,
        Client(router) as client,
    ):

        def is_online() -> bool:
            replica.send("REPLCONF", "ACK", 0)
            return "state=online" in str(info(master))

        def read_number(field: str) -> int:
            return int(info(master)[field])

        replica.send("PSYNC", "?", -1)
        wait_until(is_online)
        assert client("SET", "a", 1) == OK
        client.send("WAIT", 1, 0)
        wait_until(lambda: read_number("blocked_clients") == 1)
        offset, began = read_number("master_repl_offset"), read_number("uptime_in_seconds")
        assert master("SET", "b", 1) == OK
        wait_until(lambda: read_number("uptime_in_seconds") > began + 2)
        replica.send("REPLCONF", "ACK", offset)
        assert client.read() == 1


@pytest.mark.long
def test_a_wait_goes_on_at_the_successor_of_a_killed_master() -> None:
    with make_managed_cluster(2) as cluster, Client(cluster.form(1, {1: 0}).router) as client:
        old, new = cluster.nodes
        assert client("SET", "a", 1) == OK
        client.send("WAIT", 2, 0)
        wait_until(lambda: count_blocked(old) == 1)
        old.kill()
        wait_until(lambda: new.is_master)
        old.start()
        with ServerProcess(NODE, "--replicaof", new.ip, str(new.port)):
            assert client.read() == 2


def test_client_unblock_also_ends_wait_on_the_masters(router: RouterProcess) -> None:
    with Client(router) as client, Client(router) as other:
        number = client("CLIENT", "ID")
        assert isinstance(number, int)
        client.send("WAIT", 5, 0)
        wait_until(lambda: other("CLIENT", "UNBLOCK", number) == 1)
        client.read()
        assert other("RPUSH", "jobs", "first") == 1
        assert client("BLPOP", "jobs", 0) == [b"jobs", b"first"]


@pytest.mark.long
def test_writes_wait_while_a_proxy_answers_for_a_dead_node() -> None:
    """Docker's published ports accept connections, and close them if the container is gone."""
    with make_managed_cluster(1) as cluster, RouterProcess(cluster.form(1).nodes) as router:
        (node,) = cluster.nodes
        with Client(router) as client:
            assert client("SET", "a", "1") == OK
            node.kill()
            with socket.create_server(node.address) as proxy:
                proxy.settimeout(scale_timeout(60))
                proxy.accept()[0].close()  # the router has noticed the loss, and asks for the slots
                client.send("RPUSH", "list", "x")
                for _ in range(20):
                    with proxy.accept()[0] as accepted:
                        assert b"RPUSH" not in accepted.recv(4096)
            node.launch()
            assert client.read() == 1


@pytest.mark.long
def test_idle_router_includes_a_new_master_in_dbsize_and_flushall() -> None:
    with (
        make_managed_cluster(2) as cluster,
        RouterProcess(cluster.form(1).nodes) as router,
        Client(router) as client,
    ):
        client.send_all([b"SET", b"%d" % number, b""] for number in range(1000))
        move_slots(cluster[0], cluster[1])
        cluster.wait_for_agreement()
        time.sleep(MAX_TOPOLOGY_AGE_NS / 1e9)  # for which the router may rely on what it knows
        assert client("DBSIZE") == 1000
        assert client("FLUSHALL") == OK
        assert [call(node, "DBSIZE") for node in cluster.nodes] == [0, 0]


@pytest.mark.long
def test_requests_wait_for_a_master_for_a_limited_time() -> None:
    """Kill a master without a replica. Only the router with a short timeout gives up."""
    with make_managed_cluster(
        3, "--cluster-require-full-coverage", "no", down_after_ms=NODE_TIMEOUT
    ) as cluster:
        cluster.form(3)
        with (
            RouterProcess(cluster.nodes, "--router-timeout", "1000") as router,
            Client(router) as failing,
            RouterProcess(cluster.nodes, "--router-timeout", "600000") as other,
            Client(other) as waiting,
        ):
            victim = cluster.owner_of(key_slot(b"b"))
            assert victim is not cluster.owner_of(key_slot(b"a"))
            for client in (failing, waiting):
                assert client("MSET", "a", "1", "b", "1") == OK
            victim.kill()
            began = time.monotonic()
            for request in (["GET", "b"], ["INCR", "b"], ["MGET", "a", "b"]):
                reply = failing(*request)
                assert isinstance(reply, Error), request
                assert reply.text.startswith(b"CLUSTERDOWN"), request
            assert time.monotonic() - began > 3
            assert failing("GET", "a") == b"1"
            # Requests without keys go to other nodes, for clients and routers that come now, too.
            with RouterProcess(cluster.nodes) as late:
                for _ in range(10):
                    with Client(late) as client:
                        assert client("PUBLISH", "channel", "message") == 0
            waiting.send("RPUSH", "b", "x")
            waiting.send("GET", "a")
            assert not waiting.has_input(1)
            victim.launch()
            assert waiting.read() == 1
            assert waiting.read() == b"1"
            assert failing("LLEN", "b") == 1


@pytest.mark.long
def test_settings_reach_all_nodes_and_missed_nodes_are_logged() -> None:
    """CLUSTER SLOTS leaves out masters without slots, and replicas that are new or have failed."""
    with (
        make_managed_cluster(3) as cluster,
        RouterProcess(cluster.form(1, {1: 0}).nodes) as router,
        Client(router) as client,
    ):
        assert client("ACL", "SETUSER", "app") == OK
        for node in cluster.nodes:
            assert call(node, "ACL", "USERS") == [b"app", b"default"]
        cluster[1].kill()
        assert isinstance(client("SCRIPT", "LOAD", "return 1"), bytes)
        assert isinstance(client("SLOWLOG", "LEN"), int)
        assert "has not reached" not in router.log
        assert client("CONFIG", "RESETSTAT") == OK
        assert f"'config|resetstat' has not reached 127.0.0.1:{cluster[1].port}" in router.log


@pytest.mark.long
def test_frozen_master_without_a_replica_fails_only_its_own_requests() -> None:
    directives = ("--cluster-require-full-coverage", "no")
    with (
        make_managed_cluster(3, *directives, down_after_ms=NODE_TIMEOUT) as cluster,
        RouterProcess(cluster.form(3).nodes, "--router-timeout", "200") as router,
        Client(router) as client,
    ):
        assert client("MSET", "a", 1, "b", 1, "c", 1) == OK
        victim = cluster.owner_of(key_slot(b"c"))
        victim_id = victim.id
        victim.pause()
        try:
            assert client("GET", "c") == Error(b"CLUSTERDOWN Hash slot not served")
            cluster.wait_until(
                lambda: "fail" in cluster[0].view().lines[victim_id].flags, "the verdict"
            )
            for _ in range(10):
                with Client(router) as other:
                    other.send("PUBLISH", "channel", "message")
                    assert other.read() == 0
            assert isinstance(client("SCRIPT", "LOAD", "return 1"), bytes)
            assert isinstance(client("INFO"), bytes)
            assert isinstance(client("DBSIZE"), Error)
        finally:
            victim.resume()
        cluster.wait_until(lambda: client("GET", "c") == b"1", "the return of the master")


@pytest.mark.long
def test_a_node_of_another_cluster_gets_no_requests() -> None:
    """It has taken the address of the only master, which is also the one that the router asks."""
    with (
        make_managed_cluster(1) as cluster,
        make_managed_cluster(1) as other,
        RouterProcess(cluster.form(1).nodes, "--router-timeout", "500") as router,
        Client(router) as client,
    ):
        (node,) = cluster.nodes
        assert client("SET", "a", "1") == OK
        assert call(node, "FLUSHALL") == call(node, "CLUSTER", "RESET", "HARD") == OK
        call(node, "CONFIG", "SET", "sync-sentinels", other.sentinels[0].endpoint)
        other.form(1).meet(node)
        call(node, "CLIENT", "KILL", "TYPE", "normal")
        cluster.wait_until(
            lambda: "belongs to another cluster" in router.log, "the router's warning"
        )
        assert client("SET", "a", "2") == Error(b"CLUSTERDOWN Hash slot not served")
        assert call(node, "DBSIZE") == 0
