"""A replica keeps its data and its files if it refuses the snapshot of another product."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio.testing

from sentrio.node.protocol.resp import encode_request
from tests.support.engine.virtual_time import until
from tests.support.samples.newer_servers import BLESSED_KEY, make_key, make_snapshot
from tests.support.samples.search_records import TEMPORARY, make_stack_snapshot, module_key
from tests.unit.node.replication.scripted_master import (
    ID,
    OTHER_ID,
    Network,
    come_back,
    list_files,
    read_file,
    running,
    snapshot,
)

UNSUPPORTED = make_stack_snapshot(module_key(b"trends", "TopK-TYPE"), indexes=[TEMPORARY])


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def offer(data: bytes) -> bytes:
    return b"+FULLRESYNC %b 0\r\n$%d\r\n%b" % (OTHER_ID, len(data), data)


@pytest.mark.needs_search
@pytest.mark.parametrize("how", ["disabled", "on-empty-db", "swapdb"])
@pytest.mark.parametrize(
    ("data", "texts"),
    [
        (UNSUPPORTED, ['TopK-TYPE: "trends"', "the search index brief", "skip-unsupported-data"]),
        (b"REDIS9999", ["RDB format version 9999"]),
    ],
    ids=["unsupported", "newer"],
)
async def test_a_refused_snapshot_replaces_nothing(
    autojump_clock: trio.testing.MockClock, how: str, data: bytes, texts: list[str]
) -> None:
    network = Network()
    async with running(network, "--repl-diskless-load", how, "--save", "60", "1") as replica:
        master = await come_back(network, replica, 7, 0)
        files = list_files()
        await master.say(offer(data))
        master = await network.accept()
        assert [text for text in texts if text not in replica.log] == []
        assert (replica.counter, replica.client("DBSIZE"), list_files()) == (7, 1, files)
        assert how != "disabled" or read_file("dump.rdb") == snapshot(7)
        assert await master.introduce() == [b"PSYNC", ID, b"1"]

        replica.client("CONFIG", "SET", "skip-unsupported-data", "yes")
        await master.say(offer(UNSUPPORTED))
        await until(lambda: replica.link.connected)
        assert (replica.client("DBSIZE"), replica.client("FT._LIST")) == (2, [b"boats"])


@pytest.mark.parametrize(
    ("may_skip", "record"), [("no", BLESSED_KEY), ("yes", make_key(b"session", b"\x24"))]
)
@pytest.mark.parametrize("how", ["disabled", "on-empty-db", "swapdb"])
async def test_a_snapshot_of_a_newer_redis_loads_unless_it_has_what_we_lack(
    autojump_clock: trio.testing.MockClock, how: str, may_skip: str, record: bytes
) -> None:
    network = Network()
    options = "--repl-diskless-load", how, "--skip-unsupported-data", may_skip
    async with running(network, *options) as replica:
        master = await come_back(network, replica, 7, 0)
        files = list_files()
        await master.say(offer(make_snapshot(record, version=18)))
        master = await network.accept()
        assert '"session"' in replica.log
        assert (replica.counter, replica.client("DBSIZE"), list_files()) == (7, 1, files)
        assert await master.introduce() == [b"PSYNC", ID, b"1"]

        await master.say(offer(make_snapshot()))
        await until(lambda: replica.link.connected)
        assert (replica.client("DBSIZE"), replica.client("GET", "key")) == (2, b"value")


async def test_a_stream_that_creates_what_we_lack_is_refused_by_name(
    autojump_clock: trio.testing.MockClock,
) -> None:
    network = Network()
    async with running(network) as replica:
        master = await come_back(network, replica, 7, 0)
        await master.say(offer(make_snapshot()))
        await until(lambda: replica.link.connected)
        await master.say(encode_request(b"SADDEX tags PXAT 1 MEMBERS 1 a".split()))
        await until(lambda: 'at the key "tags" (on the source, remove the TTLs' in replica.log)
