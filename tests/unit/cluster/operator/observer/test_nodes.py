"""How the observer finds the nodes of a cluster."""

from __future__ import annotations

from unittest.mock import Mock

from sentrio.cluster.operator.observer.nodes import NodeTracker
from tests.unit.cluster.operator.model.drawn import Node
from tests.unit.cluster.operator.observer.surveys import at


async def test_a_cluster_is_not_taken_for_one_server_after_two_quick_polls() -> None:
    pool, nursery = Mock(open=lambda address, _: Mock(address=address)), Mock()
    tracker = NodeTracker(pool, lambda _: False, lambda: None)
    tracker.add(at(7000), nursery)
    probe, nodes = tracker.probes[at(7000)], (Node(0, [0]), Node(1, [1]))
    view = "\n".join(node.line(nodes[0]) for node in nodes).encode()
    replies = [b"run_id:a\r\ncluster_enabled:1\r\n", b"cluster_state:ok\r\n", view]
    probe.has_answered = True
    for _ in range(2):
        probe.accept(replies[: len(probe.build_requests())])
    tracker.discover(nursery, 0.0)
    assert set(tracker.probes) == {at(7000), at(7001)}
