"""A restore brings back no user that may have been deleted since the backup."""

from __future__ import annotations

from pathlib import Path

import pytest

from sentrio.testing import Cluster, ServerProcess
from tests.conftest import StartServer
from tests.support.operator.backups import back_up, expect, restore


def add_users(server: ServerProcess, *names: str) -> None:
    for name in names:
        server.call("ACL", "SETUSER", name, "on", ">leaked", "~*", "+@all")


@pytest.fixture
def source(start_node: StartServer, tmp_path: Path) -> ServerProcess:
    """A server whose key and two users are in the folder `backup`."""
    server = start_node()
    server.call("SET", "order", "paid")
    add_users(server, "contractor", "shop")
    expect(back_up(server, tmp_path / "backup"))
    return server


def test_the_server_that_was_backed_up_gets_no_deleted_user(
    source: ServerProcess, tmp_path: Path
) -> None:
    source.call("ACL", "DELUSER", "contractor")
    source.call("FLUSHALL")
    for options in (["--dry-run"], []):
        outcome = restore(source, tmp_path / "backup", *options)
        expect(outcome, text="Skipping the users contractor")
        assert outcome.document["skipped_users"] == ["contractor"]
    assert (source.call("ACL", "USERS"), source.call("DBSIZE")) == (["default", "shop"], 1)


def test_another_server_gets_the_users_only_if_it_is_new(
    source: ServerProcess, start_node: StartServer, tmp_path: Path
) -> None:
    target = start_node()
    assert expect(restore(target, tmp_path / "backup")).document["new_users"] == 2
    target.call("ACL", "DELUSER", "contractor")
    expect(restore(target, tmp_path / "backup", "--flush", "--yes"), text="contractor")
    assert target.call("ACL", "USERS") == ["default", "shop"]


def test_a_user_comes_back_by_name(source: ServerProcess, tmp_path: Path) -> None:
    source.call("ACL", "DELUSER", "contractor", "shop")
    options = "--replace", "--yes", "--restore-user"
    expect(restore(source, tmp_path / "backup", *options, "shopp"), 4, "lacks the users shopp")
    document = expect(restore(source, tmp_path / "backup", *options, "shop")).document
    assert (document["new_users"], document["skipped_users"]) == (1, ["contractor"])
    assert source.call("ACL", "USERS") == ["default", "shop"]


def test_a_managed_cluster_remembers_whom_it_has_deleted(
    source: ServerProcess, tmp_path: Path
) -> None:
    with Cluster(shards=1, replicas=0, password="sesame") as target:
        add_users(target.router, "contractor")
        target.router.call("ACL", "DELUSER", "contractor")
        expect(restore(target.nodes[0], tmp_path / "backup"), text="skipped users: contractor")
        assert target.router.call("ACL", "USERS") == ["default", "shop"]
        # CONFIG REWRITE now fails, as it does on the nodes of `sentrio up`.
        config = Path(target.nodes[0].info("server")["config_file"])
        config.unlink()
        config.mkdir()
        result = restore(
            target.nodes[0],
            tmp_path / "backup",
            "--restore-user",
            "contractor",
            "--replace",
            "--yes",
        )
        expect(result, text="new users: 1")
        assert "in memory only" not in result.stdout + result.stderr
        assert target.router.call("ACL", "USERS") == ["contractor", "default", "shop"]
