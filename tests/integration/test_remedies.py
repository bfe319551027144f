"""The remedies of the guides, and those that the tools print, work on what `sentrio up` starts."""

from __future__ import annotations

import json
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest
import trio

from sentrio.cluster.operator.model.local.control import ask
from sentrio.cluster.transactions.protocol.locks import key_lock
from sentrio.node.protocol.slots import key_slot
from sentrio.testing import SENTRIO, free_port, free_port_range, scale_timeout, wait_until
from tests.support.clients.wire import Client

LIMIT = 60.0
PROTECTED = ("--tls", "--password", "a-password-for-applications")

pytestmark = pytest.mark.timeout(scale_timeout(600))


class Shell:
    """An operator's shell, in the directory where `sentrio up` runs.

    ``nodes`` has the ports of the masters, and then those of the replicas. With two shards, the key
    `b` is in the first, and `a` in the second.
    """

    def __init__(self, directory: Path) -> None:
        self.folder = directory / "sentrio-cluster"
        self.nodes: list[int] = []
        self.sentinels: list[int] = []

    def run(self, *words: object, code: int | None = 0) -> str:
        """Run a command of `sentrio`, check its exit code, and return its output."""
        done = subprocess.run(
            [*SENTRIO, *map(str, words)],
            cwd=self.folder.parent,
            capture_output=True,
            text=True,
            check=False,
        )
        assert code in (None, done.returncode), done.stdout + done.stderr
        return done.stdout if "--json" in words else done.stdout + done.stderr

    def start(self, shards: int, *options: object) -> None:
        ports = ("--port", free_port_range(2 * shards), "--router", free_port(), "--console", "no")
        found = json.loads(self.run("up", "--wait", "--json", "--shards", shards, *ports, *options))
        self.nodes = [node["port"] for node in found["nodes"]]
        self.sentinels = [sentinel["port"] for sentinel in found["sentinels"]]
        self.run("cli", "MSET", "a", 1, "b", 1)

    def control(self, *words: object) -> Any:
        return trio.run(ask, self.folder, *map(str, words))

    def kill(self, *ports: int) -> None:
        """Kill processes at one instant, as a power cut does."""
        for request in ("pause", "kill"):
            for port in ports:
                self.control(request, port)

    def expect(self, text: str, *words: object) -> str:
        """Repeat a command, by default `status`, until it prints a text. Return its output."""
        output = ""

        def has_text() -> bool:
            nonlocal output
            output = " ".join(self.run(*words or ["status"], code=None).split())
            print(output)  # shown if the test fails
            return text in output

        wait_until(has_text, text, LIMIT)
        return output

    def follow(self, text: str, *words: object) -> None:
        """Wait as :meth:`expect` does, and run the printed commands that contain the text."""
        output = self.expect(text, *words)
        commands = [each for each in re.findall("`sentrio (.*?)`", output) if text in each]
        assert commands, output
        for command in dict.fromkeys(commands):
            self.run(*shlex.split(command), *(["--yes"] if command.startswith("cluster") else []))

    def expect_service(self) -> None:
        self.expect("OK", "cli", "MSET", "{a}x", 1, "{b}x", 1)


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    shell = Shell(tmp_path)
    yield shell
    shell.run("down", code=None)


@pytest.mark.long
def test_killed_processes(shell: Shell) -> None:
    shell.start(1, *PROTECTED)
    for port in (shell.nodes[0], shell.sentinels[0], shell.control("processes")["router"]["port"]):
        shell.kill(port)
        shell.follow(f"up --start {port}")
        shell.expect("Healthy")


@pytest.mark.long
def test_lost_shard(shell: Shell) -> None:
    shell.start(2)
    info = shell.run("cli", "-p", shell.nodes[0], "INFO", "replication")
    shell.kill(*shell.nodes[::2])
    shell.expect("--fix-with-unreachable-masters", "cluster", "check")
    shell.follow("--fix-with-unreachable-masters")
    assert shell.run("cli", "EXISTS", "a", "b") == "1\n"
    shell.expect_service()
    shell.follow("del-node")
    (shard,) = re.findall(r"sync_shard:(\w+)", info)
    shell.run("cli", "-p", shell.sentinels[0], "SENTINEL", "SYNC-FORGET", shard)
    shell.expect("Healthy")


