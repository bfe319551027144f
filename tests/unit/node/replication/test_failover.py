"""FAILOVER to a replica that cannot take over. tests/integration has the usual course."""

from __future__ import annotations

from pathlib import Path

import pytest

from sentrio.node.engine.component import find_component
from sentrio.node.persistence.aof import OFF, ON, AppendOnlyFile
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import encode_request
from tests.support.clients.wire import OK, Error
from tests.unit.node.replication.pairs import Node, Pair, wait_until, write


@pytest.fixture
def pair(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Pair:
    monkeypatch.chdir(tmp_path)
    return Pair()


async def wait_for_files(node: Node) -> None:
    """Save a snapshot, and wait until the append-only file, if any, describes the present."""
    log = find_component(node.server.engine.components, AppendOnlyFile)
    if log.state != OFF:
        writer = log.writer
        await wait_until(lambda: log.state == ON and not writer.annotations.is_outdated)
    assert node.call("SAVE") == OK


async def test_a_replica_that_has_missed_a_write_does_not_take_over(pair: Pair) -> None:
    async with pair.master() as master, pair.replica() as replica:
        await write(master, replica, b"x")
        master_side = master.replication.master_side
        master_side.feed(encode_request([b"NEWCOMMAND"]))
        await wait_until(lambda: master_side.replicas[0].has_diverged)
        assert master.call("FAILOVER") == Error(refusals.REPLICA_DIVERGED)
        # What a master of Redis would send.
        request = ("PSYNC", replica.replication.history.id, 1, "FAILOVER")
        assert replica.call(*request) == Error(refusals.REPLICA_DIVERGED)


@pytest.mark.parametrize("disk", ["snapshot", "log"])
async def test_a_missed_write_is_remembered_after_a_restart(pair: Pair, disk: str) -> None:
    options = ("--appendonly", "yes") if disk == "log" else ()
    async with pair.master() as master, pair.replica(*options) as replica:
        await write(master, replica, b"x")
        await wait_for_files(replica)
        master.replication.master_side.feed(encode_request([b"NEWCOMMAND"]))
        await wait_until(lambda: replica.replication.history.failures)
        await wait_for_files(replica)
    for _ in range(2):
        async with pair.replica(*options) as replica:
            assert replica.replication.history.failures == 1
            await wait_for_files(replica)
    for path in Path().glob("replica*"):  # noqa: ASYNC240
        path.rename(path.name.replace("replica", "master"))
    async with pair.master(*options) as master:
        assert master.call("GET", "key") == b"x"
        assert not master.replication.history.ancestors


async def test_a_missed_write_is_passed_on_to_replicas(pair: Pair) -> None:
    """The first of them gets the command in the stream, and the second gets a snapshot."""
    async with pair.master() as master, pair.replica() as middle:
        await write(master, middle, b"x")
        async with pair.follower(middle) as early:
            await wait_until(lambda: early.link.connected)
            master.replication.master_side.feed(encode_request([b"NEWCOMMAND"]))
            await wait_until(lambda: early.replication.history.failures)
        async with pair.follower(middle) as late:
            await wait_until(lambda: late.link.connected)
            assert late.replication.history.failures == 1


@pytest.mark.parametrize("disk", ["snapshot", "log"])
async def test_a_replica_has_data_from_its_first_sync_on(pair: Pair, disk: str) -> None:
    """That holds across restarts, and even if the master has never had a key."""
    options = ("--appendonly", "yes") if disk == "log" else ()
    async with pair.replica(*options) as replica:
        assert replica.call("REPLICAOF", "NO", "ONE") == OK
        assert replica.call("REPLICAOF", "127.0.0.1", pair.port) == OK
        assert replica.call("SAVE") == OK
    async with pair.replica(*options) as replica:
        assert replica.replication.history.lacks_data
        async with pair.master():
            await wait_until(lambda: replica.link.connected)
        await wait_for_files(replica)
    async with pair.replica(*options) as replica:
        assert not replica.replication.history.lacks_data


@pytest.mark.parametrize("password", ["", "wrong"])
async def test_a_master_that_cannot_log_in_says_so(pair: Pair, password: str) -> None:
    async with pair.master() as master, pair.replica() as replica:
        await write(master, replica, b"x")
        replica.call("CONFIG", "SET", "requirepass", "secret")
        master.call("CONFIG", "SET", "masterauth", password)
        assert master.call("FAILOVER") == OK
        await wait_until(lambda: "Set masterauth" in master.log.read_text())
        assert master.call("SET", "key", "y") == OK
