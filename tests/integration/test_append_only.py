"""The append-only file of real processes: exchanged with redis-server, after kills, on a full disk.

A *log* is an append-only file, with its base and its manifest.
"""

from __future__ import annotations

import os
import random
import shutil
import subprocess
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

import pytest

from sentrio.testing import ServerProcess, scale_timeout, wait_until
from tests.conftest import (
    StartServer,
    require_newest,
    require_oracle,
    require_program,
    require_valkey,
)
from tests.plugins.suites import long
from tests.support.clients.background import Background
from tests.support.clients.wire import OK, Client, Closed, Error, Simple, info
from tests.support.deployments.persistence import DEBUG, LOADING, TIMEOUT_SECONDS, messages
from tests.support.deployments.replicas import digest
from tests.support.deployments.servers import node_command
from tests.support.samples.all_types import fill

LOGGED = ("--save", "", "--appendonly", "yes", "--appendfsync", "everysec", *DEBUG)
LOG_FOLDER = "appendonlydir"
STARTED = Simple(b"Background append only file rewriting started")


def copy_log(source: ServerProcess, target: ServerProcess) -> None:
    """Copy a running server's log, including any writes that a slow fsync has postponed."""
    with Client(source) as client:
        wait_until(lambda: info(client)["aof_buffer_length"] == "0")
    shutil.copytree(source.folder / LOG_FOLDER, target.folder / LOG_FOLDER)


def rewritten(client: Client) -> None:
    """Wait for the background rewrite to end, and check that it succeeded."""
    wait_until(
        lambda: (
            info(client)["aof_rewrite_in_progress"] == "0"
            and info(client)["aof_rewrite_scheduled"] == "0"
        )
    )
    assert info(client)["aof_last_bgrewrite_status"] == "ok"


def check(folder: Path, program: Path | None = None) -> None:
    """Check the log with redis-check-aof, or with another version of it."""
    manifest = folder / LOG_FOLDER / "appendonly.aof.manifest"
    checked = subprocess.run(
        [program or require_program("redis-check-aof"), str(manifest)],
        capture_output=True,
        text=True,
        check=False,
    )
    assert checked.returncode == 0, checked.stdout + checked.stderr
    assert "All AOF files and manifest are valid" in checked.stdout


def change(client: Client) -> None:
    """Send writes whose effect depends on the existing data or on chance."""
    for words in (
        "INCRBYFLOAT number:3x 1.5",
        "SPOP set:600 5",
        "EXPIRE hash:600 500",
        "GETEX string:3 EX 100",
        "LPOP list:600 3",
        "ZPOPMIN zset:600 2",
        "SELECT 7",
        "SET other value PX 1000000",
        "SWAPDB 7 8",
        "SELECT 0",
        "COPY string:600 renamed REPLACE",
    ):
        assert not isinstance(client(*words.split()), Error), words
    for words in ("MULTI", "INCR counter", "APPEND counter 1", "SADD s a b c", "EXEC"):
        assert not isinstance(client(*words.split()), Error)


@pytest.mark.parametrize("preamble", ["yes", "no"])
@pytest.mark.parametrize("times", ["yes", "no"])
@pytest.mark.parametrize("ours_first", [True, False])
def test_aof_round_trips_between_sentrio_and_redis(
    preamble: str, times: str, ours_first: bool
) -> None:
    commands = [node_command(), require_oracle()]
    names = ["node", "oracle"]
    if not ours_first:
        commands.reverse()
        names.reverse()
    options = (*LOGGED, "--aof-use-rdb-preamble", preamble, "--aof-timestamp-enabled", times)
    writer = ServerProcess(commands[0], *options, name=names[0])
    reader = ServerProcess(commands[1], *options, name=names[1])
    with writer, Client(writer) as client:
        fill(client)
        assert client("BGREWRITEAOF") == STARTED
        change(client)
        rewritten(client)
        change(client)
        expected = digest(client)
        suffix = "rdb" if preamble == "yes" else "aof"
        kept = [path.name for path in (writer.folder / LOG_FOLDER).iterdir()]
        assert sorted(name for name in kept if not name.endswith(".synced")) == [
            f"appendonly.aof.2.base.{suffix}",
            "appendonly.aof.2.incr.aof",
            "appendonly.aof.manifest",
        ]
        copy_log(writer, reader)
    check(reader.folder)
    with reader, Client(reader) as client:
        assert digest(client) == expected

        # The second server appends to the log; a server of the first kind then reads it.
        change(client)
        expected = digest(client)
        back = ServerProcess(commands[0], *options, name=names[0])
        copy_log(reader, back)
    with back, Client(back) as client:
        assert digest(client) == expected


