"""What sentinels reply, announce and publish."""

from __future__ import annotations

import pytest

from sentrio.cluster.operator.observer.failovers import Milestone
from sentrio.cluster.operator.observer.hello import parse_hello
from sentrio.cluster.operator.observer.monitoring import read_event, read_masters, read_milestone
from sentrio.cluster.operator.observer.survey import Severity
from sentrio.node.client.address import Address
from tests.unit.cluster.operator.observer.surveys import at


@pytest.mark.parametrize(
    ("channel", "payload", "text"),
    [
        ("+odown", "master shop 127.0.0.1 7000 #quorum 2/2", "+odown master 127.0.0.1:7000"),
        (
            "+sdown",
            "slave 127.0.0.1:7001 127.0.0.1 7001 @ shop 127.0.0.1 7000",
            "+sdown replica 127.0.0.1:7001",
        ),
        (
            "+switch-master",
            "shop 127.0.0.1 7000 127.0.0.1 7001",
            "+switch-master 127.0.0.1:7000 to 127.0.0.1:7001",
        ),
        ("+tilt", "#tilt mode entered", "+tilt #tilt mode entered"),
    ],
)
def test_events(channel: str, payload: str, text: str) -> None:
    event = read_event([b"pmessage", b"+*", channel.encode(), payload.encode()])
    assert event is not None
    assert event.text == f"sentinel: {text}"
    assert (event.level is Severity.BAD) is (channel in ("+odown", "+tilt"))


def test_discovery_is_not_shown() -> None:
    assert read_event([b"pmessage", b"+*", b"+slave", b"slave x"]) is None
    assert read_event([b"psubscribe", b"+*", 1]) is None


@pytest.mark.parametrize(
    ("channel", "payload", "milestone"),
    [
        ("+odown", "master shop 127.0.0.1 7000 #quorum 2/2", Milestone.DOWN),
        ("+promoted-slave", "slave x:7001 x 7001 @ shop 127.0.0.1 7000", Milestone.PROMOTED),
        ("+switch-master", "shop 127.0.0.1 7000 127.0.0.1 7001", Milestone.PROMOTED),
        ("-failover-abort-not-elected", "master shop 127.0.0.1 7000", Milestone.ABORTED),
        ("+sdown", "slave x:7001 x 7001 @ shop 127.0.0.1 7000", None),
        ("+tilt", "#tilt mode entered", None),
    ],
)
def test_milestones_name_the_old_master(
    channel: str, payload: str, milestone: Milestone | None
) -> None:
    found = read_milestone([b"pmessage", b"+*", channel.encode(), payload.encode()])
    assert found == (milestone and (milestone, at(7000)))


def test_announcements() -> None:
    hello = b"10.0.0.5,26379,abc,0,shop,127.0.0.1,7000,1"
    assert parse_hello(hello) == (Address("10.0.0.5", 26379), "shop")
    assert parse_hello(b"10.0.0.5,x,abc,0,shop,127.0.0.1,7000,1") is None
    assert parse_hello(b"10.0.0.5") is None


def test_masters() -> None:
    row = [b"name", b"shop", b"ip", b"127.0.0.1", b"port", b"7000", b"flags", b"s_down,master"]
    (master,) = read_masters([row])
    assert (master.name, master.address, master.cluster) == ("shop", at(7000), "")
    assert master.is_down
    assert not master.is_failing_over
    assert read_masters(ValueError("no such command")) == []
