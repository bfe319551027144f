"""The files of commit 6fe3e72c still load.

`DISKS` has the files that a `TwoShards` cluster of that commit left when all its servers died.
One shard had committed `MSET a new b new`, and the other had only prepared it.
"""

from __future__ import annotations

import posixpath
import tarfile
from pathlib import Path
from typing import Final

import pytest

from tests.simulation.two_shards import TwoShards, run_scenario
from tests.workload.platform import Process

DISKS: Final = Path(__file__).with_name("disks-6fe3e72c.tar.gz")
REPLIES: Final = {
    "MGET a b": [b"new", b"new"],
    "PEXPIRETIME session": 4102444800000,
    "JSON.GET cart": b"[1,2]",
    "FCALL price 0": 7,
    "ACL USERS": [b"ann", b"default"],
    "FT.SEARCH items lamp NOCONTENT": [1, b"item"],
}


def start_router(cluster: TwoShards) -> Process:
    router = cluster.create(
        "r", "router", [f"cluster {cluster.nodes[0].host}:{cluster.platform.port}"]
    )
    router.start()
    return router


def install_old_disk(process: Process) -> None:
    files, _ = process.open_disk()
    with tarfile.open(DISKS) as archive:
        for member in archive:
            owner, _, path = member.name.partition("/")
            if owner == process.name and (content := archive.extractfile(member)):
                files.make_folder(posixpath.dirname(path))
                files.write_all(files.create(path), content.read())


def test_old_files_start_and_fail_over(monkeypatch: pytest.MonkeyPatch) -> None:
    async def start(cluster: TwoShards, *_: object) -> None:
        cluster.sentinel = cluster.create("s", "sentinel", ())
        cluster.nodes = [cluster.create(name, "node", ()) for name in ("a1", "a2", "b1", "b2")]
        for process in (cluster.sentinel, *cluster.nodes):
            install_old_disk(process)
            process.start()
        await cluster.settle()

    async def scenario(cluster: TwoShards) -> None:
        router = start_router(cluster)
        assert {line: await cluster.order(router, *line.split()) for line in REPLIES} == REPLIES
        for shard in (cluster.nodes[:2], cluster.nodes[2:]):
            cluster.list_roles(shard)[0].crash(power=False)
        await cluster.order(router, "MSET", "{a}later", 1, "{b}later", 1)
        assert {line: await cluster.order(router, *line.split()) for line in REPLIES} == REPLIES

    monkeypatch.setattr(TwoShards, "start", start)
    run_scenario(scenario)