@pytest.mark.parametrize("preamble", ["yes", long("no")])
@pytest.mark.parametrize("require", [require_newest, require_valkey], ids=["redis", "valkey"])
def test_newer_servers_can_load_extend_and_rewrite_our_aof(
    require: Callable[[], list[str]], preamble: str, tmp_path: Path
) -> None:
    """They load all our checksums and annotations, append to the log, and rewrite it."""
    theirs = require()
    program = Path(theirs[0])
    options = [*LOGGED, "--dir", str(tmp_path), "--aof-use-rdb-preamble", preamble]
    options += ["--aof-timestamp-enabled", "yes"]
    with ServerProcess(node_command(), *options) as node, Client(node) as client:
        with ServerProcess(node_command(), "--replicaof", "127.0.0.1", str(node.port)) as replica:
            node.call("CONFIG", "SET", "repl-diskless-sync-delay", 0)
            replica.wait_until_synchronized()  # From now on, the log has replication offsets.
        wait_until(
            lambda: "rdb_bgsave_in_progress:0" in node.call("INFO", "persistence"),
            "the end of the child that has served the replica",
        )
        fill(client)
        assert client("BGREWRITEAOF") == STARTED
        rewritten(client)
        change(client)
        assert client("SAVE") == OK
        expected = digest(client)
    log = (tmp_path / LOG_FOLDER / "appendonly.aof.2.incr.aof").read_bytes()
    assert all(tag in log for tag in (b"#CRC:", b"#TS:", b"#REPL:"))
    assert b"# checksum " in (tmp_path / LOG_FOLDER / "appendonly.aof.manifest").read_bytes()

    # Only our own base is checked, since valkey-check-aof 9.1.0 rejects that of Valkey 9.1.0.
    check(tmp_path, program.with_name(program.name.replace("server", "check-aof")))
    check_snapshot = program.with_name(program.name.replace("server", "check-rdb"))
    subprocess.run([check_snapshot, tmp_path / "dump.rdb"], check=True)
    with ServerProcess(theirs, *options, "--appendonly", "no") as server, Client(server) as client:
        assert digest(client) == expected

    ours = node_command()
    turns = ((theirs, False), (ours, False), (theirs, True), (ours, False), (theirs, False))
    for command, rewrites in turns:
        with ServerProcess(command, *options) as server, Client(server) as client:
            assert digest(client) == expected
            if rewrites:
                assert client("BGREWRITEAOF") == STARTED
                rewritten(client)
            change(client)
            expected = digest(client)


@pytest.mark.long_except("redis")
@pytest.mark.parametrize("require", [require_newest, require_valkey], ids=["redis", "valkey"])
def test_newer_servers_catch_up_from_our_aof_and_load_a_replicas(
    require: Callable[[], list[str]],
) -> None:
    """The replica's log has a snapshot of its master as its base, and then the whole stream."""
    with ServerProcess(node_command(), *LOGGED, "--repl-diskless-sync-delay", "0") as master:
        master.call("HSET", "hash", "field", "value")
        following = ("--replicaof", "127.0.0.1", str(master.port))
        with (
            ServerProcess(require(), *DEBUG, "--save", "3600 1", *following) as theirs,
            ServerProcess(node_command(), *LOGGED, *following) as ours,
            Client(master) as client,
        ):
            for replica in (theirs, ours):
                replica.wait_until_synchronized()
            wait_until(lambda: info(client)["rdb_bgsave_in_progress"] == "0")
            theirs.terminate()  # its final snapshot has its offset
            ours.kill()
            client("SELECT", 3)
            for _ in range(6):
                client("RPUSH", "list", os.urandom(1 << 20))
                client("PUBLISH", "news", "hello")
            assert client("BGREWRITEAOF") == STARTED
            rewritten(client)
            for replica in (theirs, ours):
                replica.start().wait_until_synchronized()
            client("INCR", "counter")
            assert client("WAIT", 2, int(TIMEOUT_SECONDS * 1000)) == 2
            assert info(client)["sync_full"] == "2"
            expected = master.call("DEBUG", "DIGEST")
            assert theirs.call("DEBUG", "DIGEST") == ours.call("DEBUG", "DIGEST") == expected
            ours.terminate()
            with ServerProcess(require(), *LOGGED, "--dir", str(ours.folder)) as reader:
                assert reader.call("DEBUG", "DIGEST") == expected
                assert "CRITICAL" not in reader.log