@pytest.mark.long
def test_shard_that_is_lost_during_a_transaction(shell: Shell) -> None:
    shell.start(2, *PROTECTED)
    lost, master, _, replica = shell.nodes
    shell.run("cluster", "backup", master, "before")
    shell.kill(*shell.nodes[::2])
    # This prepares the surviving part of `MSET a 2 b 2`, as a router would.
    request = ("cli", "-p", master, "CLUSTER", "TRANSACTION", "t1", "TRY", "", key_lock(b"a"))
    token = shell.run(*request, "RELEASE", "").split()[1]
    steps = ("TOKEN", 1, token, "AS", 2, 0, 2, "WRITE", 3, "SET", "a", 2)
    assert "DONE" in shell.run(*request, "PREPARE", f"{key_slot(b'a')} {key_slot(b'b')}", *steps)
    shell.expect(f"in doubt (1 on 127.0.0.1:{master}) wait for the shard of 127.0.0.1:{lost}")
    shell.run("cli", "-p", master, "BGSAVE")
    shell.run("cluster", "failover", replica, replica, "--yes")
    shell.expect(f"in doubt (1 on 127.0.0.1:{replica})", "cluster", "check")
    fix = ("cluster", "fix", replica, "--fix-with-unreachable-masters", "--yes")
    assert "In doubt: the transaction t1" in shell.run(*fix, "--dry-run", code=1)
    assert "Committed the transaction t1" in shell.run(*fix)
    assert shell.run("cli", "GET", "a") == "2\n"
    shell.run("cluster", "restore", replica, "before", "--replace", "--yes")
    assert shell.run("cli", "MGET", "a", "b") == "1\n1\n"
    shell.run("up", "--start", "all", "--wait")
    shell.expect("Healthy")


@pytest.mark.long
def test_lost_shard_that_returns_does_not_take_its_slots_back(shell: Shell) -> None:
    shell.start(2)
    shell.kill(*shell.nodes[::2])
    shell.follow("--fix-with-unreachable-masters")
    shell.run("cli", "SET", "b", 2)
    shell.run("up", "--start", "all", "--wait")
    shell.expect("Healthy")
    assert shell.run("cli", "GET", "b") == "2\n"


@pytest.mark.long
def test_shard_whose_folders_are_lost(shell: Shell) -> None:
    shell.start(2)
    shell.run("down")
    for port in shell.nodes[::2]:
        shutil.rmtree(shell.folder / str(port))
    assert "--fix-with-unreachable-masters" in shell.run("up", "--wait", code=1)
    shell.follow("--fix-with-unreachable-masters")
    shell.run("down")
    shell.run("up", "--wait")
    shell.expect("Healthy: 2 shards, 1 key")


@pytest.mark.parametrize(
    "lost", [0, pytest.param(1, marks=pytest.mark.long)], ids=["master", "replica"]
)
def test_host_that_is_lost_in_a_power_cut(shell: Shell, lost: int) -> None:
    shell.start(1, *PROTECTED, "--appendfsync", "always")
    shell.kill(*shell.nodes, shell.sentinels[0])
    shell.expect("restarted", "up", "--start", shell.nodes[1 - lost])
    output = shell.expect("ACCEPT-LOSS")
    assert "needs an operator" in output
    assert not re.search("should take over|will (make|replace)", output)
    shell.run("cluster", "fix", "--fix-with-unreachable-masters", "--yes", code=1)
    shell.follow("ACCEPT-LOSS")
    shell.expect_service()
    assert shell.run("cli", "EXISTS", "a", "b") == "2\n"
    assert "No replica can take over" not in shell.expect("All keys are served")
    shell.follow("RESETSTAT", "cluster", "check")
    shell.run("up", "--start", "all", "--wait")
    shell.expect("Healthy")


@pytest.mark.long
def test_successor_that_is_lost_too(shell: Shell) -> None:
    shell.start(2, "--appendfsync", "always")
    master, replica = shell.nodes[::2]
    shell.run("cli", "SET", "b", 1)  # otherwise only the successor may have the MSET's commit
    shell.kill(master)
    shell.expect(f"{replica} has taken over")
    shell.kill(replica)
    shell.run("up", "--start", master)
    shell.expect("ACCEPT-LOSS")
    shell.run("cluster", "fix", "--fix-with-unreachable-masters", "--yes", code=4)
    shell.follow("ACCEPT-LOSS")
    shell.expect_service()
    assert shell.run("cli", "EXISTS", "a", "b") == "2\n"


