"""The states of nodes, and their order in the table."""

from __future__ import annotations

from collections.abc import Mapping

import pytest

from sentrio.cluster.operator.observer.probes import REFUSED, NodeProbe
from sentrio.cluster.operator.observer.reading import (
    arrange,
    describe,
    describe_version,
    is_joining,
    list_clock_problems,
)
from sentrio.cluster.operator.observer.survey import NodeStatus, Severity
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.info import count_keys, list_replicas
from sentrio.node.client.login import Credentials
from sentrio.node.system.network import SystemNetwork
from tests.unit.cluster.operator.observer.surveys import at, change, make_cluster


def probe(info: Mapping[str, str], fault: str = "") -> NodeProbe:
    """Return a probe of a node that has answered with these fields."""
    connection = AsyncConnection(SystemNetwork(), at(7000), Credentials(), 1.0)
    made = NodeProbe(connection, 1.0, lambda: None)
    made.has_answered = True
    made.info = info
    made.fault = fault
    return made


@pytest.mark.parametrize(
    ("info", "state"),
    [
        ({"role": "master"}, ("ok", "", Severity.GOOD)),
        ({"role": "slave", "master_link_status": "up"}, ("ok", "", Severity.GOOD)),
        (
            {"role": "slave", "master_link_status": "down", "master_link_down_since_seconds": "4"},
            ("link down", "4 s", Severity.BAD),
        ),
        (
            {"role": "slave", "master_link_status": "down", "master_sync_in_progress": "1"},
            ("full resync", "", Severity.TRANSIENT),
        ),
        (
            {"role": "master", "loading": "1", "loading_loaded_perc": "45.67"},
            ("loading", "45%", Severity.TRANSIENT),
        ),
        ({"role": "master", "rdb_last_bgsave_status": "err"}, ("saving fails", "", Severity.BAD)),
        ({"role": "master", "min_slaves_missing_slaves": "1"}, ("no writes", "", Severity.BAD)),
        ({"role": "master", "min_slaves_missing_slaves": "0"}, ("ok", "", Severity.GOOD)),
        ({"role": "master", "sync_state": "serving"}, ("ok", "", Severity.GOOD)),
        ({"role": "master", "sync_state": "stalled"}, ("stalled", "", Severity.BAD)),
        ({"role": "master", "sync_state": "starting"}, ("starting", "", Severity.TRANSIENT)),
    ],
)
def test_state_of_a_node_that_answers(
    info: dict[str, str], state: tuple[str, str, Severity]
) -> None:
    assert describe(probe(info), None) == state


@pytest.mark.parametrize(
    ("fault", "end", "state"),
    [
        (f"127.0.0.1:7000: {REFUSED}", "", ("down", "3 s")),
        ("127.0.0.1:7000: no answer within 5 s", "", ("no answer", "3 s")),
        ("127.0.0.1:7000: NOAUTH Authentication required.", "", ("wrong password", "")),
        (REFUSED, "killed by SIGKILL", ("killed", "")),
        (REFUSED, "killed by SIGSEGV", ("killed", "SIGSEGV")),
        (REFUSED, "exited with code 1", ("exited", "code 1")),
    ],
)
def test_state_of_an_unresponsive_node(fault: str, end: str, state: tuple[str, str]) -> None:
    assert describe(probe({}, fault), 3.4, end) == (*state, Severity.BAD)


def test_masters_are_in_the_order_of_their_slots() -> None:
    survey = make_cluster()
    assert arrange(survey.nodes[::-1]) == list(survey.nodes)


def test_replicas_of_replicas_and_lost_replicas_are_shown() -> None:
    survey = change(make_cluster(), 7004, master=at(7003))
    ports = [node.address.port for node in arrange(survey.nodes)]
    assert ports == [7000, 7003, 7004, 7001, 7002, 7005]
    lost = change(survey, 7005, master=at(9))
    assert {node.address for node in arrange(lost.nodes)} == {n.address for n in lost.nodes}
    # Two nodes that report each other as master, as during a failover.
    circle = change(change(survey, 7000, master=at(7001)), 7001, master=at(7000))
    assert len(arrange(circle.nodes)) == 6


def test_parsing_of_key_counts_replicas_and_versions() -> None:
    keyspace = {"db0": "keys=3,expires=0,avg_ttl=0", "db12": "keys=4", "dbx": "keys=9"}
    assert count_keys(keyspace) == {0: 3, 12: 4}
    info = {"slave0": "ip=127.0.0.1,port=7001,state=online", "slave_repl_offset": "7"}
    assert list_replicas(info) == [at(7001)]
    assert describe_version({"redis_version": "7.2.4", "valkey_version": "9.1.2"}) == "Valkey 9.1.2"
    assert describe_version({"redis_version": "7.0.15"}) == "Redis 7.0.15"


@pytest.mark.parametrize(
    ("seconds", "round_trip", "text"), [(110, 0, "ahead"), (90, 0, "behind"), (110, 10, "")]
)
def test_a_wrong_clock_is_told_from_a_slow_reply(seconds: int, round_trip: int, text: str) -> None:
    probes = [probe({"server_time_usec": f"{each}000000"}) for each in (seconds, 100, 100)]
    for port, each in enumerate(probes, 7000):
        each.address = at(port)
    probes[0].round_trip = round_trip
    found = [f"7000 is more than 250 ms {text}" in each for each in list_clock_problems(probes)]
    assert found == ([True] if text else [])


def test_the_archivers_clock_is_reported() -> None:
    assert not list_clock_problems([probe({"archiver_skew_ms": "0"})])
    assert "archiver's clock" in list_clock_problems([probe({"archiver_skew_ms": "-9000"})])[0]


@pytest.mark.parametrize(
    ("state", "uptime", "down", "expected"),
    [
        ("link down", 1, -1, True),
        ("link down", 60, 1, True),
        ("link down", 60, -1, False),
        ("link down", 60, 30, False),
        ("ok", 1, 0, True),
        ("ok", 60, 0, False),
        ("saving fails", 1, 0, False),
    ],
)
def test_a_replica_is_joining_only_briefly(
    state: str, uptime: int, down: int, expected: bool
) -> None:
    info = {"uptime_in_seconds": str(uptime), "master_link_down_since_seconds": str(down)}
    assert is_joining(NodeStatus(at(7003), state=state), info, is_missed=True) == expected
