"""The internal commands and messages of routers and nodes allow no privilege escalation."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from sentrio.testing import Cluster
from tests.support.clients.wire import OK, Client, Error, Reply
from tests.support.deployments.clusters import make_managed_cluster

DIRECTIVES = ("--enable-debug-command", "no", "--rename-command", "KEYS", "hidden-keys")


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Two masters, whose password was set through a router."""
    with make_managed_cluster(2, *DIRECTIVES, secret="bus") as group:
        group.form(2)
        with Client(group.router) as admin:
            assert admin("CONFIG", "SET", "requirepass", "first") == OK
            assert admin("AUTH", "first") == OK
            assert admin("CONFIG", "SET", "requirepass", "second") == OK
            assert admin("AUTH", "second") == OK
            assert admin("ACL", "SETUSER", "shared-user", "on", ">pass", "+ping") == OK
        yield group


@pytest.fixture
def admin(cluster: Cluster) -> Iterator[Client]:
    with Client(cluster[0]) as client:
        assert client("AUTH", "second") == OK
        yield client


def get_error(reply: Reply) -> bytes:
    assert isinstance(reply, Error), reply
    return reply.text


def test_transaction_steps_refuse_disallowed_commands(admin: Client) -> None:
    head = ("CLUSTER", "TRANSACTION", "id", "TRY", "", "", "RELEASE", "", "AS", 2, 0, 2, "READ")
    for step in (("DEBUG", "HELP"), ("KEYS", "*"), ("EVAL", "return 1", 0)):
        assert "cannot be a step" in repr(admin(*head, len(step), *step))
        admin("CLUSTER", "TRANSACTION", "id", "MORE", "", "", "RELEASE", "")


def test_a_disabled_command_aborts_a_transaction(cluster: Cluster) -> None:
    with Client(cluster.router) as client:
        assert client("AUTH", "second") == OK
        for request in ("MULTI", "MSET a 1 b 1", "DEBUG HELP"):
            client(*request.split())
        assert get_error(client("EXEC")).startswith(b"EXECABORT")
        assert client("DBSIZE") == 0


def test_internal_commands_need_permission_and_are_denied_to_scripts(
    cluster: Cluster, admin: Client
) -> None:
    requests = (
        # Shared locks alone, as a backup takes them, need no right to keys.
        ("CLUSTER", "TRANSACTION", "id", "TRY", "", "0", "RELEASE", ""),
        ("CLUSTER", "TRANSACTION_RO", "id", "TRY", "", "0", "RELEASE", ""),
        ("CLUSTER", "TRANSACTION_READ", "READ", "0", "0", "1", "AS", "2", "0", "2"),
        ("CLUSTER", "TRANSACTION_FORGET", "id"),
        ("CLUSTER", "TRANSACTION_STATUS", 0, "id"),
        ("CLUSTER", "TRANSACTION_LIST"),
        ("CLUSTER", "COMPLETIONS", "OPEN"),
    )
    assert admin("ACL", "SETUSER", "limited", "on", ">pass", "+@all", "~own:*") == OK
    with Client(cluster[0]) as client:
        for request in (
            *requests,
            *(("CLUSTER", word) for word in ("SETTINGS", "ROUTERS", "IMPERSONATE")),
        ):
            assert get_error(client(*request)).startswith(b"NOAUTH")
        assert client("AUTH", "limited", "pass") == OK
        for request in requests[:4]:
            assert get_error(client(*request)).startswith(b"NOPERM")
        for request in requests:
            script = "return redis.call(unpack(ARGV))"
            assert b"not allowed from script" in get_error(client("EVAL", script, 0, *request))
    assert admin("ACL", "DELUSER", "limited") == 1


def test_permission_to_list_routers_does_not_allow_announcing_one(
    cluster: Cluster, admin: Client
) -> None:
    """Routers send their credentials to the listed addresses."""
    assert admin("ACL", "SETUSER", "viewer", "on", ">pass", "+cluster|routers") == OK
    with Client(cluster[0]) as viewer:
        assert viewer("AUTH", "viewer", "pass") == OK
        assert isinstance(viewer("CLUSTER", "ROUTERS", "ANNOUNCE", "127.0.0.1", 1), Error)
        assert isinstance(viewer("CLUSTER", "ROUTER_ANNOUNCE", "127.0.0.1", 1), Error)
        assert isinstance(viewer("CLUSTER", "ROUTERS"), list)
    assert admin("ACL", "DELUSER", "viewer") == 1
