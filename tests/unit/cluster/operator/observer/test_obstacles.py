"""A takeover is predicted only if it can happen."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from sentrio.cluster.operator.observer.obstacles import predict_failover
from tests.unit.cluster.operator.observer.surveys import at, change, make_cluster

IN_SYNC = {
    "sync_state": "replica",
    "sync_members": "a:1,b:1",
    "sync_member": "1",
    "sync_sentinels": "3",
    "sync_sentinels_ok": "2",
}


@pytest.mark.parametrize(
    ("replica", "also_dead", "text"),
    [
        (IN_SYNC, 7001, "should take over"),
        (IN_SYNC, 7003, "fix 127.0.0.1:7001 --fix-with-unreachable-masters"),
        (IN_SYNC | {"sync_member": "0"}, 7004, "none takes over"),
        (IN_SYNC | {"sync_sentinels_ok": "1"}, 7004, "Start the sentinels"),
        (IN_SYNC | {"slave_priority": "0"}, 7004, "7003 --takeover"),
        ({}, 7004, "should take over"),
        ({}, 7001, "too few masters"),
        ({"master_link_down_since_seconds": "-1"}, 7004, "until an operator acts"),
    ],
)
def test_prediction(replica: dict[str, str], also_dead: int, text: str) -> None:
    survey = change(change(make_cluster(), 7000, silent=1), also_dead, silent=1)
    probes = {at(7003): Mock(info=replica, own=None)}
    assert text in predict_failover(survey.nodes[0], survey, probes, (), lambda address: address)


def test_a_plain_cluster_is_not_told_to_start_sentinels() -> None:
    survey = change(make_cluster(), 7000, silent=1)
    probes = {at(7003): Mock(info={}, own=Mock(flags={"nofailover"}))}
    text = predict_failover(survey.nodes[0], survey, probes, (), lambda address: address)
    assert "cluster-replica-no-failover" in text
