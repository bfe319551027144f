"""A master restarts with all, some or none of its data, beside a replica that has all of them."""

from __future__ import annotations

from pathlib import Path

import pytest

from sentrio.node.engine.proxies import HELLO_CHANNEL
from sentrio.node.persistence.lineage import Position
from sentrio.node.replication import restart
from sentrio.node.replication.claim import BEHIND, DIVERGED, FOREIGN, Claim, parse_claim
from tests.support.clients.wire import OK, Error
from tests.support.engine.faulty import FaultyFiles
from tests.support.engine.inprocess import LocalServer
from tests.unit.node.replication.pairs import Pair, wait_until, write

ID = b"a" * 40
AOF = ("--appendonly", "yes", "--appendfsync", "no")


@pytest.fixture
def pair(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Pair:
    monkeypatch.chdir(tmp_path)
    return Pair()


def list_logs() -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in Path("master").glob("*.incr.aof")}


@pytest.mark.parametrize("monitored", [False, True])
@pytest.mark.parametrize("disk", ["empty", "older snapshot", "shortened log"])
async def test_a_replica_keeps_what_its_master_has_lost(
    pair: Pair, disk: str, monitored: bool
) -> None:
    options = AOF if disk == "shortened log" else ()
    async with pair.replica(monitored=monitored) as replica:
        async with pair.master(*options) as master:
            await write(master, replica, b"old")
            if disk == "older snapshot":
                master.call("SAVE")
            logs = list_logs()
            await write(master, replica, b"new")
        for path, content in logs.items():
            path.write_bytes(content)
        async with pair.master(*options) as master:
            await wait_until(lambda: replica.link.safeguard.is_refusing)
            assert replica.call("GET", "key") == b"new"
            assert ("master_lacks_history", 1) in replica.link.fields()
            assert master.call("PING") == Error(BEHIND)
            for request in (("GET", "key"), ("SET", "key", "x"), ("DBSIZE",), ("SYNC",)):
                assert master.call(*request) == Error(restart.WITHHELD.text)
            for script in (("EVAL", "return redis.call('GET', 'key')"), ("FCALL", "lost")):
                assert master.call(*script, 0) == Error(restart.WITHHELD.text)

            replica.call("REPLICAOF", "NO", "ONE")
            master.call("REPLICAOF", "127.0.0.1", replica.server.config.integer("port"))
            assert master.call("GET", "key") == Error(restart.WITHHELD.text)
            await wait_until(lambda: master.call("GET", "key") == b"new")


@pytest.mark.parametrize("disk", ["snapshot", "log"])
async def test_a_master_with_all_changes_stays_the_master(pair: Pair, disk: str) -> None:
    """A published message advances the replica's offset, but is in no file."""
    options = AOF if disk == "log" else ()
    async with pair.replica() as replica:
        async with pair.master(*options) as master:
            for value in (b"first", b"second", b"last"):
                await write(master, replica, value)
                if disk == "snapshot":
                    master.call("SAVE")
                master.call("PUBLISH", "news", "none")
                await wait_until(lambda: replica.link.position == master.replication.history.offset)
        await wait_until(lambda: not replica.link.connected)
        async with pair.master(*options) as master:
            await write(master, replica, b"further")
    assert "keeps them" not in replica.log.read_text()


@pytest.mark.parametrize("disk", ["snapshot", "log"])
async def test_a_replica_that_has_restarted_too_keeps_its_data(pair: Pair, disk: str) -> None:
    options = AOF if disk == "log" else ()
    async with pair.replica(*options) as replica, pair.master() as master:
        await write(master, replica, b"only copy")
        await wait_until(lambda: b"aof_rewrite_in_progress:0" in replica.call("INFO"))  # type: ignore[operator]
        replica.call("SAVE")
        await wait_until(lambda: list(Path().glob("monitored-*")))
    async with pair.master(), pair.replica(*options, monitored=False) as replica:
        await wait_until(lambda: replica.link.safeguard.is_refusing)
        assert replica.call("GET", "key") == b"only copy"


