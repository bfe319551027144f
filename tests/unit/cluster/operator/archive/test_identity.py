"""Whose archive an archiver takes an archive to be."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
import trio
import trio.testing

from sentrio.cluster.operator.archive.archiver import Archiver, CannotContinue, FollowRequest
from sentrio.cluster.operator.archive.following import Follower
from sentrio.cluster.operator.archive.location import open_store
from sentrio.cluster.operator.archive.spool import Spool
from sentrio.cluster.operator.backup.attempts import Unavailable
from sentrio.cluster.operator.backup.servers import ShardMaster
from sentrio.node.client.address import Address


async def write_archive(folder: Path, nodes: list[str]) -> list[Path]:
    """Store two segments of a server with the replication ID "history", and return their files."""
    store = open_store(str(folder))
    with closing(Spool(1, [], [])) as spool:
        spool.nodes = nodes
        spool.begin_chain("history", 0, 16)
        spool.seal()
        spool.seal()
        for name, file in spool.waiting:
            await store.put(str(name), file)
        return [folder / str(name) for name, _ in spool.waiting]


async def resume(folder: Path, group: str, history: str) -> None:
    """Open the archive for the single server with these IDs, as the first survey finds it."""
    master = ShardMaster(Address("127.0.0.1", 1), {"repl_group_id": group})
    servers = Mock(is_cluster=False, ids={history}, reachable=[])
    servers.find_masters = AsyncMock(return_value=[master])
    archiver = Archiver(servers, open_store(str(folder)), FollowRequest("", 1, 1), Mock())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(archiver._survey)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    (await archiver._open_spool()).close()


@pytest.mark.parametrize("end", ["intact", "damaged"])
async def test_an_archive_belongs_to_one_server(tmp_path: Path, end: str) -> None:
    *_, last = await write_archive(tmp_path, ["shop"])
    if end == "damaged":
        last.write_bytes(b"damaged")
    await resume(tmp_path, "shop", "after a restart")
    with pytest.raises(CannotContinue, match="archive of other servers"):
        await resume(tmp_path, "staging", "history")


async def test_an_archive_that_names_no_server_belongs_to_its_history(tmp_path: Path) -> None:
    await write_archive(tmp_path, [])
    await resume(tmp_path, "shop", "history")
    with pytest.raises(CannotContinue, match="archive of other servers"):
        await resume(tmp_path, "staging", "another history")


async def test_a_server_that_has_taken_the_address_since_the_survey_is_not_copied() -> None:
    master = ShardMaster(Address("127.0.0.1", 1), {"repl_group_id": "shop"})
    pool = Mock()
    pool.open.return_value.call = AsyncMock(return_value=b"role:master\r\nrepl_group_id:other\r\n")
    pool.open.return_value.pipeline = AsyncMock(side_effect=AssertionError("the copy has begun"))
    with pytest.raises(Unavailable, match="Another server"):
        await Follower(pool, master, Mock(), AsyncMock(), trio.Lock()).run(list)
