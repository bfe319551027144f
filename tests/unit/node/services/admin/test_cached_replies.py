"""Replies that are encoded once for all clients: never outdated, and equal in transactions."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from sentrio.node.engine.component import find_component
from sentrio.node.protocol.resp import CachedReply
from sentrio.node.services.admin.configuration import MAX_CACHED_REPLIES, Configuration
from tests.support.clients.wire import OK, QUEUED, Error, Map, Reply
from tests.support.engine.inprocess import LocalClient, LocalServer

ASKED = (
    ("CLUSTER", "SLOTS"),
    ("CLUSTER", "SHARDS"),
    ("CLUSTER", "NODES"),
    ("COMMAND",),
    ("COMMAND", "INFO", "get", "nothing", "config|get"),
    ("COMMAND", "DOCS", "get", "nothing", "config|get"),
    ("COMMAND", "LIST"),
    ("CONFIG", "GET", "max*", "port"),
)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[LocalServer]:
    path = str(tmp_path / "nodes.conf")
    with LocalServer("--cluster-enabled", "yes", "--cluster-config-file", path) as local:
        assert local.connect()("CLUSTER", "ADDSLOTSRANGE", 0, 100, 200, 200) == OK
        yield local


def test_reply_is_rebuilt_only_when_its_source_changes() -> None:
    made: list[tuple[object, int]] = []

    def make(source: object, protocol: int) -> bytes:
        made.append((source, protocol))
        return b"%r in RESP%d" % (source, protocol)

    kept = CachedReply(make)
    for _ in range(3):
        assert kept.get((1,), 2).wire == b"(1,) in RESP2"
        assert kept.get((1,), 3).wire == b"(1,) in RESP3"
    assert kept.get((2,), 3).wire == b"(2,) in RESP3"
    assert kept.get((1,), 3).wire == b"(1,) in RESP3"
    assert made == [((1,), 2), ((1,), 3), ((2,), 3), ((1,), 3)]


@pytest.mark.parametrize("words", ASKED, ids=" ".join)
@pytest.mark.parametrize("protocol", [2, 3])
def test_cached_reply_is_the_same_in_a_transaction(
    node: LocalServer, words: tuple[str, ...], protocol: int
) -> None:
    other, client = node.connect(5 - protocol), node.connect(protocol)
    other(*words)  # each protocol has its own kept reply
    plain = client(*words)
    assert not isinstance(plain, Error)
    assert client("MULTI") == OK
    assert client(*words) == QUEUED
    assert client("PING") == QUEUED
    reply = client("EXEC")
    assert isinstance(reply, list)
    assert reply[0] == plain
    assert len(reply) == 2


def fields(client: LocalClient, *words: str | int) -> dict[bytes, Reply]:
    reply = client(*words)
    flat = [part for pair in reply.pairs for part in pair] if isinstance(reply, Map) else reply
    assert isinstance(flat, list)
    return dict(zip(flat[::2], flat[1::2], strict=True))  # type: ignore[arg-type]


def test_hello_reports_each_clients_id_and_protocol(node: LocalServer) -> None:
    clients = [node.connect() for _ in range(3)]
    for client in clients:
        for protocol in (2, 3, 2):
            told = fields(client, "HELLO", protocol)
            assert told[b"proto"] == protocol
            assert told[b"id"] == client.session.id
            assert (told[b"mode"], told[b"role"]) == (b"cluster", b"master")
            assert "ReJSON" in repr(told[b"modules"])


def test_config_get_is_never_stale(node: LocalServer) -> None:
    draw = random.Random(5)
    client = node.connect()
    config = node.config
    changes = (
        *(("maxmemory", size) for size in ("0", "100mb", "nonsense")),
        *(("maxmemory-policy", policy) for policy in ("noeviction", "allkeys-lru", "nonsense")),
        *(("save", points) for points in ("", "60 1", "60")),
        *(("hz", rate) for rate in ("10", "100", "9999")),
        ("port", "1"),
    )
    patterns = (["*"], ["max*"], ["maxmemory"], ["MaxMemory", "hz"], ["save", "s*"], ["port"])
    for _ in range(200):
        pairs = [word for pair in draw.sample(changes, 2) for word in pair]
        client("CONFIG", "SET", *pairs)  # some are refused after the first directive was applied
        if draw.random() < 0.2:
            config.adopt("maxclients", draw.randrange(1, 1000))
        told = fields(client, "CONFIG", "GET", *draw.choice(patterns))
        assert told
        for name, value in told.items():
            assert value == config.formatted(name.lower().decode())


def test_config_get_cache_is_bounded(node: LocalServer) -> None:
    client = node.connect()
    for i in range(3 * MAX_CACHED_REPLIES):
        assert fields(client, "CONFIG", "GET", "port", f"nothing-{i}") == {b"port": b"6379"}
    replies = find_component(node.engine.components, Configuration)._replies
    assert 0 < len(replies) <= MAX_CACHED_REPLIES


def test_hello_reports_the_current_role(tmp_path: Path) -> None:
    with LocalServer("--dir", str(tmp_path)) as node:
        client = node.connect()
        assert fields(client, "HELLO")[b"role"] == b"master"
        assert client("REPLICAOF", "127.0.0.1", 1) == OK
        assert fields(client, "HELLO")[b"role"] == b"replica"
        assert client("REPLICAOF", "NO", "ONE") == OK
        assert fields(client, "HELLO")[b"role"] == b"master"
