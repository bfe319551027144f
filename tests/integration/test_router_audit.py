"""What a router reveals to its users, and what it records about them."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from sentrio.testing import Cluster, ClusterNode, RouterProcess, wait_until
from tests.support.clients.wire import OK, Client
from tests.support.deployments.clusters import make_managed_cluster


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Two masters, with a user for an application and one for monitoring."""
    with make_managed_cluster(2) as formed:
        formed.form(2)
        for node in formed.nodes:
            node.call("ACL", "SETUSER", "app", "on", ">pw", "~app:*", "+@all", "-@admin", "-strlen")
            node.call("ACL", "SETUSER", "exporter", "on", ">pw", "+info", "+multi", "+exec")
        yield formed


@pytest.fixture(scope="module", params=[1, 2], ids=["one process", "workers"])
def router(cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[RouterProcess]:
    with RouterProcess(cluster.nodes, "--router-workers", str(request.param)) as running:
        yield running


@pytest.mark.parametrize("sections", ["", "router", "everything", "server router"])
def test_info_shows_key_patterns_only_to_users_who_may_read_all_keys(
    router: RouterProcess, sections: str
) -> None:
    with Client(router) as admin, Client(router) as exporter:
        request = "INFO", *sections.split()

        def shows_keys() -> bool:
            assert admin("MSET", "{a}ada", 1, "{b}ada", 2) == OK
            return "{a}ada" in repr(admin(*request))

        wait_until(shows_keys, "a sampled request")
        assert exporter("AUTH", "exporter", "pw") == OK
        replies = exporter(*request), exporter("MULTI"), exporter(*request), exporter("EXEC")
        assert "router_state" in repr(replies[0])
        assert "}ada" not in repr(replies)


def find_logged_clients(server: RouterProcess | ClusterNode) -> dict[bytes, str]:
    """Return the addresses of the clients in ACL LOG, by the objects of its entries."""
    with Client(server) as admin:
        log: Any = admin("ACL", "LOG")
    entries = [dict(zip(each[::2], each[1::2], strict=True)) for each in log]
    return {each[b"object"]: each[b"client-info"].decode().split()[1] for each in entries}


def get_address(client: Client) -> str:
    """Return the client's address, as in CLIENT LIST."""
    return str(re.findall(r"\baddr=[\d.:]+", repr(client("CLIENT", "INFO")))[0])


@pytest.mark.parametrize(
    ("requests", "subject"),
    [
        ([["AUTH", "app", "wrong"]], b"AUTH"),
        ([["HELLO", "2", "AUTH", "exporter", "wrong"]], b"AUTH"),
        ([["STRLEN", "app:1"]], b"strlen"),
        ([["GET", "other"]], b"other"),
        ([["GET", "other"]] * 500, b"other"),
        ([["SET", "app:{a}", "1"], ["SET", "{b}", "1"], ["SET", "app:{a}", "2"]], b"{b}"),
        ([["MGET", "app:{a}", "{b}"]], b"{b}"),
        ([["BLPOP", "other", "1"]], b"other"),
        ([["PUBLISH", "news", "text"]], b"news"),
        ([["SUBSCRIBE", "news"]], b"news"),
        ([["MULTI"], ["GET", "other"], ["EXEC"]], b"other"),
        ([["EVAL", "return redis.call('GET', '{a}' .. 1)", "1", "app:{a}"]], b"{a}1"),
        ([["EVAL", "return redis.call('GET', '{a}' .. 1)", "2", "app:{a}", "app:{b}"]], b"{a}1"),
    ],
)
def test_the_acl_log_names_the_client(
    router: RouterProcess, requests: list[list[str]], subject: bytes
) -> None:
    router.call("ACL", "LOG", "RESET")
    for _ in range(2):  # the entry names its latest client
        with Client(router) as client:
            assert client("AUTH", "app", "pw") == OK
            expected = {subject: get_address(client)}
            client.pipeline([[word.encode() for word in words] for words in requests])
            wait_until(lambda wanted=expected: find_logged_clients(router) == wanted, "the entry")


def test_concurrent_denials_keep_their_clients_at_the_node(
    cluster: Cluster, router: RouterProcess
) -> None:
    router.call("ACL", "LOG", "RESET")
    with ExitStack() as stack:
        clients = {b"{a}%d" % n: stack.enter_context(Client(router)) for n in range(8)}
        assert [client("AUTH", "app", "pw") for client in clients.values()] == [OK] * 8
        expected = {key: get_address(client) for key, client in clients.items()}
        for key, client in clients.items():
            client.send("GET", key)
        wait_until(lambda: expected in map(find_logged_clients, cluster.nodes), "the entries")
