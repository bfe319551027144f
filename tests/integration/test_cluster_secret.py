"""`cluster-secret` on real processes: who is kept out, and changing it under load."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator

import pytest

from sentrio.cluster.protocol.message import MEET, Packet, encode
from sentrio.testing import Cluster, ClusterNode, scale_timeout, wait_until
from tests.conftest import require_oracle
from tests.support.clients.wire import Client, log_in
from tests.support.deployments.clusters import OURS, REAL, Books, make_cluster
from tests.support.deployments.servers import node_command

FAILURES = "total_cluster_links_auth_failures"


def count_failures(node: ClusterNode) -> int:
    return int(node.cluster_info().get(FAILURES, 0))


def set_secret(node: ClusterNode, secret: str, previous: str = "", optional: str = "no") -> None:
    node.call(
        *("CONFIG", "SET", "cluster-secret", secret, "cluster-previous-secret", previous),
        *("cluster-secret-optional", optional),
    )


def wait_for_links(cluster: Cluster) -> None:
    """Wait until a message from each node has reached all others, over its current links."""
    with contextlib.ExitStack() as stack:
        for node in cluster.nodes:
            stack.enter_context(log_in(node))("SUBSCRIBE", "news")
        for sender in cluster.nodes:
            others = [node for node in cluster.nodes if node is not sender and node.is_ours]
            before = {node: count_messages(node) for node in others}

            def arrives(sender: ClusterNode = sender, old: dict[ClusterNode, int] = before) -> bool:
                sender.call("PUBLISH", "news", "hello")
                return all(count_messages(node) > count for node, count in old.items())

            wait_until(arrives, "a message that reaches all nodes")


def count_messages(node: ClusterNode) -> int:
    return int(node.cluster_info().get("cluster_stats_messages_publish_received", 0))


@pytest.fixture(scope="module")
def closed() -> Iterator[Cluster]:
    with Cluster.of([node_command()] * 2, "--cluster-secret", "ours") as cluster:
        yield cluster.form(2)


@pytest.mark.parametrize(
    ("directives", "reason", "own_reason"),
    [
        ([], "it has no cluster-secret", "it has a cluster-secret, unlike this node"),
        (["--cluster-secret", "guess"], "it has another cluster-secret", "it has another"),
    ],
)
def test_a_node_without_the_secret_cannot_join(
    closed: Cluster, directives: list[str], reason: str, own_reason: str
) -> None:
    member = closed.nodes[0]
    before = count_failures(member)
    with Cluster.of([node_command()], *directives) as others:
        (intruder,) = others.nodes
        assert (FAILURES in intruder.cluster_info()) == bool(directives)
        intruder.call("CLUSTER", "MEET", member.ip, member.port, member.bus_port)
        member.call("CLUSTER", "MEET", intruder.ip, intruder.port, intruder.bus_port)
        wait_until(lambda: count_failures(member) >= before + 6, "several attempts")
        wait_until(lambda: own_reason in intruder.log, "the intruder's own warning")
        assert count_failures(intruder)
        assert len(intruder.view().members()) == 1
        assert len(member.view().members()) == 2
        assert "Bad message" not in intruder.log
    line = f"failed: {reason}. If it is a node of this cluster, give both nodes the same"
    assert member.log.count(line) == 1


def test_a_plain_packet_gets_no_answer(closed: Cluster) -> None:
    member = closed.nodes[1]
    packet = Packet(MEET, "a" * 40)
    packet.port, packet.bus_port = 1, 2
    with socket.create_connection((member.ip, member.bus_port), scale_timeout(10)) as link:
        link.sendall(encode(packet))
        with contextlib.suppress(ConnectionResetError):
            assert link.recv(100) == b""
    assert len(member.view().lines) == 2


def test_large_messages_arrive(closed: Cluster) -> None:
    message = bytes(range(256)) * 20_000
    with Client(closed.nodes[0]) as publisher, Client(closed.nodes[1]) as subscriber:
        subscriber("SUBSCRIBE", "news")
        for _ in range(3):
            publisher("PUBLISH", "news", message)
        for _ in range(3):
            assert subscriber.read() == [b"message", b"news", message]


def test_the_secret_stays_out_of_the_slow_log(closed: Cluster) -> None:
    node = closed.nodes[0]
    node.call("CONFIG", "SET", "slowlog-log-slower-than", "0")
    set_secret(node, "ours", "former")
    logged = str(node.call("SLOWLOG", "GET"))
    assert "cluster-previous-secret" in logged
    assert "ours" not in logged
    assert "former" not in logged


@pytest.mark.long
def test_closing_rotating_and_opening_one_node_at_a_time() -> None:
    passes: list[tuple[str, ...]] = [("old", "", "yes"), ("old",), ("old", "new"), ("new", "old")]
    passes += [("new",), ("new", "", "yes"), ("",)]
    with make_cluster([OURS] * 3) as cluster:
        cluster.form(3)
        with Books(cluster.nodes) as books:
            for settings in passes:
                for node in cluster.nodes:
                    set_secret(node, *settings)
                    wait_for_links(cluster)
        books.audit(cluster.nodes)
        for node in cluster.nodes:
            assert "Cluster state changed: fail" not in node.log


@pytest.mark.long
def test_links_end_with_the_secret_that_they_were_opened_with() -> None:
    with Cluster.of([node_command()] * 2, "--cluster-secret", "leaked") as cluster:
        changed, left_behind = cluster.form(2).nodes
        set_secret(changed, "new")
        wait_until(lambda: count_failures(changed) > 2, "refused links")
        assert not changed.view().lines[left_behind.id].is_connected
        left_behind.call("PUBLISH", "news", "hello")
        set_secret(left_behind, "new")
        cluster.wait_for_members(2)
        assert count_messages(changed) == 0
        wait_for_links(cluster)


@pytest.mark.long
def test_redis_takes_part_only_while_the_secret_is_optional() -> None:
    with make_cluster([OURS, OURS, REAL], require_oracle()) as cluster:
        *ours, real = cluster.nodes
        for node in ours:
            set_secret(node, "ours", optional="yes")
        cluster.form(3)
        wait_for_links(cluster)
        for node in ours:
            set_secret(node, "ours")
        wait_until(lambda: ours[0].view().lines[real.id].is_failing, "Redis to be cut off")
        assert not ours[0].view().lines[ours[1].id].is_failing


@pytest.mark.long
def test_a_fixture_with_a_password_is_closed() -> None:
    with Cluster(shards=2, replicas=0, sentinels=0, password="secret") as cluster:
        for node in cluster.nodes:
            assert node.call("CONFIG", "GET", "cluster-secret") == ["cluster-secret", "secret"]
        cluster.meet(cluster.add(require_oracle()))
        cluster.wait_for_members(3)