@pytest.mark.long
def test_master_that_fails_without_most_sentinels(shell: Shell) -> None:
    shell.start(1)
    shell.kill(shell.nodes[0], *shell.sentinels[1:])
    assert "ACCEPT-LOSS" not in shell.expect("until an operator acts")
    shell.run("up", "--start", shell.sentinels[1])
    shell.expect_service()


@pytest.mark.long
def test_replica_that_was_never_in_sync(shell: Shell) -> None:
    shell.start(1, "--replica-priority", 0)
    shell.kill(shell.nodes[0])
    shell.follow("ACCEPT-LOSS")
    shell.expect_service()


@pytest.mark.long
def test_takeover_before_the_sentinels_act(shell: Shell) -> None:
    shell.start(1, "--down-after", 600_000)
    master, replica = shell.nodes
    shell.control("pause", master)
    shell.run("cluster", "failover", replica, replica, "--takeover", "--yes")
    shell.kill(master)
    shell.expect_service()


@pytest.mark.long
def test_diverged_replica(shell: Shell) -> None:
    shell.start(1, "--enable-debug-command", "yes", "--propagation-error-behavior", "ignore")
    replica = ("cli", "-p", shell.nodes[1])
    shell.run(*replica, "DEBUG", "POPULATE", 1)
    shell.run("cli", "LPUSH", "key:0", "item")
    shell.expect("propagation-error-behavior resync", "cluster", "check")
    shell.run(*replica, "CONFIG", "SET", "propagation-error-behavior", "resync")
    shell.run(*replica, "CLIENT", "KILL", "TYPE", "master")
    shell.expect("Healthy")


@pytest.mark.long
def test_endless_script(shell: Shell) -> None:
    shell.start(1, "--busy-reply-threshold", 100)
    with Client(shell.nodes[0]) as client:
        client.send("EVAL", "while true do end", 0)
        shell.expect("OK", "cli", "-p", shell.nodes[0], "SCRIPT", "KILL")
    shell.expect("Healthy")


@pytest.mark.long
def test_sentinels_that_have_lost_their_state(shell: Shell) -> None:
    shell.start(2)
    shell.kill(*shell.sentinels)
    for file in shell.folder.glob("sentinel-*/sentinel.conf"):
        file.write_text(file.read_text().replace("sync-voter ", "sync-voter 0"))
    shell.run("up", "--start", "all")
    for port in shell.sentinels:
        shell.expect("PONG", "cli", "-p", port, "PING")
    shell.follow("cluster recover")
    shell.expect("Healthy")
    shell.kill(shell.nodes[0])
    shell.expect_service()


@pytest.mark.long
def test_start_after_the_loss_of_the_sentinels(shell: Shell) -> None:
    shell.start(3)
    shell.run("down")
    for folder in shell.folder.glob("sentinel-*"):
        shutil.rmtree(folder)
    output = shell.run("up", "--wait", code=1)
    assert output.count("sentrio cluster recover") == 1, output
    shell.follow("cluster recover")
    shell.expect_service()


@pytest.mark.long
def test_refused_writes(shell: Shell) -> None:
    shell.start(1, "--min-sync-replicas", 1)
    write = ("cli", "-p", shell.nodes[0], "SET", "a", 2)
    shell.run("cli", "CONFIG", "SET", "maxmemory", 1)
    shell.expect("OOM", *write)
    shell.run("cli", "CONFIG", "SET", "maxmemory", "1gb")
    shell.expect_service()
    shell.kill(shell.nodes[1])
    shell.expect("NOSYNCREPLICAS", *write)
    shell.run("cli", "CONFIG", "SET", "min-sync-replicas", 0)
    shell.expect_service()
    snapshot = shell.folder / str(shell.nodes[0]) / "dump.rdb"
    snapshot.unlink(missing_ok=True)
    snapshot.mkdir()
    shell.run("cli", "BGSAVE")
    shell.expect("MISCONF", *write)
    shell.run("cli", "CONFIG", "SET", "stop-writes-on-bgsave-error", "no")
    shell.expect_service()
    snapshot.rmdir()


