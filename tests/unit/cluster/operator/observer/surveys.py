"""Surveys for tests."""

from __future__ import annotations

import datetime as dt
from dataclasses import replace

from sentrio.cluster.operator.observer.survey import (
    Cause,
    FailoverEvent,
    NodeStatus,
    Phase,
    ServerRole,
    Survey,
)
from sentrio.node.client.address import Address
from sentrio.node.protocol.slots import SLOTS

MOMENT = dt.datetime(2026, 1, 2, 3, 4, 5, tzinfo=dt.UTC)
THIRD = SLOTS // 3


def at(port: int) -> Address:
    """Return an address on the loopback interface."""
    return Address("127.0.0.1", port)


def slots(first: int, count: int) -> int:
    """Return a set of slots."""
    return ((1 << count) - 1) << first


def make_cluster() -> Survey:
    """Return a cluster of three masters, each with a replica, and three sentinels."""
    nodes = []
    for n in range(3):
        count = THIRD if n < 2 else SLOTS - 2 * THIRD
        master = NodeStatus(
            at(7000 + n),
            ServerRole.MASTER,
            slots=slots(n * THIRD, count),
            keys=28722,
            memory=1_900_000,
            ops=5407,
            clients=12,
            version="Redis 7.0.15",
        )
        replica = replace(master, address=at(7003 + n), role=ServerRole.REPLICA, slots=0, lag=0)
        nodes += [master, replace(replica, master=master.address)]
    sentinels = [NodeStatus(at(27000 + n), ServerRole.SENTINEL, monitored=3) for n in range(3)]
    return Survey(tuple(nodes), tuple(sentinels), is_cluster=True)


def change(survey: Survey, port: int, **fields: object) -> Survey:
    """Return the survey with other fields of one node."""
    nodes = [
        replace(node, **fields) if node.address.port == port else node  # type: ignore[arg-type]
        for node in survey.nodes
    ]
    return replace(survey, nodes=tuple(nodes))


def make_failover(old: int, new: int, seconds: float | None = 1.04) -> FailoverEvent:
    """Return a failover between two ports."""
    phases = () if seconds is None else (Phase("promotion", seconds),)
    return FailoverEvent(MOMENT, str(at(old)), str(at(new)), Cause.EXITED, phases)