def test_redis_check_aof_truncates_the_log_to_a_timestamp(start_node: StartServer) -> None:
    """redis-check-aof truncates it by the timestamps that it contains."""
    program = require_program("redis-check-aof")
    node = start_node(*LOGGED, "--aof-timestamp-enabled", "yes", "--appendfsync", "always")
    folder = node.folder / LOG_FOLDER
    log = folder / "appendonly.aof.1.incr.aof"
    with Client(node) as client:
        assert client("SET", "key", "before") == OK
        first = int(log.read_bytes().split(b"\r\n")[1].removeprefix(b"#TS:"))
        wait_until(lambda: time.time() > first + 1.1)
        assert client("SET", "key", "after") == OK
    node.kill()
    command = [
        program,
        "--truncate-to-timestamp",
        str(first),
        str(folder / "appendonly.aof.manifest"),
    ]
    run = subprocess.run(
        command, capture_output=True, text=True, check=False, timeout=scale_timeout(60)
    )
    assert run.returncode == 0, run.stdout
    assert "Successfully truncated" in run.stdout
    node.restart()
    with Client(node) as client:
        assert client("GET", "key") == b"before"


def test_aof_rewrite_keeps_function_libraries() -> None:
    """Our node cannot call the functions, but a rewrite keeps them."""
    library = "#!lua name=lib\nredis.register_function('f', function() return 1 end)"
    oracle = ServerProcess(require_oracle(), *LOGGED, name="oracle")
    node = ServerProcess(node_command(), *LOGGED, name="node")
    back = ServerProcess(require_oracle(), *LOGGED, name="oracle")
    with oracle, Client(oracle) as client:
        assert client("FUNCTION", "LOAD", library) == b"lib"
        client("BGREWRITEAOF")
        rewritten(client)
        copy_log(oracle, node)
    with node, Client(node) as client:
        client("SET", "key", "value")
        assert client("BGREWRITEAOF") == STARTED
        rewritten(client)
        copy_log(node, back)
    with back, Client(back) as client:
        assert client("FCALL", "f", 0) == 1
        assert client("GET", "key") == b"value"


def test_start_lines(start_node: StartServer) -> None:
    node = start_node(*LOGGED)
    with Client(node) as client:
        fill(client)
        expected = digest(client)
    node.restart()
    with Client(node) as client:
        assert digest(client) == expected
    lines = messages(node.log)
    for text in (
        "* Creating AOF base file appendonly.aof.1.base.rdb on server start",
        "* Creating AOF incr file appendonly.aof.1.incr.aof on server start",
        "* Calling fsync() on the AOF file.",
        "* Reading RDB base file on AOF loading...",
        "* RDB is base AOF",
        "* Opening AOF incr file appendonly.aof.1.incr.aof on server start",
    ):
        assert text in lines, text
    for start in (
        "* DB loaded from base file appendonly.aof.1.base.rdb: ",
        "* DB loaded from incr file appendonly.aof.1.incr.aof: ",
        "* DB loaded from append only file: ",
    ):
        assert any(line.startswith(start) for line in lines), start


def test_clients_wait_while_it_is_loaded() -> None:
    server = ServerProcess(node_command(), *LOGGED, "--appendfsync", "always")
    with server:
        with Client(server) as client:
            for number in range(2000):
                client.send("RPUSH", f"list:{number % 100}", number)
            for _ in range(2000):
                client.read()
            expected = digest(client)
        server.kill()
        server.directives += ["--key-load-delay", "500"]
        server.launch()
        wait_until(lambda: can_connect(server))
        with Client(server) as client:
            assert client("PING") == client("GET", "list:1") == LOADING
            fields = info(client, "persistence")
            assert fields["loading"] == "1"
            assert int(fields["loading_total_bytes"]) > 50_000
            assert client("CONFIG", "SET", "appendonly", "no") == LOADING
            wait_until(lambda: info(client)["loading"] == "0")
            assert digest(client) == expected
            assert client("SET", "key", "value") == OK
        # A shutdown during loading works, and does not change the log.
        server.kill()
        before = (server.folder / LOG_FOLDER / "appendonly.aof.1.incr.aof").read_bytes()
        server.launch()
        wait_until(lambda: can_connect(server))
        with Client(server) as client:
            client.send("SHUTDOWN")
            assert server.wait_for_exit(TIMEOUT_SECONDS) == 0
        assert (server.folder / LOG_FOLDER / "appendonly.aof.1.incr.aof").read_bytes() == before