@pytest.mark.long
def test_commands_that_are_printed_in_another_directory(shell: Shell, tmp_path: Path) -> None:
    shell.start(1, *PROTECTED, "--replica-priority", 0)
    router = shell.control("processes")["router"]["port"]
    assert shell.run("cli", "-c", "-h", "localhost", "-p", router, "GET", "a") == "1\n"
    (tmp_path / "other").mkdir()
    other = Shell(tmp_path / "other")
    shell.kill(shell.nodes[0])
    other.follow("ACCEPT-LOSS", "status", "--dir", shell.folder)
    shell.expect_service()
    other.follow("del-node", "cluster", "check", "--dir", shell.folder)


@pytest.mark.long
def test_status_behind_announced_addresses(shell: Shell) -> None:
    shell.start(1)
    for port in shell.nodes:
        shell.run(
            "cli", "-p", port, "CONFIG", "SET", "cluster-announce-for", "0.0.0.0/0 localhost *"
        )
    master, replica = (f"localhost:{port}" for port in shell.nodes)
    shell.expect(master, "cli", "-u", replica, "CLUSTER", "NODES")
    assert f"{master} 1 of 1" in shell.expect("Healthy", "status", master)
    shell.kill(*shell.sentinels[1:])
    shell.expect("cannot fail over", "status", master)


@pytest.mark.long
def test_findings_of_check(shell: Shell) -> None:
    shell.start(2, *PROTECTED)
    check = ("cluster", "check", "--strict", "--ignore", "placement")
    source, target = (("cli", "-p", port) for port in shell.nodes[:2])
    ids = [shell.run(*node, "CLUSTER", "MYID").strip() for node in (source, target)]
    slot = shell.run(*source, "CLUSTER", "KEYSLOT", "b").strip()
    shell.run(*target, "CLUSTER", "SETSLOT", slot, "IMPORTING", ids[0])
    shell.run(*source, "CLUSTER", "SETSLOT", slot, "MIGRATING", ids[1])
    shell.run(*source, "CLUSTER", "DELSLOTSRANGE", 0, 999)
    shell.expect("are open", *check)
    shell.run("cluster", "fix", "--yes")
    assert shell.run("cli", "EXISTS", "a", "b") == "2\n"

    shell.run(*source, "CONFIG", "SET", "maxmemory", "1gb")
    shell.expect("`maxmemory` is", *check)
    shell.run("cli", "CONFIG", "SET", "maxmemory", "2gb")

    sentinel = ("cli", "-p", shell.sentinels[0], "SENTINEL")
    shell.run(*sentinel, "SET", "sentrio", "down-after-milliseconds", 3000)
    shell.expect("ranges from", *check)
    shell.run(*sentinel, "SET", "sentrio", "down-after-milliseconds", 2000)
    assert "3 usable" in shell.run(*sentinel, "CKQUORUM", "sentrio")
    shard = shell.run(*sentinel, "MASTERS").split()[1]
    assert "slave-priority" in shell.run(*sentinel, "REPLICAS", shard)
    for words in ("SLOWLOG GET", "LATENCY DOCTOR", "CLIENT LIST"):
        shell.run("cli", *words.split())

    router = shell.control("processes")["router"]
    shell.kill(router["port"])
    shell.expect("ROUTERS FORGET", *check)
    shell.run("cluster", "call", shell.nodes[0], "CLUSTER", "ROUTERS", "FORGET", router["address"])
    # The nodes have forgotten the router, but it is still a part of the deployment.
    assert "ROUTERS FORGET" not in shell.expect(f"up --start {router['port']}", *check)
    shell.run("up", "--start", router["port"])
    shell.expect("Healthy", *check)


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux limits a running process")
def test_a_cache_whose_supervisor_cannot_write_its_log(shell: Shell) -> None:
    shell.start(1, "--appendonly", "no", "--save", "")
    shell.expect("This is a cache")
    router = psutil.Process(shell.control("processes")["router"]["process_id"])
    psutil.Process(router.ppid()).rlimit(psutil.RLIMIT_FSIZE, (0, 0))
    shell.kill(shell.nodes[0])
    shell.expect_service()
    shell.expect("This is a cache")
