"""Temporary indexes on one server."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.clients.wire import OK
from tests.support.engine.inprocess import LocalClient, LocalServer, follow_log, read_log
from tests.support.samples.modules import finish_tasks


def run(client: LocalClient, line: str) -> Any:
    return client(*line.split())


def wait(server: LocalServer, seconds: float) -> None:
    for _ in range(round(4 * seconds)):
        finish_tasks(server)
        server.advance(0.25)


@pytest.fixture(autouse=True)
def create_index(client: LocalClient) -> None:
    assert run(client, "FT.CREATE i PREFIX 1 doc: TEMPORARY 5 SCHEMA n NUMERIC") == OK
    for line in ("FT.ALIASADD a i", "HSET doc:1 n 1", "HSET doc:2 n 2", "HSET other n 3"):
        run(client, line)


def test_an_unused_index_is_dropped_with_its_documents(
    server: LocalServer, client: LocalClient
) -> None:
    log = follow_log(server)
    wait(server, 5)
    assert client("FT._LIST") == [b"i"]
    run(client, "SET doc:string no-document")
    wait(server, 1.5)
    assert sorted(run(client, "KEYS *")) == [b"doc:string", b"other"]
    assert [b"DEL", b"doc:1"] in read_log(log)
    assert run(client, "FT.CREATE a SCHEMA n NUMERIC") == run(client, "FT.CREATE i SCHEMA t TAG")


@pytest.mark.parametrize("use", ["FT.SEARCH a *", "FT.INFO i", "HSET doc:2 n 3"])
def test_a_use_restarts_the_timeout(server: LocalServer, client: LocalClient, use: str) -> None:
    wait(server, 4)
    run(client, use)
    wait(server, 5)
    assert client("FT._LIST") == [b"i"]
    wait(server, 1)
    assert client("FT._LIST") == []


def test_a_document_written_after_the_expiry_is_kept(
    server: LocalServer, client: LocalClient
) -> None:
    while client("FT._LIST"):
        wait(server, 0.25)
    assert "no such index" in repr(run(client, "FT.SEARCH i *"))
    assert "TRYAGAIN" in repr(run(client, "FT.CREATE i SCHEMA n NUMERIC"))
    run(client, "HSET doc:2 n 4")
    run(client, "HSET doc:3 n 4")
    wait(server, 1)
    assert sorted(run(client, "KEYS doc:*")) == [b"doc:2", b"doc:3"]


def test_a_replica_refuses_queries_and_restarts_the_timeout(
    server: LocalServer, client: LocalClient
) -> None:
    wait(server, 1)
    run(client, "REPLICAOF 127.0.0.1 1")
    assert "Send the command to the master" in repr(run(client, "FT.SEARCH i *"))
    wait(server, 10)
    run(client, "REPLICAOF NO ONE")
    wait(server, 5)
    assert client("FT._LIST") == [b"i"]


def test_dropping_deletes_the_documents(client: LocalClient) -> None:
    assert run(client, "FT.DROPINDEX i") == OK
    assert run(client, "KEYS *") == [b"other"]


@pytest.mark.parametrize(
    ("rules", "is_allowed"), [("%R~doc:*", False), ("~doc:* -del", False), ("~doc:*", True)]
)
def test_the_creator_must_be_allowed_to_delete_the_documents(
    client: LocalClient, rules: str, is_allowed: bool
) -> None:
    run(client, f"ACL SETUSER u on nopass +@all {rules}")
    run(client, "AUTH u any")
    reply = run(client, "FT.CREATE j PREFIX 1 doc: TEMPORARY 5 SCHEMA n NUMERIC")
    assert reply == OK if is_allowed else "NOPERM A temporary" in repr(reply)


def test_the_expiry_needs_no_rights_of_the_default_user(
    server: LocalServer, client: LocalClient
) -> None:
    run(client, "ACL SETUSER admin on nopass +@all ~*")
    run(client, "AUTH admin any")
    assert run(client, "ACL SETUSER default off -@all resetkeys") == OK
    wait(server, 7)
    assert run(client, "KEYS *") == [b"other"]


@pytest.mark.parametrize("is_paused", [True, False], ids=["pause", "stall"])
def test_the_time_in_which_clients_must_wait_does_not_count(
    server: LocalServer, client: LocalClient, is_paused: bool
) -> None:
    wait(server, 1)
    if is_paused:
        run(client, "CLIENT PAUSE 20000 ALL")
        wait(server, 20)
    else:
        server.advance(20)
    wait(server, 2)
    assert client("FT._LIST") == [b"i"]
    wait(server, 4)
    assert client("FT._LIST") == []
