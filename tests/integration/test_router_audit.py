"""What a router reveals to its users, and what it records about them."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from sentrio.node.protocol.peer_version import GREETING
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


CLAIMS = (
    "HELLO 2 PROXY",
    "HELLO 2 SETNAME sentrio-router",
    "HELLO 2 SETNAME sentrio-router PROXY",
    "HELLO 2 SETNAME sentinel-0123abcd-cmd",
    "CLIENT SETNAME sentrio-router",
    "CLIENT SETNAME sentinel-0123abcd-pubsub",
)


@pytest.mark.parametrize("claim", CLAIMS)
@pytest.mark.parametrize("place", ["node", "router"])
def test_an_application_cannot_claim_to_be_a_server(
    cluster: Cluster, router: RouterProcess, claim: str, place: str
) -> None:
    server = router if place == "router" else cluster.nodes[0]
    with Client(server) as app, Client(router) as admin:
        if claim.startswith("HELLO"):  # the login that counts is the one in the request
            assert "REFUSED" in repr(app(*claim.split(), "AUTH", "app", "pw"))
        assert app("AUTH", "app", "pw") == OK
        assert "REFUSED" in repr(app(*claim.split()))
        assert app("MULTI") == OK
        assert re.search("REFUSED|EXECABORT", repr([app(*claim.split()), app("EXEC")]))
        assert isinstance(app("HELLO", 2, "SETNAME", "proxy"), list)
        assert f"{get_address(app)} " in repr(admin("CLIENT", "LIST"))


def test_a_user_who_may_impersonate_may_claim_to_be_a_router(
    cluster: Cluster, router: RouterProcess
) -> None:
    for node in cluster.nodes:
        node.call("ACL", "SETUSER", "peer", "on", ">pw", "+acl|setuser")
    for server in (router, cluster.nodes[0]):
        with Client(server) as peer:
            peer(*GREETING)
            hello = "HELLO", 2, "SETNAME", "sentrio-router", "PROXY"
            assert isinstance(peer(*hello, "AUTH", "peer", "pw"), list)
            assert isinstance(peer(*hello, "AUTH", "app", "pw"), list)  # it acts for a client


def test_routers_ask_each_other_for_a_client_who_may_not_impersonate(
    cluster: Cluster, router: RouterProcess
) -> None:
    for node in cluster.nodes:
        node.call("ACL", "SETUSER", "viewer", "on", ">pw", "+client|list")
    with RouterProcess(cluster.nodes) as other, Client(other) as app, Client(router) as viewer:
        assert viewer("AUTH", "viewer", "pw") == OK
        address = get_address(app)
        wait_until(lambda: address in repr(viewer("CLIENT", "LIST")), "the other router's client")
