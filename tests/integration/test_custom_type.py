"""A data type in plain Python (`tests/tally`) works wherever a built-in one does."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from sentrio.testing import Cluster, ServerProcess, wait_until
from tests.conftest import StartServer, require_program
from tests.wire import OK, Client, Error, Simple

ROOT: Final = Path(__file__).resolve().parents[2]
# The checkout comes last in the path, so that the installed Sentrio runs, which may be compiled.
TALLY_NODE: Final = (
    *(sys.executable, "-P", "-c"),
    f"import sys; sys.path.append({str(ROOT)!r}); import tests.tally.__main__",
)
DIRECTIVES: Final = ("--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0")
ITEMS: Final = 600  # so many that MIGRATE and deletion work in steps


def fill(server: ServerProcess, key: str) -> object:
    """Make a tally, and return its digest."""
    with Client(server.address) as client:
        for number in range(ITEMS):
            assert client("TALLY.ADD", key, f"item {number}", number - 5) == number - 5
    return server.call("DEBUG", "DIGEST-VALUE", key)


def check(server: ServerProcess, key: str, digest: object) -> None:
    assert server.call("TALLY.GET", key, "item 2") == -3
    assert server.call("DEBUG", "DIGEST-VALUE", key) == digest


@pytest.fixture(scope="module")
def server() -> Iterator[ServerProcess]:
    with ServerProcess(TALLY_NODE, *DIRECTIVES) as server:
        yield server


def test_commands_for_any_key(server: ServerProcess, start_node: StartServer) -> None:
    digest = fill(server, "votes")
    with Client(server.address) as client:
        assert client("SET", "text", "x") == OK
        assert client("TYPE", "votes") == Simple(b"tally")
        assert client("SCAN", 0, "TYPE", "tally") == [b"0", [b"votes"]]
        assert client("OBJECT", "ENCODING", "votes") == b"raw"
        assert server.call("MEMORY", "USAGE", "votes") > ITEMS * 100
        assert isinstance(client("GET", "votes"), Error)
        payload = client("DUMP", "votes")
        assert isinstance(payload, bytes)
        assert client("RESTORE", "restored", 0, payload) == OK
        check(server, "restored", digest)
        assert client("COPY", "votes", "copy") == 1
        before = client("DEBUG", "DIGEST")
        assert client("TALLY.ADD", "votes", "item 2", 1) == -2
        assert client("DEBUG", "DIGEST") != before
        check(server, "copy", digest)
        assert client("DEL", "votes", "restored", "copy", "text") == 4
    with Client(start_node().address) as plain:
        assert plain("RESTORE", "votes", 0, payload) == Error(b"ERR Bad data format")


def test_acl_category(server: ServerProcess) -> None:
    assert server.call("ACL", "CAT")[-1] == "tally"
    assert server.call("ACL", "CAT", "tally") == ["tally.add", "tally.get"]
    assert server.call("COMMAND", "INFO", "tally.get")[0][6] == ["@read", "@fast", "@tally"]
    server.call("ACL", "SETUSER", "teller", "on", "nopass", "~*", "+@tally")
    assert server.call("ACL", "DRYRUN", "teller", "TALLY.GET", "k", "item") == "OK"
    assert "no permissions" in server.call("ACL", "DRYRUN", "teller", "GET", "k")


def test_redis_check_rdb_accepts_a_snapshot(server: ServerProcess) -> None:
    checker = require_program("redis-check-rdb")
    fill(server, "checked")
    server.call("SAVE")
    server.call("DEL", "checked")
    subprocess.run([checker, server.folder / "dump.rdb"], check=True, capture_output=True)


@pytest.mark.parametrize("form", ["snapshot", "aof-with-preamble", "aof-of-commands"])
def test_restart(form: str) -> None:
    with ServerProcess(TALLY_NODE, *DIRECTIVES) as server:
        digest = fill(server, "votes")
        if form == "snapshot":
            server.call("SAVE")
        else:
            preamble = "yes" if form == "aof-with-preamble" else "no"
            # Turning the file on writes its base, so the tally is not in the log of commands.
            server.call("CONFIG", "SET", "aof-use-rdb-preamble", preamble, "appendonly", "yes")
            wait_until(lambda: has_written_base(server), "the base of the append-only file")
            server.directives += ["--appendonly", "yes"]
        server.kill()
        server.start()
        check(server, "votes", digest)


def has_written_base(server: ServerProcess) -> bool:
    info = server.info()
    return info["aof_rewrites"] == "1" and info["aof_rewrite_in_progress"] == "0"


def test_full_resync(server: ServerProcess) -> None:
    digest = fill(server, "replicated")
    master = ("--replicaof", server.host, str(server.port))
    with ServerProcess(TALLY_NODE, *DIRECTIVES, *master) as replica:
        replica.wait_until_synchronized()
        check(replica, "replicated", digest)
    server.call("DEL", "replicated")


def test_slot_moves() -> None:
    with Cluster.of([TALLY_NODE] * 2, *DIRECTIVES) as cluster:
        first, second = cluster.form(1).nodes
        digest = fill(first, "votes")
        slot = first.call("CLUSTER", "KEYSLOT", "votes")
        cursor, _ = first.call("CLUSTERSCAN", 0, "SLOT", slot, "TYPE", "tally")
        assert first.call("CLUSTERSCAN", cursor, "SLOT", slot, "TYPE", "tally")[1] == ["votes"]

        first.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", second.id)
        wait_until(lambda: first.call("DBSIZE") == 0, "the end of the atomic migration")
        cluster.wait_for_agreement()
        check(second, "votes", digest)

        first.call("CLUSTER", "SETSLOT", slot, "IMPORTING", second.id)
        second.call("CLUSTER", "SETSLOT", slot, "MIGRATING", first.id)
        assert second.call("MIGRATE", first.host, first.port, "votes", 0, 10_000) == "OK"
        first.call("CLUSTER", "SETSLOT", slot, "NODE", first.id)
        check(first, "votes", digest)