async def test_new_replication_id_is_not_mistaken_for_a_restart(pair: Pair) -> None:
    async with pair.replica() as replica, pair.master() as master:
        await write(master, replica, b"old")
        history = master.replication.history
        history.start_new_history()
        master.call("CLIENT", "KILL", "TYPE", "replica")
        assert master.call("SET", "key", "new") == OK
        safeguard = replica.link.safeguard
        await wait_until(lambda: safeguard.is_refusing or safeguard.id == history.id)
        assert master.call("GET", "key") == replica.call("GET", "key") == b"new"


async def test_replicaof_discards_the_copy_on_purpose(pair: Pair) -> None:
    async with pair.replica() as replica:
        async with pair.master() as master:
            await write(master, replica, b"mistake")
        async with pair.master() as master:
            await wait_until(lambda: replica.link.safeguard.is_refusing)
            replica.call("REPLICAOF", "127.0.0.1", pair.port)
            await wait_until(lambda: replica.link.connected)
            assert replica.call("DBSIZE") == master.call("DBSIZE") == 0


async def test_both_servers_tell_the_operator_what_to_do(pair: Pair) -> None:
    async with pair.replica(monitored=False) as replica:
        async with pair.master() as master:
            await write(master, replica, b"only copy")
        async with pair.master():
            await wait_until(lambda: replica.link.safeguard.is_refusing)
    assert "REPLICAOF NO ONE" in master.log.read_text()
    assert "REPLICAOF NO ONE" in replica.log.read_text()
    assert f"send this replica REPLICAOF 127.0.0.1 {pair.port}" in replica.log.read_text()


async def test_a_monitored_master_waits_for_its_replicas(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with pair.master() as master:
        master.be_monitored()
        await wait_until(lambda: list(Path().glob("monitored-*")))
    async with pair.master() as master:
        assert master.call("GET", "key") == Error(restart.WITHHELD.text)
        monkeypatch.setattr(restart, "RECONNECT_NS", 0)
        await wait_until(lambda: master.call("DBSIZE") == 0)


async def test_an_established_master_does_not_yield(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nor does a claim outlive its replica."""
    monkeypatch.setattr(restart, "ESTABLISHED_NS", 0)
    monkeypatch.setattr(restart, "CLAIM_VALIDITY_NS", 0)
    claim = ("REPLCONF", "history", ID + b":5:0")
    async with pair.master() as master:
        assert master.call(*claim) == Error(BEHIND)
        await wait_until(lambda: master.call("SET", "key", "x") == OK)
        assert master.call(*claim) == Error(DIVERGED)
        assert master.call("GET", "key") == b"x"


async def test_a_master_turns_the_replica_of_another_one_away(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(restart, "ESTABLISHED_NS", 0)
    async with pair.master() as master:
        master.call("SET", "key", "x")
        former = master.replication.history.id
        master.replication.history.start_new_history()
        assert master.call("REPLCONF", "history", former + b":5:1") == OK
        assert master.call("REPLCONF", "history", ID + b":5:1") == Error(FOREIGN)
        assert master.call("GET", "key") == b"x"


@pytest.mark.parametrize(
    ("loaded", "is_recent", "exceeds"),
    [
        (None, False, True),
        (Position(ID, 4), False, True),
        (Position(ID, 5), True, False),
        (Position(b"b" * 40, 9), False, False),  # the replica has missed a failover
        (Position(b"b" * 40, 9), True, True),  # the files of another server
    ],
)
def test_claim_exceeds(loaded: Position | None, is_recent: bool, exceeds: bool) -> None:
    claim = parse_claim(Claim(Position(ID, 5), is_recent).encode())
    assert claim is not None
    assert claim.exceeds(loaded) is exceeds


def test_the_record_of_sentinels_survives_a_power_cut(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with LocalServer() as server:  # this writes the group ID, which also syncs the folder
        server.connect()("SUBSCRIBE", HELLO_CHANNEL)
        server.advance(1)
    next(tmp_path.glob("monitored-*")).unlink()
    files = FaultyFiles()
    with LocalServer(files=files) as server:
        server.connect()("SUBSCRIBE", HELLO_CHANNEL)
        server.advance(1)
    assert list(tmp_path.glob("monitored-*"))
    assert files.calls.get("sync_folder")
