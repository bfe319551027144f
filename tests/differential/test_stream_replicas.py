"""Streams between our node and redis-server: a replica knows all that its master knows."""

from __future__ import annotations

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from sentrio.testing import wait_until
from tests.conftest import StartServer
from tests.differential.families.stream_groups import COMMANDS, NEWER
from tests.differential.grammar import steps
from tests.support.clients.wire import Client, Error, Reply
from tests.support.deployments.replicas import offset, wait_for_link

KEYS = ("x1", "x2")


def fields(reply: Reply) -> dict[bytes, Reply]:
    """Return a flat array of names and values as a dictionary."""
    assert isinstance(reply, list), reply
    return {
        name: value
        for name, value in zip(reply[::2], reply[1::2], strict=True)
        if isinstance(name, bytes)
    }


def describe(client: Client, counts: bool) -> list[object]:
    """Return what masters replicate: entries, groups, and who owns which pending entries.

    Redis does not replicate consumers that got no entries, nor repeated deliveries. Since 7.2, it
    replicates how many entries a group has read (`counts`).
    """
    found: list[object] = []
    for key in KEYS:
        reply = client("XINFO", "STREAM", key, "FULL", "COUNT", 0)
        if isinstance(reply, Error):
            found.append(reply)
            continue
        about = fields(reply)
        groups = about.pop(b"groups")
        for name in (b"radix-tree-nodes", *NEWER):
            about.pop(name, None)
        found.append(about)
        assert isinstance(groups, list)
        for group in map(fields, groups):
            pending = group[b"pending"]
            assert isinstance(pending, list)
            owners = [note[:2] for note in pending if isinstance(note, list)]
            found += (group[b"name"], group[b"last-delivered-id"], owners)
            if counts:
                found += [group[b"entries-read"]]
    return found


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
        assert describe(replica, counts) == describe(master, counts)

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
    wait_until(lambda: describe(replica, counts) == describe(master, counts))
