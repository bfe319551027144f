"""CREDENTIALS, the record that outlasts a restart, and the login proofs of routers."""

from __future__ import annotations

from pathlib import Path

import pytest

from sentrio.cluster.operator.model.renewal import FOLLOW_VARIABLE, renew_credentials
from sentrio.node.acl.proofs import PROOF_PREFIX
from sentrio.node.client.login import Credentials
from sentrio.node.server.process import CannotStart
from tests.support.clients.wire import OK
from tests.support.engine.inprocess import LocalServer

# What commit c1e83223 records when the password "a" is retired in favour of "b".
OLD_RECORD = """\
# checksum ed7fe56d
{
  "password": {
    "stage": "retire",
    "old": "",
    "new": "b",
    "replaced": [
      "ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb"
    ],
    "retired": [],
    "accepted": [
      "ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb"
    ]
  }
}
"""


def start(folder: Path, password: str = "a", *lines: str) -> LocalServer:
    text = "\n".join([f"dir {folder}", f"requirepass {password}", "cluster-secret s", *lines])
    return LocalServer(file=text.encode())


def list_accepted(server: LocalServer) -> str:
    return "".join(word for word in "abcst" if server.connect()("AUTH", word) == OK)


def change(server: LocalServer, value: str, *stages: str, login: str = "s") -> None:
    client = server.connect()
    assert client("AUTH", login) == OK
    for stage in stages:
        assert client("CREDENTIALS", "SECRET", stage, value) == OK


def test_each_stage_outlasts_a_restart_with_the_first_secret(tmp_path: Path) -> None:
    login = "s"
    for value, stage, accepted, secret in [
        *(("b", "ADD", "abs", "s"), ("b", "USE", "abs", "b"), ("b", "RETIRE", "ab", "b")),
        ("b", "ADD", "ab", "b"),  # a delayed request
        *(("c", "ADD", "abc", "b"), ("c", "RETIRE", "ac", "c")),
    ]:
        for is_restarted in (False, True):
            with start(tmp_path) as server:
                if not is_restarted:
                    change(server, value, stage, login=login)
                found = list_accepted(server), server.engine.config.text("cluster-secret")
                assert found == (accepted, secret), (value, stage, is_restarted)
        login = secret
    assert (tmp_path / "credentials.json").stat().st_mode & 0o077 == 0


def test_retiring_ends_the_change_and_forgets_the_old_value(tmp_path: Path) -> None:
    with start(tmp_path) as server:
        client = server.connect()
        assert client("AUTH", "s") == OK
        for stage, is_pending in (("ADD", True), ("USE", True), ("RETIRE", False)):
            assert client("CREDENTIALS", "SECRET", stage, "b") == OK
            assert ('"s"' in (tmp_path / "credentials.json").read_text()) == is_pending
            assert ("pending_rotations:secret" in repr(client("INFO", "server"))) == is_pending


def test_an_edited_secret_prevails_and_revives_no_retired_one(tmp_path: Path) -> None:
    with start(tmp_path) as server:
        change(server, "b", "RETIRE")
    with start(tmp_path, "a", "cluster-secret c") as server:
        assert list_accepted(server) == "ac"
    with start(tmp_path) as server:
        assert list_accepted(server) == "ab"


def test_a_password_that_an_older_version_has_retired_stays_retired(tmp_path: Path) -> None:
    (tmp_path / "credentials.json").write_text(OLD_RECORD)
    with start(tmp_path) as server:
        assert list_accepted(server) == "bs"


@pytest.mark.parametrize(
    ("first_line", "old", "new"),
    [(0, '"b"', '"c"'), (1, '"retire"', '"retird"'), (1, '"old"', '"odd"')],
    ids=["checksum", "stage", "field"],
)
def test_a_damaged_record_prevents_the_start(
    tmp_path: Path, first_line: int, old: str, new: str
) -> None:
    with start(tmp_path) as server:
        change(server, "b", "RETIRE")
    path = tmp_path / "credentials.json"
    path.write_text("\n".join(path.read_text().splitlines()[first_line:]).replace(old, new) + "\n")
    with pytest.raises(CannotStart, match="retired secret"):
        start(tmp_path)


def test_login_follows_secret_rotation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(FOLLOW_VARIABLE, str(tmp_path / "credentials.json"))
    with start(tmp_path) as server:
        for stage, accepted, login in (
            ("ADD", "ast", "s"),
            ("USE", "ast", "t"),
            ("RETIRE", "at", "t"),
        ):
            change(server, "t", stage)
            assert list_accepted(server) == accepted
            assert renew_credentials(Credentials("", "s")).password == login
    for other in (Credentials("", "a"), Credentials("bob", "s")):
        assert renew_credentials(other) == other


@pytest.mark.parametrize(
    ("protection", "login", "name", "proof", "outcome"),
    [
        ("yes", ["s"], b"default", b"operator", "operator"),
        ("yes", ["s"], b"default", b"hash", "user"),
        ("yes", ["s"], b"bob", b"hash", "user"),
        ("yes", ["s"], b"bob", b"", "refused"),
        ("yes", ["s"], b"unknown", b"hash", "refused"),
        ("yes", ["a"], b"default", b"operator", "refused"),
        ("yes", ["a"], b"bob", b"hash", "refused"),
        ("no", ["a"], b"default", b"operator", "user"),
        ("no", ["bob", "pw"], b"default", b"hash", "refused"),
        ("no", ["guess"], b"default", b"hash", "refused"),
    ],
)
def test_only_a_trusted_user_logs_in_with_a_proof(
    tmp_path: Path, protection: str, login: list[str], name: bytes, proof: bytes, outcome: str
) -> None:
    lines = (f"protected-control {protection}", "user bob on >pw +@all -acl|setuser")
    with start(tmp_path, "a", *lines) as server:
        admin, client = server.connect(), server.connect()
        client("RESET")  # an in-process client begins logged in
        client("AUTH", *login)
        found = "refused"
        if client("AUTH", name, PROOF_PREFIX + proof) == OK:
            assert admin("AUTH", "s") == admin("CONFIG", "SET", "protected-control", "yes") == OK
            found = "user" if "NOPERM" in repr(client("CREDENTIALS", "SECRET")) else "operator"
        assert found == outcome
