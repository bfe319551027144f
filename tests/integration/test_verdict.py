"""`status`, `top` and `cluster check` give one verdict, which says when no failover is possible."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import pytest
import trio

from sentrio.cluster.operator.observer.health import assess
from sentrio.cluster.operator.observer.observer import DeploymentObserver, observe_once
from sentrio.node.client.address import Address
from sentrio.node.client.login import Credentials
from sentrio.node.system.network import SystemNetwork
from sentrio.testing import (
    SENTRIO,
    Cluster,
    ClusterNode,
    Sentinels,
    ServerProcess,
    scale_timeout,
    wait_until,
)
from tests.support.deployments.servers import node_command

PASSWORD = "secret"
LIMIT = 60.0


def run(cluster: Cluster, *words: str, entry: ClusterNode | None = None) -> tuple[int, Any]:
    command = [*SENTRIO, *words, (entry or cluster.masters[0]).endpoint, "-a", PASSWORD, "--json"]
    done = subprocess.run(
        command, capture_output=True, text=True, check=False, timeout=scale_timeout(LIMIT)
    )
    return done.returncode, json.loads(done.stdout)


def expect(cluster: Cluster, state: str, problem: str = "") -> None:
    """Wait for a verdict, and check that all programs give it."""
    status_code, check_code = {"Healthy": (0, 0), "Degraded": (1, 0), "No failover": (1, 1)}[state]

    def is_reached() -> bool:
        code, document = run(cluster, "status")
        has_problem = problem in " ".join(document["problems"])
        return has_problem and (code, document["state"]) == (status_code, state)

    wait_until(is_reached, f"{state}: {problem}", LIMIT)
    for words, expected in ((["cluster", "check"], check_code), (["top"], 0)):
        code, document = run(cluster, *words)
        assert (code, document["state"]) == (expected, state), document


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(shards=1, replicas=1, sentinels=3, password=PASSWORD) as started:
        yield started


@pytest.mark.long
def test_without_a_quorum(cluster: Cluster) -> None:
    expect(cluster, "Healthy")
    cluster.sentinels[0].kill()
    expect(cluster, "Degraded")
    for sentinel in cluster.sentinels[1:]:
        sentinel.kill()
        expect(cluster, "No failover", "sentinel")


@pytest.mark.long
def test_sentinels_are_found_from_a_node_that_they_do_not_monitor(cluster: Cluster) -> None:
    empty = cluster.add(node_command())

    def has_joined() -> bool:
        cluster.meet(empty)  # a handshake that times out is not repeated
        return len(empty.view().members()) == 3

    wait_until(has_joined, "the new node", LIMIT)
    cluster.wait_for_members(3)
    wait_until(lambda: run(cluster, "status", entry=empty)[1]["healthy"], "the verdict", LIMIT)


@pytest.mark.long
def test_sentinels_with_a_wrong_password_for_the_nodes(cluster: Cluster) -> None:
    for sentinel in cluster.sentinels:
        sentinel.call("SENTINEL", "SET", cluster.service, "auth-pass", "wrong")
    expect(cluster, "No failover", "password")


@pytest.mark.long
def test_without_a_working_replica(cluster: Cluster) -> None:
    (replica,) = (node for node in cluster.nodes if node is not cluster.masters[0])
    replica.kill()
    expect(cluster, "No failover", "no replica is connected")


@pytest.mark.long
def test_a_replica_with_a_wrong_password_for_the_sentinels(cluster: Cluster) -> None:
    (replica,) = (node for node in cluster.nodes if node is not cluster.masters[0])
    replica.call("CONFIG", "SET", "sync-sentinel-pass", "wrong")
    expect(cluster, "No failover", "do not vote")


@pytest.mark.long
def test_sentinels_that_have_lost_their_state(cluster: Cluster) -> None:
    for sentinel in cluster.sentinels:
        sentinel.kill()
    for sentinel in cluster.sentinels:
        kept = ("monitor-cluster", "auth-pass", "down-after-milliseconds")
        lines = [
            line
            for line in sentinel.file.read_text().splitlines()
            if not line.startswith("sentinel ") or (line.split()[1] in kept and "/" not in line)
        ]
        sentinel.file.write_text("\n".join([*lines, ""]))
        sentinel.start()
    expect(cluster, "No failover", "lost their config files")


def compare_observers(
    nodes: Sequence[ServerProcess], *steps: tuple[Callable[[], object], str]
) -> None:
    """Check that an observer that has seen everything agrees with a new one, word for word.

    Each step is a change, and the verdict that must follow it.
    """

    async def enter() -> DeploymentObserver:
        entry = next(Address(*node.address) for node in nodes if node.is_running)
        observer = DeploymentObserver(SystemNetwork(), [entry], Credentials("", PASSWORD), 5.0)
        await observer.enter()
        return observer

    async def await_agreement(old: DeploymentObserver, word: str) -> None:
        deadline = trio.current_time() + scale_timeout(LIMIT)
        while True:
            new = assess(await observe_once(await enter()))
            if new.word == word and new == assess(old.survey):
                return
            assert trio.current_time() < deadline, f"{word}\n{new}\n{assess(old.survey)}"

    async def watch() -> None:
        old = await enter()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(old.run)
            await await_agreement(old, "Healthy")
            for change, word in steps:
                change()
                await await_agreement(old, word)
            nursery.cancel_scope.cancel()

    trio.run(watch)


def test_watching_a_failover_does_not_change_the_verdict(cluster: Cluster) -> None:
    (master,) = cluster.masters
    compare_observers(cluster.nodes, (master.kill, "Degraded"), (master.start, "Healthy"))


@pytest.mark.long
def test_watching_other_faults_does_not_change_the_verdict(cluster: Cluster) -> None:
    (master,), (replica,) = cluster.masters, cluster.replicas
    compare_observers(
        cluster.nodes,
        *((replica.kill, "No failover"), (replica.start, "Healthy")),
        *((master.kill, "Degraded"), (master.start, "Healthy")),
        *((replica.kill, "Degraded"), (replica.start, "Healthy")),
        (cluster.sentinels[0].kill, "Degraded"),
        *((each.kill, "No failover") for each in cluster.sentinels[1:]),
        (master.kill, "Down"),
    )


@pytest.mark.long
def test_watching_does_not_change_the_verdict_outside_a_cluster() -> None:
    with Sentinels(replicas=2, password=PASSWORD) as group:
        master, replica = group.master, group.replicas[0]
        compare_observers(
            group.nodes,
            *((replica.kill, "Degraded"), (replica.start, "Healthy")),
            *((master.kill, "Degraded"), (master.start, "Healthy")),
        )
