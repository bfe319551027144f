"""Real servers, which disagree about a listpack entry of 16,383 bytes, read what we give them."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Final

import pytest

from sentrio.testing import ServerProcess, wait_until
from tests.conftest import StartServer, require_newest, require_oracle, require_valkey
from tests.support.clients.wire import OK, Client
from tests.support.operator.backups import expect, restore

WORD: Final = b"x" * 16378
ENTRIES: Final = [[b"1-1", [b"body", WORD]], [b"1-2", [WORD, b"v"]]]
PEERS: Final = {"oldest": require_oracle, "newest": require_newest, "valkey": require_valkey}


@pytest.fixture
def node(start_node: StartServer) -> ServerProcess:
    """A node that has saved a stream with ENTRIES."""
    server = start_node("--repl-diskless-sync-delay", "0")
    with Client(server) as client:
        client("XADD", "events", "1-1", "body", WORD)
        client("XADD", "events", "1-2", WORD, "v")
        assert client("SAVE") == OK
    return server


def check_entries(server: ServerProcess) -> None:
    with Client(server) as client:
        assert client("XRANGE", "events", "-", "+") == ENTRIES
        assert client("XREVRANGE", "events", "+", "-") == ENTRIES[::-1]


@pytest.mark.parametrize(
    ("peer", "options"), [("newest", ()), ("valkey", ("--rdb-version-check", "relaxed"))]
)
def test_a_snapshot(node: ServerProcess, peer: str, options: tuple[str, ...]) -> None:
    real = ServerProcess(PEERS[peer](), *options, name=peer)
    shutil.copy(node.folder / "dump.rdb", real.folder)
    with real:
        check_entries(real)


@pytest.mark.parametrize("peer", PEERS)
def test_a_replica(node: ServerProcess, peer: str) -> None:
    with ServerProcess(PEERS[peer](), name=peer) as real:
        real.call("REPLICAOF", "127.0.0.1", node.port)
        wait_until(lambda: "master_link_status:up" in real.call("INFO", "replication"))
        check_entries(real)


@pytest.mark.long_except("valkey")
@pytest.mark.parametrize("peer", PEERS)
def test_a_restore(node: ServerProcess, peer: str, tmp_path: Path) -> None:
    with ServerProcess(PEERS[peer](), name=peer) as real:
        expect(restore(real, node.folder / "dump.rdb", state=tmp_path))
        check_entries(real)
