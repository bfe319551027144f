"""Plain clients of a router, while masters are killed and slots move."""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Iterator

import pytest

from sentrio.cluster.machine.slots import key_slot
from sentrio.cluster.router.dispatcher import FRESH_NS
from sentrio.testing import scale_timeout
from tests.clusters import run_tool
from tests.formations import OURS, Cluster, ClusterNode
from tests.plain_clients import Crowd, Execute, use_redis_cli, use_redis_py
from tests.routers import Entrance, Router
from tests.servers import free_port
from tests.suites import long
from tests.wire import OK, Error, encode


@pytest.fixture(scope="module")
def port() -> int:
    """Return the port at which the last node is a router."""
    return free_port()


@pytest.fixture(scope="module")
def cluster(port: int) -> Iterator[Cluster]:
    """Three masters with a replica each."""
    with Cluster([OURS] * 5) as formed:
        formed.add(OURS, "--router-port", str(port), "--router-timeout", "60000")
        yield formed.form(3, {3: 0, 4: 1, 5: 2})


@pytest.fixture(scope="module")
def router(cluster: Cluster) -> Iterator[Router]:
    with Router(cluster.nodes, "--router-timeout", "60000") as running:
        yield running
        assert "Unexpected" not in running.log


def list_masters(cluster: Cluster) -> list[ClusterNode]:
    return [node for node in cluster.nodes if node.is_master]


def find_replica(cluster: Cluster, master: ClusterNode) -> ClusterNode:
    return next(node for node in cluster.nodes if node.myself().master == master.id)


def promote(cluster: Cluster, replica: ClusterNode) -> None:
    cluster.await_synchronized(replica)
    replica.do("CLUSTER", "FAILOVER")
    cluster.wait(lambda: replica.is_master, "the failover")
    cluster.await_agreement()


def move_slots(source: ClusterNode, target: ClusterNode, *options: str) -> None:
    outcome = run_tool(
        *("reshard", f"127.0.0.1:{source.port}", "--from", source.id),
        *("--to", target.id, "--slots", "1000", "--yes", *options),
    )
    assert outcome.code == 0, outcome


def kill_and_restart(cluster: Cluster, victim: ClusterNode, crowd: Crowd) -> None:
    victim.kill()
    crowd.go_on()
    victim.launch()
    victim.await_ready()
    cluster.await_agreement()
    cluster.await_synchronized(victim)
    crowd.go_on()


programs = pytest.mark.parametrize("use", [use_redis_py, long(use_redis_cli)])


@programs
def test_planned_changes_cause_no_error(
    cluster: Cluster, router: Router, use: Callable[[int], Execute]
) -> None:
    """Move slots, and let replicas take over, while clients work."""
    with Crowd(router.port, use) as crowd:
        for how in ([], ["--key-by-key"]):
            source, target = list_masters(cluster)[:2]
            move_slots(source, target, *how)
            crowd.go_on()
            promote(cluster, next(node for node in cluster.nodes if not node.is_master))
            crowd.go_on()
        assert crowd.uncertain == 0


@programs
def test_a_killed_master_costs_only_the_writes_in_flight(
    cluster: Cluster, router: Router, use: Callable[[int], Execute]
) -> None:
    with Crowd(router.port, use) as crowd:
        for _ in range(2):
            kill_and_restart(cluster, list_masters(cluster)[0], crowd)


def test_the_port_of_a_node_outlasts_moves_and_kills(cluster: Cluster, port: int) -> None:
    """The node itself is a replica, a master that gives and takes slots, and a replica again."""
    host = cluster.nodes[-1]
    with Crowd(port) as crowd:
        if not host.is_master:
            promote(cluster, host)
            crowd.go_on()
        other = next(node for node in list_masters(cluster) if node is not host)
        for source, target, how in ((host, other, []), (other, host, ["--key-by-key"])):
            move_slots(source, target, *how)
            crowd.go_on()
        promote(cluster, find_replica(cluster, host))
        crowd.go_on()
        assert crowd.uncertain == 0
        kill_and_restart(cluster, other, crowd)


def test_requests_for_all_masters_follow_a_failover(cluster: Cluster, router: Router) -> None:
    """A replica refuses FLUSHALL instead of redirecting it. SET must not overtake it then."""
    master = cluster.master_of(key_slot(b"a"))
    replica = find_replica(cluster, master)
    with router.connect() as client:
        assert client("MSET", "a", 1, "b", 1, "c", 1) == OK
        master.do("CLIENT", "PAUSE", 600_000, "WRITE")
        client.send_raw(encode(["FLUSHALL"]) + encode(["SET", "a", "2"]))
        cluster.wait(master.count_blocked, "the paused FLUSHALL")
        promote(cluster, replica)
        master.do("CLIENT", "UNPAUSE")
        assert [client.read(), client.read(), client("KEYS", "*")] == [OK, OK, [b"a"]]


def test_replicas_have_the_writes_after_wait(cluster: Cluster, router: Router) -> None:
    """The first time, the writes have taken shared connections, and later the client's own."""
    replica = find_replica(cluster, cluster.master_of(key_slot(b"a")))
    with router.connect() as client, replica.connect() as reader:
        assert reader("READONLY") == OK
        for value in (b"1", b"2", b"3"):
            assert client("MSET", "a", value, "b", value, "c", value) == OK
            assert client("WAIT", 1, 0) == 1
            assert reader("GET", "a") == value
        assert client("WAIT", 2, 50) == 1


