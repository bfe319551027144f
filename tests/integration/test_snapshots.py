"""Snapshots of real processes: exchanged with redis-server, after kills, under load, on full disks.

Also how a node loads a snapshot at its start.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import time
from pathlib import Path

import pytest

from sentrio.testing import ServerProcess, scale_timeout, wait_until
from tests.conftest import StartServer, require_oracle
from tests.support.clients.wire import OK, Client, Closed, Error, Simple, info
from tests.support.deployments import metered
from tests.support.deployments.persistence import DEBUG, LOADING, TIMEOUT_SECONDS, messages
from tests.support.deployments.replicas import digest
from tests.support.deployments.servers import node_command
from tests.support.samples.all_types import fill


def saved(client: Client) -> None:
    """Wait for the background snapshot to end, and check that it succeeded."""
    wait_until(lambda: info(client)["rdb_bgsave_in_progress"] == "0")
    assert info(client)["rdb_last_bgsave_status"] == "ok"


@pytest.mark.parametrize("compression", ["yes", "no"])
@pytest.mark.parametrize("ours_first", [True, False])
def test_snapshots_load_in_both_sentrio_and_redis(compression: str, ours_first: bool) -> None:
    commands = [node_command(), require_oracle()]
    names = ["node", "oracle"]
    if not ours_first:
        commands.reverse()
        names.reverse()
    options = (*DEBUG, "--rdbcompression", compression)
    writer = ServerProcess(commands[0], *options, name=names[0])
    reader = ServerProcess(commands[1], *options, name=names[1])
    with writer, Client(writer) as client:
        fill(client)
        expected = digest(client)
        assert client("BGSAVE") == Simple(b"Background saving started")
        saved(client)
        shutil.copy(writer.folder / "dump.rdb", reader.folder)
    checked = subprocess.run(
        ["redis-check-rdb", str(reader.folder / "dump.rdb")],
        capture_output=True,
        text=True,
        check=False,
    )
    assert checked.returncode == 0, checked.stdout
    with reader, Client(reader) as client:
        assert digest(client) == expected


def test_start_lines(start_node: StartServer) -> None:
    node = start_node(*DEBUG)
    with Client(node) as client:
        fill(client)
        expected = digest(client)
        keys = sum(int(value[5:].split(",")[0]) for value in info(client, "keyspace").values())
        assert client("SAVE") == OK
    node.restart()
    with Client(node) as client:
        assert digest(client) == expected
    lines = messages(node.log)
    lines = lines[lines.index("* Server initialized", lines.index("* Server initialized") + 1) :]
    assert re.fullmatch(r"\* RDB age \d+ seconds", lines[2])
    assert re.fullmatch(r"\* RDB memory usage when created \d+\.\d\d Mb", lines[3])
    assert re.fullmatch(r"\* DB loaded from disk: \d+\.\d{3} seconds", lines[5])
    assert [*lines[:2], lines[4], lines[6]] == [
        "* Server initialized",
        "* Loading RDB produced by version 8.8.0",
        f"* Done loading RDB, keys loaded: {keys}, keys expired: 0.",
        "* Ready to accept connections tcp",
    ]


def test_log_lines_of_a_snapshot(start_node: StartServer) -> None:
    node = start_node("--save", "1", "1", "--appendonly", "no")
    with Client(node) as client:
        assert client("SET", "key", "value") == OK
        wait_until(lambda: "terminated" in node.log)
        saved(client)
    lines = messages(node.log)
    lines = lines[lines.index("* 1 changes in 1 seconds. Saving...") :]
    assert lines[1:4] == [
        "* Background saving started",
        "* DB saved on disk",
        "* Background saving terminated with success",
    ]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_signal_saves_a_snapshot_if_save_points_are_set(
    start_node: StartServer, number: signal.Signals
) -> None:
    node = start_node("--save", "3600", "1000", "--appendonly", "no", "--rdb-key-save-delay", "0")
    with Client(node) as client:
        assert client("SET", "key", "value") == OK
        assert client("CONFIG", "SET", "rdb-key-save-delay", "10000000") == OK
        assert client("BGSAVE") == Simple(b"Background saving started")
        assert client("CONFIG", "SET", "rdb-key-save-delay", "0") == OK
        os.kill(node.pid, number)
        with pytest.raises(Closed):
            client.read()
    assert node.wait_for_exit() == 0
    lines = messages(node.log)
    lines = lines[lines.index("* User requested shutdown...") :]
    assert lines[:5] == [
        "* User requested shutdown...",
        "# There is a background save in progress. Cancelling it!",
        "* Saving the final RDB snapshot before exiting.",
        "# Background saving cancelled",
        "* DB saved on disk",
    ]
    assert [path.name for path in node.folder.glob("*rdb")] == ["dump.rdb"]
    node.start()
    with Client(node) as client:
        assert client("GET", "key") == b"value"


def test_kill_while_saving_leaves_the_old_snapshot(start_node: StartServer) -> None:
    node = start_node()
    with Client(node) as client:
        assert client("SET", "key", "old") == OK
        assert client("SAVE") == OK
        old = (node.folder / "dump.rdb").read_bytes()
        for number in range(1000):
            assert client("SET", f"key:{number}", os.urandom(300)) == OK
        assert client("SET", "key", "new") == OK
        assert client("CONFIG", "SET", "rdb-key-save-delay", "20000") == OK
        assert client("BGSAVE") == Simple(b"Background saving started")
        aside = node.folder / f"temp-{node.pid}.rdb"
        wait_until(aside.exists)
        node.kill()
    assert (node.folder / "dump.rdb").read_bytes() == old
    foreign = node.folder / f"temp-{os.getpid()}.rdb"
    foreign.touch()
    node.start()
    with Client(node) as client:
        assert client("GET", "key") == b"old"
    assert (aside.exists(), foreign.exists()) == (False, True)


@pytest.mark.quick
def test_snapshot_is_point_in_time(start_node: StartServer) -> None:
    """Keys that are always written together are equal in it, however long it takes."""
    node = start_node(*DEBUG)
    with Client(node) as client, Client(node) as writer:
        assert client("DEBUG", "POPULATE", 20_000) == OK
        assert client("CONFIG", "SET", "rdb-key-save-delay", "60") == OK
        rounds = 0

        def write() -> None:
            nonlocal rounds
            rounds += 1
            for number in range(50):
                assert writer("MSET", f"a:{number}", rounds, f"b:{number}", rounds) == OK
                assert writer("RPUSH", f"list:{number}", rounds) == rounds

        write()
        assert client("BGSAVE") == Simple(b"Background saving started")
        while info(client)["rdb_bgsave_in_progress"] == "1":
            write()
        saved(client)
        assert rounds > 1
        assert int(info(client)["rdb_changes_since_last_save"]) == (rounds - 1) * 150
    node.kill()
    node.start()
    with Client(node) as client:
        for number in range(50):
            assert client("MGET", f"a:{number}", f"b:{number}") == [b"1", b"1"]
            assert client("LLEN", f"list:{number}") == 1


def test_quit_closes_the_socket_during_bgsave(start_node: StartServer) -> None:
    """The child inherits the sockets, but must not keep them open."""
    node = start_node()
    with Client(node) as client, Client(node) as leaver:
        assert client("SET", "key", "value") == OK
        assert client("CONFIG", "SET", "rdb-key-save-delay", "100000000") == OK
        assert client("BGSAVE") == Simple(b"Background saving started")
        assert leaver("QUIT") == OK
        assert leaver.read_rest() == b""
        assert info(client)["rdb_bgsave_in_progress"] == "1"
        assert client("FLUSHALL") == OK
        assert info(client)["rdb_bgsave_in_progress"] == "0"


@pytest.mark.parametrize("logged", ["no", "yes"])
def test_fields_of_info(logged: str) -> None:
    options = ("--save", "", "--appendonly", logged)
    with (
        ServerProcess(node_command(), *options) as node,
        ServerProcess(require_oracle(), *options, name="oracle") as oracle,
        Client(node) as client,
        Client(oracle) as other,
    ):
        kept_logs = {"aof_history_size", "aof_history_files"}  # Redis deletes those logs
        assert info(client, "persistence").keys() - kept_logs == info(other, "persistence").keys()


# Loading.


@pytest.fixture
def loading_node(start_node: StartServer) -> ServerProcess:
    """A node that loads slowly: ten milliseconds for each of a thousand keys."""
    node = start_node(*DEBUG)
    with Client(node) as client:
        assert client("DEBUG", "POPULATE", 1000) == OK
        assert client("SAVE") == OK
    node.kill()
    node.directives += ["--key-load-delay", "10000", "--save", "3600", "1", "--appendonly", "no"]
    node.launch()
    return node


def connect(node: ServerProcess) -> Client:
    """Connect as soon as the node accepts connections."""
    deadline = time.monotonic() + scale_timeout(TIMEOUT_SECONDS)
    while True:
        try:
            return Client(node)
        except OSError:
            assert time.monotonic() < deadline
            time.sleep(0.01)


def test_clients_while_loading(loading_node: ServerProcess) -> None:
    with connect(loading_node) as client:
        for request in (["PING"], ["GET", "key:1"], ["SET", "key:1", "x"], ["SAVE"], ["DBSIZE"]):
            assert client(*request) == LOADING
        fields = info(client, "persistence")
        assert fields["loading"] == "1"
        assert int(fields["loading_total_bytes"]) > 10_000
        assert abs(int(fields["loading_start_time"]) - time.time()) < TIMEOUT_SECONDS
        assert client("COMMAND", "COUNT") != LOADING
        assert client("CONFIG", "SET", "key-load-delay", "0") == OK
        assert not isinstance(client("CLIENT", "ID"), Error)
        wait_until(lambda: client("DBSIZE") != LOADING)
        assert client("DBSIZE") == 1000
        assert info(client)["loading"] == "0"


@pytest.mark.parametrize("how", ["SHUTDOWN", "SHUTDOWN SAVE", "SIGTERM", "SIGINT"])
def test_shutdown_while_loading_leaves_the_snapshot_unchanged(
    loading_node: ServerProcess, how: str
) -> None:
    path = loading_node.folder / "dump.rdb"
    before = path.read_bytes(), path.stat().st_mtime_ns
    with connect(loading_node) as client:
        assert client("PING") == LOADING
        if how.startswith("SIG"):
            os.kill(loading_node.pid, signal.Signals[how])
        else:
            client.send(*how.split())
        assert client.read_rest() == b""
    assert loading_node.wait_for_exit() == 0
    assert (path.read_bytes(), path.stat().st_mtime_ns) == before
    if how.startswith("SIG"):
        assert "Received shutdown signal during loading, scheduling shutdown." in loading_node.log


@pytest.mark.parametrize("damage", ["cut", "flipped", "empty"])
def test_damaged_snapshot_fails_startup(damage: str) -> None:
    node = ServerProcess(node_command(), *DEBUG)
    path = node.folder / "dump.rdb"
    with node, Client(node) as client:
        fill(client)
        assert client("SAVE") == OK
        content = bytearray(path.read_bytes())
        node.kill()
        if damage == "cut":
            del content[-100:]
        elif damage == "flipped":
            content[len(content) // 2] ^= 0x40
        else:
            content.clear()
        path.write_bytes(content)
        before = path.stat().st_mtime_ns
        node.launch()
        assert node.wait_for_exit() == 1
        lines = messages(node.log)
        assert re.search(
            rf"# Bad file format reading the RDB file {re.escape(str(path))} at offset \d+: .",
            lines[-5],
        )
        assert lines[-4].endswith(f"redis-check-rdb {path}")
        assert lines[-1] == "# Fatal error loading the DB, check server logs. Exiting."
        assert (path.read_bytes(), path.stat().st_mtime_ns) == (bytes(content), before)


# Many keys, and full or read-only disks.

KEYS = 300_000
FORK_LIMIT = 100.0  # milliseconds
MAX_STEP_MS = 20.0


def test_neither_forking_nor_loading_holds_the_server_up() -> None:
    with metered.start(*DEBUG) as node:
        with Client(node, timeout=TIMEOUT_SECONDS) as client:
            for first in range(0, KEYS, 10_000):
                assert client("DEBUG", "POPULATE", 10_000, f"key:{first}", 20) == OK
            metered.longest_run(client)
            assert client("BGSAVE") == Simple(b"Background saving started")
            while info(client)["rdb_bgsave_in_progress"] == "1":
                assert client("SET", "key", "value") == OK
            saved(client)
            longest, task = metered.longest_run(client)
            assert longest < scale_timeout(FORK_LIMIT), task
        node.kill()
        node.launch()
        with connect(node) as client:
            wait_until(lambda: client("DBSIZE") != LOADING)
            longest, task = metered.longest_run(client)
            assert longest < scale_timeout(MAX_STEP_MS), task
            assert client("DBSIZE") == KEYS


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="only root may mount a file system")
def test_a_full_disk(start_node: StartServer, small_disk: Path) -> None:
    node = start_node(
        "--save", "3600", "1", "--appendonly", "no", "--enable-protected-configs", "yes"
    )
    with Client(node) as client:
        assert client("CONFIG", "SET", "dir", str(small_disk)) == OK
        assert client("SET", "key", "old") == OK
        assert client("SAVE") == OK
        assert client("SET", "key", "new") == OK
        assert client("SET", "big", os.urandom(2_000_000)) == OK
        assert client("BGSAVE") == Simple(b"Background saving started")
        wait_until(lambda: info(client)["rdb_last_bgsave_status"] == "err")
        assert f"in {small_disk}): No space left on device" in node.log
        refusal = client("SET", "key", "value")
        assert isinstance(refusal, Error)
        assert refusal.text.startswith(b"MISCONF Redis is configured to save RDB snapshots")
        assert client("GET", "key") == b"new"
        assert {path.name for path in small_disk.iterdir()} == {"dump.rdb"}
        assert (small_disk / "dump.rdb").stat().st_size < 1000
        remount(small_disk, "size=8m")
        assert client("BGSAVE") == Simple(b"Background saving started")
        saved(client)
        assert client("SET", "key", "newer") == OK
        assert client("SAVE") == OK

        # The disk becomes read-only, and then writable again.
        remount(small_disk, "ro")
        assert client("CONFIG", "SET", "save", "1 1") == OK
        assert client("SET", "key", "newest") == OK
        wait_until(lambda: info(client)["rdb_last_bgsave_status"] == "err")
        assert "Read-only file system" in node.log
        assert client("SET", "key", "value") == refusal
        assert client("GET", "key") == b"newest"
        remount(small_disk, "rw")
        wait_until(lambda: client("SET", "other", "value") == OK)
        assert info(client)["rdb_last_bgsave_status"] == "ok"
        client.send("SHUTDOWN", "NOSAVE")
        assert client.read_rest() == b""
    assert node.wait_for_exit() == 0


def remount(place: Path, options: str) -> None:
    """Change the mount options of a file system."""
    subprocess.run(["mount", "-o", f"remount,{options}", str(place)], check=True)


def test_a_fixture_waits_beyond_its_timeout_while_the_node_loads(node: ServerProcess) -> None:
    for number in range(100):
        node.call("SET", number, os.urandom(8192).hex())
    node.call("SAVE")
    node.terminate()
    node.directives += ["--key-load-delay", str(round(scale_timeout(10_000)))]
    node.launch()
    assert node.info("persistence")["loading"] == "1"
    node.wait_until_ready(timeout=0.4)
    assert node.call("DBSIZE") == 100
