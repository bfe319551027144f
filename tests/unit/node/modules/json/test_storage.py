"""How documents are kept in memory and in files."""

from __future__ import annotations

import json
import tracemalloc
from typing import Final

import pytest

from sentrio.node.modules.json import cache
from tests.support.clients.wire import OK, Error, info
from tests.support.engine.inprocess import LocalClient, LocalServer
from tests.support.samples.modules import finish_tasks
from tests.unit.node.modules.json.payloads import make_payload

LARGE: Final = json.dumps({"n": 0, "rows": [{"id": n} for n in range(10_000)]}).replace(" ", "")


def measure(client: LocalClient) -> int:
    return int(info(client, "memory")["used_memory"])


def make_hot(client: LocalClient, key: str) -> None:
    client("JSON.SET", key, "$", LARGE)
    for _ in range(2):
        client("JSON.NUMINCRBY", key, "n", 1)


def test_a_document_is_parsed_only_while_in_use(server: LocalServer, client: LocalClient) -> None:
    empty = measure(client)
    client("JSON.SET", "k", "$", LARGE)
    client("JSON.GET", "k", "$.n")
    assert len(LARGE) < measure(client) - empty < 1.5 * len(LARGE)
    client("JSON.SET", "k", "$.n", "7")
    assert measure(client) - empty > 8 * len(LARGE)
    server.advance(cache.MAX_IDLE_SECONDS + 1)
    finish_tasks(server)
    assert measure(client) - empty < 1.5 * len(LARGE)
    assert client("JSON.GET", "k") == LARGE.replace("0", "7", 1).encode()


@pytest.mark.parametrize("removal", ["DEL k", "FLUSHALL SYNC", "JSON.SET k $ 1", "JSON.CLEAR k"])
def test_parsed_tree_is_freed_with_its_value(client: LocalClient, removal: str) -> None:
    empty = measure(client)
    make_hot(client, "k")
    client(*removal.split())
    assert measure(client) - empty < len(LARGE) / 2


def test_the_cache_is_bounded(client: LocalClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cache, "MAX_CACHE_BYTES", 0)
    monkeypatch.setattr(cache, "MIN_CACHED_TREES", 1)
    make_hot(client, "a")
    before = measure(client)
    make_hot(client, "b")
    assert measure(client) - before < 1.5 * len(LARGE)
    assert client("JSON.MSET", "a", "x", 1, "b", "x", 2) == OK
    assert client("JSON.MGET", "a", "b", "$['n','x']") == [b"[2,1]", b"[2,2]"]


def test_a_small_access_to_a_hot_document_does_not_copy_it(client: LocalClient) -> None:
    requests = ["SET k $.rows[5].id 1", "ARRPOP k rows", "ARRAPPEND k rows 1", "DEL k rows[9]"]
    requests += ['MERGE k $ {"x":1}', "MSET k n 1 k x 2", "GET k n x", "ARRLEN k $.rows"]
    # The first use of a command imports its code, which takes more memory than a copy would.
    make_hot(client, "k")
    for request in requests:
        client(*f"JSON.{request}".split())
    client("DEL", "k")
    make_hot(client, "k")
    tracemalloc.start()
    try:
        replies = [client(*f"JSON.{request}".split()) for request in requests]
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert not any(isinstance(reply, Error) for reply in replies)
    assert peak < len(LARGE) / 2


def test_bulk_deletion_does_not_affect_a_copy(client: LocalClient) -> None:
    make_hot(client, "k")
    client("COPY", "k", "copy")
    assert client("JSON.DEL", "k", "$.rows[::2]") == 5000
    assert client("JSON.ARRTRIM", "k", "rows", 100, 101) == 2
    assert client("JSON.MGET", "k", "copy", "$.rows[:2].id") == [b"[201,203]", b"[0,1]"]


def test_dump_has_the_format_of_redisjson(client: LocalClient) -> None:
    assert client("RESTORE", "k", 0, make_payload(b'{"a": 1.0}')) == OK
    assert client("DUMP", "k") == make_payload(b'{"a":1.0}')


@pytest.mark.parametrize(
    ("cbor", "text"),
    [
        ("a2 6162 01 6161 83 f6 f4 3903e7", '{"b":1,"a":[null,false,-1000]}'),
        ("82 f93c00 fb3ff199999999999a", "[1.0,1.1]"),
        ("d84d 44 ffff 0001", "[-1,256]"),
        ("d855 44 cdcc8c3f", "[1.1]"),
        ("da00010000 42 c03f", "[1.5]"),
    ],
)
def test_version_4_is_read(client: LocalClient, cbor: str, text: str) -> None:
    assert client("RESTORE", "k", 0, make_payload(bytes.fromhex(cbor), 4)) == OK
    assert client("JSON.GET", "k") == text.encode()


def test_invalid_payloads_are_refused(client: LocalClient) -> None:
    cases = [(b"{", 3), (b"1", 5), (b"\x9b" + b"\xff" * 8, 4), (b"\x81" * 9999 + b"\x00", 4)]
    for case in cases:
        assert client("RESTORE", "k", 0, make_payload(*case)) == Error(b"ERR Bad data format")
