"""A server starts with every file that it has written, whatever it was told before."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Final

import pytest

from sentrio.cluster.member.component import ClusterMode
from sentrio.node.config import Config, SetError, make_config
from sentrio.node.config.rewriting import rewrite_text
from sentrio.node.engine.component import find_component
from tests.support.clients.wire import OK, Error
from tests.support.engine.inprocess import LocalServer

AWKWARD: Final = (
    *("", " ", "a b", "a\nport 1", "a\rb", "a\vb", '"', "'", 'a"b', '"a"', "\\", "#"),
    *("é", "\udcff", "a,b", "a=b", "a)", "(a"),
)
NUMBERS: Final = ("0", "1", "-1", "1 1", "5%", "0.0000001", "2147483647", "18446744073709551615")


def reread(config: Config) -> Config:
    again = make_config("/")
    again.read_text(rewrite_text(config, b""), "the rewritten file")
    again.check()
    return again


@pytest.mark.parametrize("value", AWKWARD + NUMBERS)
def test_every_directive(value: str) -> None:
    config = make_config("/")
    for directive in config.directives():
        with contextlib.suppress(SetError):
            config.set([(directive.name, value)])
    config.adopt("replicaof", (value, "6379"))
    again = reread(config)
    for directive in config.directives():
        assert again.value(directive.name) == config.value(directive.name), directive.name


def test_a_replica_in_a_cluster_has_its_master_in_nodes_conf() -> None:
    config = make_config("/")
    config.read_options([b"--cluster-enabled", b"yes"])
    config.adopt("replicaof", ("10.0.0.1", "6379"))
    assert reread(config).values("replicaof") == ()
    assert b"replicaof" not in rewrite_text(config, b"replicaof 10.0.0.1 6379\n")


@pytest.mark.parametrize("name", ["a,b", "a=b", 'a"b', "a'b", "a\\b"])
def test_a_node_name_that_would_break_nodes_conf_is_refused(name: str) -> None:
    with pytest.raises(SetError, match="invalid character"):
        make_config("/").set([("cluster-announce-human-nodename", name)])


@pytest.mark.parametrize("in_acl_file", [False, True])
def test_users(tmp_path: Path, in_acl_file: bool) -> None:
    path = tmp_path / "file"
    path.touch()
    directives = ("--aclfile" if in_acl_file else "--include", str(path))
    with LocalServer(*directives) as server:
        client = server.connect()
        for text in AWKWARD:
            word = text.encode(errors="surrogateescape")
            quoted = b'"~' + b"".join(b"\\x%02x" % byte for byte in word) + b'"'
            replies = [
                client("ACL", "SETUSER", word, rule)
                for rule in (b"~" + word, b"&" + word, b"+select|" + word, b"(%b +get)" % quoted)
            ]
            assert text != 'a"b' or not any(isinstance(reply, Error) for reply in replies)
            client("ACL", "SETUSER", "plain", b"+select|" + word)
        before = client("ACL", "LIST")
        server.config.file = str(path)
        assert client(*(("ACL", "SAVE") if in_acl_file else ("CONFIG", "REWRITE"))) == OK
    with LocalServer(*directives) as server:
        assert server.connect()("ACL", "LIST") == before


def test_the_files_of_users_and_cluster_stay_when_dir_changes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node would not start again, or as a new node."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "users.acl").touch()
    (tmp_path / "other").mkdir()
    options = ("--dir", str(tmp_path), "--aclfile", "users.acl", "--cluster-enabled", "yes")
    with LocalServer(*options, "--enable-protected-configs", "yes") as server:
        assert server.connect()("CONFIG", "SET", "dir", str(tmp_path / "other")) == OK
        again = reread(server.config)
        find_component(server.engine.components, ClusterMode).file.close()
    assert again.path("aclfile") == str(tmp_path / "users.acl")
    assert again.path("cluster-config-file") == str(tmp_path / "nodes.conf")
