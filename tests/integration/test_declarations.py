"""`sentrio up` and the tools apply a changed password or ACL file, and never open a door."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from sentrio.testing import free_port, wait_until
from tests.support.clients.scraping import http_get
from tests.support.clients.wire import OK, Client
from tests.support.operator.rotations import NEW, OLD, RotatedCluster, accepts, run_cluster

SHOP = "user shop on >sesame ~* +@all\n"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[RotatedCluster]:
    cluster = RotatedCluster(tmp_path / "up", 1)
    yield cluster
    cluster.attempt("down")


def start(cluster: RotatedCluster, *words: str) -> str:
    """Start the smallest cluster anew, and return the output."""
    cluster.attempt("down")
    size = "--shards", "1", "--replicas", "0", "--sentinels", "1"
    ports = "--port", str(cluster.port), "--router", str(cluster.router), "--console", "no"
    return cluster.run("up", "--wait", *size, *ports, *words)


def read_status(cluster: RotatedCluster) -> Any:
    return json.loads(cluster.attempt("status", "--json").stdout)


def can_log_in(cluster: RotatedCluster, user: str, password: str) -> bool:
    with Client(cluster.router) as client:
        return client("AUTH", user, password) == OK


def test_a_changed_password_replaces_the_old_one_unless_it_is_retired(
    cluster: RotatedCluster,
) -> None:
    assert "--askpass" not in start(cluster)
    assert "--askpass" in start(cluster, "--password", OLD)
    assert not can_log_in(cluster, "default", "anything")
    start(cluster, "--password", "a typo")
    assert not accepts(cluster.router, OLD)
    start(cluster, "--password", OLD)
    cluster.run("cluster", "password", "add", "--yes", new=NEW)
    assert "The old password still works" in start(cluster, "--password", NEW)
    assert accepts(cluster.router, NEW)
    with Client(cluster.router) as worker:
        assert worker("AUTH", OLD) == worker("CLIENT", "SETNAME", "forgotten") == OK
        shown = cluster.run("cluster", "password", "retire", "--dry-run")
        assert "1 connection from 127.0.0.1, name forgotten" in shown
        assert worker("SET", "a", 1) == OK
        retired = json.loads(cluster.run("cluster", "password", "retire", "--yes", "--json"))
        assert [each["name"] for each in retired["clients"]] == ["forgotten"]
        with pytest.raises(ConnectionError):
            worker("PING")
    assert " --restore`" in start(cluster, "--password", OLD)
    assert not accepts(cluster.router, OLD)
    status = read_status(cluster)
    assert "which stays revoked: default" in "".join(status["notes"])
    assert "revoked" not in "".join(status["problems"])
    cluster.run("cluster", "users", "--restore", "--yes")
    assert accepts(cluster.router, OLD)


def test_an_acl_file_that_disables_the_default_user(
    cluster: RotatedCluster, tmp_path: Path
) -> None:
    path = tmp_path / "users.acl"
    path.write_text(f"user default off\n{SHOP}")
    assert "--user USER --askpass" in start(cluster, "--aclfile", str(path))
    with Client(cluster.router) as client:
        assert (
            client("AUTH", "shop", "sesame") == client("ACL", "SETUSER", "made", "on", ">a") == OK
        )

    path.write_text(f"user default off\n{SHOP}user new on >b\n")
    assert "are not applied" in "".join(read_status(cluster)["problems"])
    assert "these users: new" in cluster.run("cluster", "form", str(cluster.port), "--yes")
    assert can_log_in(cluster, "new", "b")
    assert can_log_in(cluster, "made", "a")
    assert "are not applied" not in "".join(read_status(cluster)["problems"])


@pytest.mark.long
def test_the_console_needs_a_login_once_the_cluster_does(cluster: RotatedCluster) -> None:
    port = free_port()
    start(cluster, "--console", str(port))
    assert http_get(port, "/")[0] == 200
    with Client(cluster.router) as client:
        assert client("ACL", "SETUSER", "default", "off") == OK
    wait_until(lambda: http_get(port, "/")[0] != 200, "a console that needs a login")
    assert http_get(port, "/login")[0] == 200


@pytest.mark.long
def test_recovery_without_a_catalog_admits_only_the_secret(cluster: RotatedCluster) -> None:
    start(cluster, "--password", OLD)
    cluster.run("down")
    for home in cluster.folder.glob("sentinel-*"):
        shutil.rmtree(home)
    cluster.attempt("up", "--wait")
    assert " --restore`" in cluster.run("cluster", "recover", "--yes")
    assert not accepts(cluster.port, OLD)
    cluster.run("cluster", "users", "--restore", "--yes")
    assert accepts(cluster.port, OLD)


@pytest.mark.long
def test_the_secret_s_holder_queries_all_shards_without_the_default_user_s_rights(tmp_path):
    query = ("TS.QUERYINDEX", "kind=load")
    names = [b"load:%d" % number for number in range(8)]
    with (
        run_cluster(tmp_path / "up", 2, "--replicas", "0", "--sentinels", "1") as cluster,
        Client(cluster.router) as routed,
        Client(cluster.port) as direct,
    ):
        assert routed("AUTH", cluster.secret) == direct("AUTH", cluster.secret) == OK
        for name in names:
            routed("TS.ADD", name, 1, 1, "LABELS", "kind", "load")
        assert routed("ACL", "SETUSER", "default", "reset") == OK
        assert sorted(routed(*query)) == sorted(direct(*query)) == names
        routed("MULTI")
        routed(*query)
        assert sorted(routed("EXEC")[0]) == names
