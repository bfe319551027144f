"""Streams between our node and redis-server: a replica knows all that its master knows."""

from __future__ import annotations

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from sentrio.testing import wait_until
from tests.conftest import StartServer
from tests.differential.families.stream_groups import COMMANDS
from tests.differential.grammar import steps
from tests.differential.stream_state import KEYS, describe_streams
from tests.support.clients.wire import Client
from tests.support.deployments.replicas import offset, wait_for_link


@pytest.mark.long_except("replica")
@pytest.mark.parametrize("ours", ["master", "replica"])
def test_both_ways(start_node: StartServer, start_oracle: StartServer, ours: str) -> None:
    counts = ours == "master"
    options = ("--repl-diskless-sync-delay", "0")
    master, replica = (
        Client(start(*options))
        for start in (
            (start_node, start_oracle) if ours == "master" else (start_oracle, start_node)
        )
    )

    @settings(max_examples=settings().max_examples // 2, suppress_health_check=list(HealthCheck))
    @given(data=st.data())
    def run(data: st.DataObject) -> None:
        master("DEL", *KEYS)
        for step in data.draw(steps(COMMANDS, 40)):
            if b"BLOCK" not in step.argv:
                master(*step.argv)
        goal = offset(master)
        wait_until(lambda: offset(replica) >= goal)
        assert describe_streams(replica, counts) == describe_streams(master, counts)

    port = master("CONFIG", "GET", "port")
    assert isinstance(port, list)
    assert isinstance(port[1], bytes)
    replica("REPLICAOF", "127.0.0.1", port[1])
    wait_for_link(replica)
    run()
    # A full synchronization.
    replica("REPLICAOF", "NO", "ONE")
    replica("FLUSHALL")
    for number in range(300):
        master("XADD", "x1", "*", "f", number)
    master("XGROUP", "CREATE", "x1", "new", 0)
    master("XREADGROUP", "GROUP", "new", "c", "COUNT", 200, "STREAMS", "x1", ">")
    replica("REPLICAOF", "127.0.0.1", port[1])
    wait_for_link(replica)
    wait_until(lambda: describe_streams(replica, counts) == describe_streams(master, counts))