def test_writes_wait_while_a_proxy_answers_for_a_dead_node() -> None:
    """Docker's published ports accept connections, and close them if the container is gone."""
    with Cluster([OURS]) as cluster, Router(cluster.form(1).nodes) as router:
        (node,) = cluster.nodes
        with router.connect() as client:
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


def test_an_idle_router_asks_a_new_master_too() -> None:
    with (
        Cluster([OURS] * 2) as cluster,
        Router(cluster.form(1).nodes) as router,
        router.connect() as client,
    ):
        client.send_all([b"SET", b"%d" % number, b""] for number in range(1000))
        move_slots(cluster[0], cluster[1])
        cluster.await_agreement()
        time.sleep(FRESH_NS / 1e9)  # for which the router may rely on what it knows
        assert client("DBSIZE") == 1000
        assert client("FLUSHALL") == OK
        assert [node.do("DBSIZE") for node in cluster.nodes] == [0, 0]


def test_a_frozen_master_is_left(cluster: Cluster, router: Router) -> None:
    with Crowd(router.port) as crowd:
        victim = list_masters(cluster)[0]
        victim.process_stopped(True)
        try:
            crowd.go_on()
        finally:
            victim.process_stopped(False)
        cluster.await_agreement()
        crowd.go_on()


def test_requests_wait_for_a_master_for_a_limited_time() -> None:
    """Kill a master without a replica. A hasty router gives up, and one of a node does not."""
    port = free_port()
    with Cluster([OURS] * 2, directives=("--cluster-require-full-coverage", "no")) as cluster:
        cluster.add(OURS, "--router-port", str(port), "--router-timeout", "600000")
        cluster.form(3)
        with (
            Router(cluster.nodes, "--router-timeout", "1000") as router,
            router.connect() as hasty,
            Entrance(port).connect() as patient,
        ):
            victim = cluster.master_of(key_slot(b"b"))
            assert victim is not cluster.master_of(key_slot(b"a"))
            for client in (hasty, patient):
                assert client("MSET", "a", "1", "b", "1") == OK
            victim.kill()
            began = time.monotonic()
            for request in (["GET", "b"], ["INCR", "b"], ["MGET", "a", "b"]):
                reply = hasty(*request)
                assert isinstance(reply, Error), request
                assert reply.text.startswith(b"CLUSTERDOWN"), request
            assert time.monotonic() - began > 3
            assert hasty("GET", "a") == b"1"
            # Requests without keys go to other nodes, for clients and routers that come now, too.
            with Router(cluster.nodes) as late:
                for _ in range(10):
                    with late.connect() as client:
                        assert client("PUBLISH", "channel", "message") == 0
            patient.send("RPUSH", "b", "x")
            patient.send("GET", "a")
            assert not patient.has_input(1)
            victim.launch()
            assert patient.read() == 1
            assert patient.read() == b"1"
            assert hasty("LLEN", "b") == 1


def test_settings_reach_all_nodes_or_the_log() -> None:
    """CLUSTER SLOTS leaves out masters without slots, and replicas that are new or have failed."""
    with (
        Cluster([OURS] * 3) as cluster,
        Router(cluster.form(1, {1: 0}).nodes) as router,
        router.connect() as client,
    ):
        assert client("ACL", "SETUSER", "app") == OK
        for node in cluster.nodes:
            assert node.do("ACL", "USERS") == [b"app", b"default"]
        cluster[1].kill()
        assert isinstance(client("SCRIPT", "LOAD", "return 1"), bytes)
        assert isinstance(client("SLOWLOG", "LEN"), int)
        assert "has not reached" not in router.log
        assert client("CONFIG", "SET", "timeout", 0) == OK
        assert f"'config|set' has not reached 127.0.0.1:{cluster[1].port}" in router.log


def test_a_frozen_master_without_a_replica_is_given_up() -> None:
    directives = ("--cluster-require-full-coverage", "no")
    with (
        Cluster([OURS] * 3, directives=directives) as cluster,
        Router(cluster.form(3).nodes, "--router-timeout", "200") as router,
        router.connect() as client,
    ):
        assert client("MSET", "a", 1, "b", 1, "c", 1) == OK
        victim = cluster.master_of(key_slot(b"c"))
        victim_id = victim.id
        victim.process_stopped(True)
        try:
            assert client("GET", "c") == Error(b"CLUSTERDOWN Hash slot not served")
            cluster.wait(lambda: "fail" in cluster[0].rows()[victim_id].flags, "the verdict")
            for _ in range(10):
                with router.connect() as other:
                    other.send("PUBLISH", "channel", "message")
                    assert other.read() == 0
            assert isinstance(client("SCRIPT", "LOAD", "return 1"), bytes)
            assert isinstance(client("INFO"), bytes)
            assert isinstance(client("DBSIZE"), Error)
        finally:
            victim.process_stopped(False)
        cluster.wait(lambda: client("GET", "c") == b"1", "the return of the master")


def test_a_node_of_another_cluster_gets_no_requests() -> None:
    """It has taken the address of the only master, which is also the one that the router asks."""
    with (
        Cluster([OURS]) as cluster,
        Router(cluster.form(1).nodes, "--router-timeout", "500") as router,
        router.connect() as client,
    ):
        (node,) = cluster.nodes
        assert client("SET", "a", "1") == OK
        assert node.do("FLUSHALL") == node.do("CLUSTER", "RESET", "HARD") == OK
        node.do("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        cluster.await_agreement()
        node.do("CLIENT", "KILL", "TYPE", "normal")
        cluster.wait(lambda: "belongs to another cluster" in router.log, "the router's warning")
        assert client("SET", "a", "2") == Error(b"CLUSTERDOWN Hash slot not served")
        assert node.do("DBSIZE") == 0
