"""Plain clients of a router, while masters are killed and slots move."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator

import pytest

from sentrio.cluster.machine.slots import key_slot
from tests.clusters import run_tool
from tests.formations import OURS, Cluster, ClusterNode
from tests.plain_clients import Crowd, Execute, use_redis_cli, use_redis_py
from tests.routers import Entrance, Router
from tests.servers import free_port
from tests.wire import OK, Error


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Three masters with a replica each."""
    with Cluster([OURS] * 6) as formed:
        yield formed.form(3, {3: 0, 4: 1, 5: 2})


@pytest.fixture(scope="module")
def router(cluster: Cluster) -> Iterator[Router]:
    with Router(cluster.nodes, "--router-patience", "60000") as running:
        yield running
        assert "Unexpected" not in running.log


def list_masters(cluster: Cluster) -> list[ClusterNode]:
    return [node for node in cluster.nodes if node.is_master]


programs = pytest.mark.parametrize("use", [use_redis_py, use_redis_cli])


@programs
def test_planned_changes_cause_no_error(
    cluster: Cluster, router: Router, use: Callable[[int], Execute]
) -> None:
    """Move slots, and let replicas take over, while clients work."""
    with Crowd(router.port, use) as crowd:
        for how in ([], ["--key-by-key"]):
            source, target = list_masters(cluster)[:2]
            outcome = run_tool(
                *("reshard", f"127.0.0.1:{source.port}", "--from", source.id),
                *("--to", target.id, "--slots", "1000", "--yes", *how),
            )
            assert outcome.code == 0, outcome
            crowd.go_on()
            replica = next(node for node in cluster.nodes if not node.is_master)
            replica.do("CLUSTER", "FAILOVER")
            cluster.wait(lambda replica=replica: replica.is_master, "the failover")
            cluster.await_agreement()
            crowd.go_on()
        assert crowd.uncertain == 0


@programs
def test_a_killed_master_costs_only_the_writes_in_flight(
    cluster: Cluster, router: Router, use: Callable[[int], Execute]
) -> None:
    with Crowd(router.port, use) as crowd:
        for _ in range(2):
            victim = list_masters(cluster)[0]
            victim.kill()
            crowd.go_on()
            victim.launch()
            victim.await_ready()
            cluster.await_agreement()
            cluster.await_synchronized(victim)
            crowd.go_on()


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
        cluster.add(OURS, "--router-port", str(port), "--router-patience", "600000")
        cluster.form(3)
        with (
            Router(cluster.nodes, "--router-patience", "1000") as router,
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
