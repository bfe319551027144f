"""How a master is replaced, in clusters, by sentinels, and without either."""

from __future__ import annotations

from dataclasses import replace

import pytest

from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.observer.actions import choose_method, choose_replica, plan_failover
from sentrio.cluster.operator.observer.observer import DeploymentObserver
from sentrio.cluster.operator.observer.survey import Severity, Survey
from sentrio.node.client.login import Credentials
from sentrio.node.system.network import SystemNetwork
from tests.unit.cluster.operator.observer.surveys import at, change, make_cluster


def choose(survey: Survey, port: int) -> tuple[int, int]:
    """Return the ports of the replica to promote and of its master."""
    node = survey.find(at(port))
    assert node is not None
    replica, master = choose_replica(survey, node)
    return replica.address.port, master.address.port


def test_choice_of_the_replica() -> None:
    survey = make_cluster()
    assert choose(survey, 7004) == (7004, 7001)
    assert choose(survey, 7001) == (7004, 7001)
    two = change(survey, 7005, master=at(7001), lag=0)
    assert choose(change(two, 7004, lag=100), 7001) == (7005, 7001)
    assert choose(change(two, 7004, state="link down", level=Severity.BAD), 7001) == (7005, 7001)
    assert choose(change(two, 7004, silent=1), 7001) == (7005, 7001)


def test_refusals() -> None:
    survey = make_cluster()
    with pytest.raises(Refused, match="Choose a master or a replica"):
        choose(survey, 27000)
    dead = change(survey, 7004, silent=1)
    with pytest.raises(Refused, match="7001 has no replica that answers"):
        choose(dead, 7001)
    with pytest.raises(Refused, match="7004 does not answer"):
        choose(dead, 7004)


def test_without_the_majority_a_replica_takes_over_by_itself() -> None:
    survey = make_cluster()
    assert choose_method(survey, survey.nodes[0]) == ()
    one = change(survey, 7000, silent=1)
    assert choose_method(one, one.nodes[0]) == ("FORCE",)
    two = change(one, 7001, silent=1)
    assert choose_method(two, two.nodes[0]) == ("TAKEOVER",)


def test_sentinels_have_to_be_known_before_a_master_is_replaced() -> None:
    observer = DeploymentObserver(SystemNetwork(), [at(7000)], Credentials(), 1.0)
    observer.survey = replace(make_cluster(), is_cluster=False, sentinels=())
    node = observer.survey.nodes[0]
    assert "Promote 127.0.0.1:7003" in plan_failover(observer, node).question
    observer.sentinels = 3
    with pytest.raises(Refused, match="have not been found yet"):
        plan_failover(observer, node)


def test_lost_writes_are_announced() -> None:
    observer = DeploymentObserver(SystemNetwork(), [at(7000)], Credentials(), 1.0)
    observer.survey = make_cluster()
    assert plan_failover(observer, observer.survey.nodes[0]).warning == ""
    observer.survey = change(observer.survey, 7000, silent=1)
    assert "are lost" in plan_failover(observer, observer.survey.nodes[0]).warning
