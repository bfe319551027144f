"""A sample of the simulated world ``disks`` on real processes, and what the tools say of damage."""

from __future__ import annotations

import random
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from sentrio.testing import SENTRIO, free_port_range, scale_timeout, wait_until
from tests.chaos.loopback import Host, Loopback, run_on_loopback
from tests.plugins.suites import long
from tests.support.clients.wire import OK, Client, info
from tests.workload.damage import DamageWorkload, OneShard

UP = ("up", "--wait", "--shards", 1, "--replicas", 1, "--console", "no")

pytestmark = pytest.mark.timeout(scale_timeout(600))
needs_addresses = pytest.mark.skipif(sys.platform != "linux", reason="needs loopback addresses")


def run(hosts: list[Host], seed: int, persistence: str, is_cluster: bool, *fault: str) -> None:
    async def work(platform: Loopback) -> None:
        workload = DamageWorkload(OneShard(platform, random.Random(seed), persistence, is_cluster))
        await workload.run(await workload.prepare(), *fault)

    run_on_loopback(hosts, work)


@needs_addresses
@pytest.mark.parametrize(
    ("persistence", "is_cluster", "file", "damage", "stop", "victim"),
    [
        ("always", True, ".incr.aof", "flip", "kill", "master"),
        long("everysec", False, ".incr.aof", "truncate", "shutdown", "master"),
        long("always", True, "nodes.conf", "lose", "kill", "master"),
        long("always", False, "sync-state.json", "zero", "kill", "replica"),
        long("everysec", True, ".manifest", "flip", "shutdown", "nodes"),
        long("always", False, ".incr.aof", "flip", "kill", "nodes"),
    ],
)
def test_damaged_shard_recovers_from_a_good_copy_or_awaits_an_operator(
    hosts: list[Host],
    persistence: str,
    is_cluster: bool,
    file: str,
    damage: str,
    stop: str,
    victim: str,
) -> None:
    run(hosts, 1, persistence, is_cluster, file, damage, stop, victim)


def sentrio(*words: object) -> tuple[int, str]:
    """Run a command, and return its exit code and its output as one line."""
    done = subprocess.run([*SENTRIO, *map(str, words)], capture_output=True, check=False, text=True)
    return done.returncode, " ".join((done.stdout + done.stderr).split())


@pytest.mark.long
@pytest.mark.parametrize("lost", [0, 1], ids=["master", "replica"])
def test_up_rebuilds_a_node_that_has_lost_its_folder(tmp_path: Path, lost: int) -> None:
    folder, port = tmp_path / "cluster", free_port_range(3)
    up = (*UP, "--dir", folder, "--port", port)
    try:
        assert sentrio(*up)[0] == 0
        with Client(("127.0.0.1", port)) as client:
            assert client("SET", "kept", "1") == OK
        assert sentrio("down", "--dir", folder)[0] == 0
        shutil.rmtree(folder / str(port + lost))
        code, output = sentrio(*up)
        assert code == 0, output
        with Client(("127.0.0.1", port + lost)) as client:
            assert client("DBSIZE") == 1
    finally:
        sentrio("down", "--dir", folder)


def test_all_tools_name_the_damaged_file_if_no_copy_is_intact(tmp_path: Path) -> None:
    folder, port = tmp_path / "cluster", free_port_range(3)
    up = (*UP, "--dir", folder, "--port", port)
    try:
        code, output = sentrio(*up)
        assert code == 0, output
        with Client(("127.0.0.1", port)) as client:
            assert client("SET", "kept", "1") == OK
            assert client("SET", "balance", "1000.00") == OK
        assert sentrio("down", "--dir", folder)[0] == 0
        for log in folder.glob("*/appendonlydir/*.incr.aof"):
            log.write_bytes(log.read_bytes().replace(b"1000.00", b"9000.00"))
        for words in (up, ("status", port), ("cluster", "check", port)):
            code, output = sentrio(*words)
            assert code != 0, output
            assert ".incr.aof is damaged at offset" in output
            assert re.search(r"has the most data.* -p \d+ FAILOVER ACCEPT-LOSS", output)
        with Client(("127.0.0.1", port)) as client:
            assert client("FAILOVER", "ACCEPT-LOSS") == OK
            wait_until(lambda: client("MGET", "kept") == [b"1"], "the shard's service")
            assert client("EXISTS", "balance") == 0
            assert "operator" in info(client, "replication")["sync_last_loss"]
    finally:
        sentrio("down", "--dir", folder)


@pytest.mark.long
def test_all_tools_name_the_remedy_if_most_sentinel_files_are_damaged(tmp_path: Path) -> None:
    folder, port = tmp_path / "cluster", free_port_range(3)
    up = (*UP, "--dir", folder, "--port", port)
    try:
        code, output = sentrio(*up)
        assert code == 0, output
        with Client(("127.0.0.1", port)) as client:
            assert client("SET", "kept", "1") == OK
        assert sentrio("down", "--dir", folder)[0] == 0
        for file in sorted(folder.glob("sentinel-*/sentinel.conf"))[:2]:
            file.write_text(file.read_text().replace("sync-voter ", "sync-voter 0"))
        for words in (up, ("status", port), ("cluster", "check", port)):
            code, output = sentrio(*words)
            assert code != 0, output
            assert "All keys are served" not in output
            assert re.search(r"lost their state.*sentrio cluster recover", output), output
        code, output = sentrio("cluster", "recover", "--dir", folder, "--yes")
        assert code == 0, output
        with Client(("127.0.0.1", port)) as client:
            wait_until(lambda: client("GET", "kept") == b"1", "the shard's service")
            wait_until(lambda: info(client, "replication")["sync_sentinels_ok"] == "3", "voters")
    finally:
        sentrio("down", "--dir", folder)