def can_connect(server: ServerProcess) -> bool:
    """Return whether the server accepts connections."""
    try:
        Client(server).close()
    except OSError:
        return False
    return True


class Load(Background):
    """A client that writes increasing numbers, and records when each was acknowledged."""

    def __init__(self, server: ServerProcess, number: int) -> None:
        super().__init__()
        self._server = server
        self._key = f"load:{number}"
        self.acknowledged: list[tuple[float, int]] = []

    def run(self) -> None:
        try:
            with Client(self._server) as client:
                value = 0
                while not self.stopping.is_set():
                    for _ in range(10):
                        value += 1
                        client.send("SET", self._key, value)
                        client.send("SADD", f"{self._key}:all", value)
                    for at in range(value - 9, value + 1):
                        replies = [client.read(), client.read()]
                        assert not any(isinstance(reply, Error) for reply in replies), replies
                        self.acknowledged.append((time.monotonic(), at))
        except OSError, Closed:
            return

    def has_come(self, count: int) -> bool:
        """Return whether more than ``count`` writes have been acknowledged."""
        return len(self.acknowledged) > count

    def lost(self, client: Client, before: float) -> int:
        """Return how many of the writes acknowledged before a time are missing."""
        wanted = [value for at, value in self.acknowledged if at < before]
        if not wanted:
            return 0
        current = client("GET", self._key)
        assert isinstance(current, bytes)
        lost = max(0, wanted[-1] - int(current))
        for at in range(0, len(wanted), 1000):
            batch = wanted[at : at + 1000]
            found = client("SMISMEMBER", f"{self._key}:all", *batch)
            assert isinstance(found, list)
            lost += found.count(0)
        return lost


def have_come(loads: Sequence[Load], count: int) -> bool:
    """Return whether each client has had more than ``count`` writes acknowledged."""
    return all(load.has_come(count) for load in loads)


def is_rewriting(client: Client) -> bool:
    return info(client)["aof_rewrite_in_progress"] == "1"


def is_saving(client: Client) -> bool:
    return info(client)["rdb_bgsave_in_progress"] == "1"


KILLS = int(os.environ.get("SENTRIO_KILLS", "6"))
"""How often the test below kills each server."""

FILLER = 300
"""The number of keys that make snapshots take a while."""


@pytest.mark.parametrize(("policy", "grace"), [("always", 0.0), ("everysec", 2.0), ("no", 2.0)])
def test_nothing_acknowledged_is_lost_by_kills(policy: str, grace: float) -> None:
    """The server is killed under load: at random times, during a rewrite, and during a snapshot."""
    rng = random.Random()
    options = ("--auto-aof-rewrite-min-size", "20kb", "--auto-aof-rewrite-percentage", "50")
    delay = ("--rdb-key-save-delay", "500")
    server = ServerProcess(node_command(), *LOGGED, *options, *delay, "--appendfsync", policy)
    rewrites = saves = 0
    with server:
        for turn in range(KILLS):
            with Client(server) as client:
                assert client("MSET", *(f"key:{n // 2}" for n in range(2 * FILLER))) == OK
                loads = [Load(server, number).start() for number in range(3)]
                if turn % 3 == 1:
                    wait_until(partial(is_rewriting, client))
                elif turn % 3 == 2:
                    wait_until(partial(try_to_save, client))
                    saves += is_saving(client)
                come = max(len(load.acknowledged) for load in loads)
                wait_until(partial(have_come, loads, come + rng.randrange(1, 300)))
                rewrites += int(info(client)["aof_rewrites"])
            server.kill()
            killed = time.monotonic()
            for load in loads:
                load.stop()
            server.restart(timeout=TIMEOUT_SECONDS)
            with Client(server) as client:
                assert sum(load.lost(client, killed - grace) for load in loads) == 0
                assert client("DBSIZE") == FILLER + 2 * len(loads)
                assert client("FLUSHALL") == OK
        # An automatic rewrite would delete files while they are being checked.
        with Client(server) as client:
            assert client("CONFIG", "SET", "auto-aof-rewrite-percentage", 0) == OK
            wait_until(lambda: not is_rewriting(client))
        check(server.folder)
        snapshot = server.folder / "dump.rdb"
        if snapshot.exists():
            subprocess.run(["redis-check-rdb", snapshot], check=True, stdout=subprocess.DEVNULL)
    assert rewrites > 0
    assert saves > 0


