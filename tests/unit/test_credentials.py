"""CREDENTIALS, the record that outlasts a restart, and the login tokens of routers."""

from __future__ import annotations

from pathlib import Path

import pytest

from sentrio.cluster.operator.deployment.renewal import FOLLOW_VARIABLE, renew_credentials
from sentrio.node.acl.tokens import make_token
from sentrio.node.client.login import Credentials
from sentrio.node.server.process import CannotStart
from tests.inprocess import LocalServer
from tests.wire import OK


def start(folder: Path, password: str = "a", *lines: str) -> LocalServer:
    text = "\n".join([f"dir {folder}", f"requirepass {password}", "cluster-secret s", *lines])
    return LocalServer(file=text.encode())


def list_accepted(server: LocalServer) -> str:
    return "".join(word for word in "abcst" if server.connect()("AUTH", word) == OK)


def change(server: LocalServer, kind: str, value: str, *stages: str) -> None:
    client = server.connect()
    assert client("AUTH", "s") == OK
    for stage in stages:
        assert client("CREDENTIALS", kind, stage, value) == OK


def test_each_stage_outlasts_a_restart_with_the_first_password(tmp_path: Path) -> None:
    for value, stage, accepted, login in [
        *(("b", "ADD", "abs", "a"), ("b", "USE", "abs", "b"), ("b", "RETIRE", "bs", "b")),
        ("b", "ADD", "bs", "b"),  # a delayed request
        *(("c", "ADD", "bcs", "b"), ("c", "RETIRE", "cs", "c")),
    ]:
        for is_restarted in (False, True):
            with start(tmp_path, "a", "masterauth a") as server:
                if not is_restarted:
                    change(server, "PASSWORD", value, stage)
                found = list_accepted(server), server.engine.config.text("masterauth")
                assert found == (accepted, login), (value, stage, is_restarted)
    assert (tmp_path / "credentials.json").stat().st_mode & 0o077 == 0


def test_retiring_leaves_only_the_new_password(tmp_path: Path) -> None:
    with start(tmp_path) as server:
        change(server, "PASSWORD", "b", "USE")
        client = server.connect()
        assert client("AUTH", "b") == client("ACL", "SETUSER", "default", ">c") == OK
        change(server, "PASSWORD", "b", "RETIRE")
        assert list_accepted(server) == "bs"


def test_an_edited_password_prevails_and_ends_the_record(tmp_path: Path) -> None:
    with start(tmp_path) as server:
        change(server, "PASSWORD", "b", "RETIRE")
    for password in "ca":
        with start(tmp_path, password) as server:
            assert list_accepted(server) == f"{password}s"


def test_a_damaged_record_prevents_the_start(tmp_path: Path) -> None:
    (tmp_path / "credentials.json").write_text('{"password": {}}')
    with pytest.raises(CannotStart, match="retired password"):
        start(tmp_path)


def test_a_program_follows_the_secret(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(FOLLOW_VARIABLE, str(tmp_path / "credentials.json"))
    with start(tmp_path) as server:
        for stage, accepted, login in (
            ("ADD", "ast", "s"),
            ("USE", "ast", "t"),
            ("RETIRE", "at", "t"),
        ):
            change(server, "SECRET", "t", stage)
            assert list_accepted(server) == accepted
            assert renew_credentials(Credentials("", "s")).password == login
    for other in (Credentials("", "a"), Credentials("bob", "s")):
        assert renew_credentials(other) == other


@pytest.mark.parametrize(
    ("key", "name", "claims_operator", "rules", "outcome"),
    [
        (b"s", b"default", True, "+@all", "operator"),
        (b"s", b"default", False, "+@all", "user"),
        (b"a", b"default", True, "+@all", "user"),
        (b"a", b"bob", False, "+@all", "user"),
        (b"a", b"bob", False, "-get", "refused"),
        (b"a", b"default", False, "<a", "refused"),
        (b"guess", b"default", False, "+@all", "refused"),
        (b"", b"default", False, "+@all", "refused"),
    ],
)
def test_a_token_gives_no_more_rights_than_its_key(
    tmp_path: Path, key: bytes, name: bytes, claims_operator: bool, rules: str, outcome: str
) -> None:
    with start(tmp_path, "a", "protected-control yes", "user bob on >pw +@all") as server:
        admin, client = server.connect(), server.connect()
        assert admin("AUTH", "s") == admin("ACL", "SETUSER", "default", rules) == OK
        found = "refused"
        if client("AUTH", name, make_token(key, name, b"former", claims_operator)) == OK:
            found = "user" if "NOPERM" in repr(client("CREDENTIALS", "SECRET")) else "operator"
        assert found == outcome