def try_to_save(client: Client) -> bool:
    """Start a snapshot unless another child process runs; return whether it has started."""
    return client("BGSAVE") == Simple(b"Background saving started")


@pytest.mark.quick
def test_a_rewrite_under_load(start_node: StartServer) -> None:
    node = start_node(*LOGGED, "--rdb-key-save-delay", "200")
    with Client(node) as client:
        assert client("DEBUG", "POPULATE", 3000) == OK
        assert client("BGREWRITEAOF") == STARTED
        loads = [Load(node, number).start() for number in range(2)]
        wait_until(lambda: have_come(loads, 300))
        rewritten(client)
        wait_until(lambda: have_come(loads, 600))
    node.kill()
    killed = time.monotonic()
    for load in loads:
        load.stop()
    node.restart()
    with Client(node) as client:
        assert sum(load.lost(client, killed - 2.0) for load in loads) == 0
        assert isinstance(size := client("DBSIZE"), int)
        assert size == 3000 + 2 * len(loads)


def test_startup_prefers_the_aof_to_the_snapshot(start_node: StartServer) -> None:
    node = start_node(*LOGGED, "--appendfsync", "always")
    with Client(node) as client:
        assert client("SET", "key", "snapshot") == OK
        assert client("SAVE") == OK
        assert client("SET", "key", "log") == OK
    node.kill()
    node.restart()
    with Client(node) as client:
        assert client("GET", "key") == b"log"
    node.kill()
    node.directives[node.directives.index("--appendonly") + 1] = "no"
    # Without save points it would be a cache, which skips an outdated snapshot.
    node.directives[node.directives.index("--save") + 1] = "3600 1"
    node.restart()
    with Client(node) as client:
        assert client("GET", "key") == b"snapshot"


def test_damaged_aof_fails_startup_and_is_left_unchanged(tmp_path: Path) -> None:
    server = ServerProcess(node_command(), *LOGGED)
    with server:
        with Client(server) as client:
            fill(client)
        server.kill()
        place = server.folder / LOG_FOLDER / "appendonly.aof.1.incr.aof"
        octets = bytearray(place.read_bytes())
        octets[octets.index(b"*", 1000)] ^= 1
        place.write_bytes(octets)
        process = subprocess.run(
            [
                *node_command(),
                *("--port", "0", "--unixsocket", str(tmp_path / "socket")),
                *("--dir", str(server.folder), *LOGGED),
            ],
            capture_output=True,
            text=True,
            timeout=scale_timeout(60),
            check=False,
        )
        assert process.returncode == 1
        assert "Bad file format reading the append only file appendonly.aof.1.incr.aof" in (
            process.stdout
        )
        assert "--accept-damaged-files yes" in process.stdout
        assert place.read_bytes() == octets


def test_a_full_disk(small_disk: Path, tmp_path: Path) -> None:
    server = ServerProcess(node_command(), *LOGGED, "--auto-aof-rewrite-percentage", "0")
    shutil.rmtree(server.folder)
    server.folder = small_disk
    server.log_path = tmp_path / "log"
    ballast = small_disk / "ballast"
    server.start()
    try:
        with Client(server) as client:
            ballast.write_bytes(b"x" * 400_000)
            written = 0
            reply: object = OK
            while reply == OK:
                reply = client("SET", f"key:{written}", os.urandom(10_000))
                written += 1
            assert reply == Error(
                b"MISCONF Errors writing to the AOF file: No space left on device"
            )
            written -= 1
            assert client("PING") == reply
            assert isinstance(client("GET", "key:0"), bytes)
            assert info(client)["aof_last_write_status"] == "err"
            assert client("BGREWRITEAOF") != STARTED
            ballast.unlink()
            wait_until(lambda: client("SET", "after", "room") == OK)
            assert info(client)["aof_last_write_status"] == "ok"
            expected = digest(client)
            # With everysec, a write may be delayed while the file is being synced.
            wait_until(lambda: info(client)["aof_buffer_length"] == "0")
        server.kill()
        check(small_disk)
        server.restart()
        with Client(server) as client:
            assert digest(client) == expected
            # `after`, and all acknowledged writes, including that which found the disk full.
            assert client("DBSIZE") == written + 1
    finally:
        server.stop()
