"""A file to which a server adds a secret becomes private."""

import errno
import os
from contextlib import closing

import pytest

from sentrio.node.config import make_config
from sentrio.node.config.rewriting import rewrite_file
from sentrio.node.config.secrets import adds_secret
from tests.support.clients.wire import OK
from tests.support.engine.faulty import FaultyFiles
from tests.support.engine.inprocess import LocalServer


def rewrite(path, before, change, *, is_in_place):
    path.write_text(before)
    path.chmod(0o644)
    config, files = make_config(str(path.parent)), FaultyFiles()
    config.file = str(path)
    config.read_file(config.file)
    config.set([change])
    if is_in_place:
        files.fail("rename", errno.EBUSY)
    rewrite_file(config, files)


@pytest.mark.parametrize("is_in_place", [False, True])
@pytest.mark.parametrize(
    ("before", "change", "mode"),
    [
        ("hz 10\n", ("requirepass", "sesame"), 0o600),
        ("masterauth old\n", ("masterauth", "sesame"), 0o600),
        ("masterauth old\n", ("hz", "50"), 0o644),
        ("hz 10\n", ("hz", "50"), 0o644),
    ],
)
def test_config_rewrite(tmp_path, before, change, mode, is_in_place):
    path = tmp_path / "sentrio.conf"
    rewrite(path, before, change, is_in_place=is_in_place)
    assert change[1] in path.read_text()
    assert path.stat().st_mode & 0o777 == mode


def test_a_file_that_cannot_be_made_private_gets_no_secret(tmp_path, monkeypatch):
    def refuse(*_):
        raise PermissionError

    monkeypatch.setattr(os, "fchmod", refuse)
    path = tmp_path / "sentrio.conf"
    with pytest.raises(PermissionError, match="All users could read"):
        rewrite(path, "hz 10\n", ("requirepass", "sesame"), is_in_place=True)
    assert path.read_text() == "hz 10\n"


def test_acl_save(tmp_path):
    path = tmp_path / "users.acl"
    path.write_text("user shop on nopass\n")
    path.chmod(0o644)
    with closing(LocalServer("--aclfile", str(path))) as server:
        client = server.connect()
        assert (client("ACL", "SAVE"), path.stat().st_mode & 0o777) == (OK, 0o644)
        client("ACL", "SETUSER", "shop", ">sesame")
        assert (client("ACL", "SAVE"), path.stat().st_mode & 0o777) == (OK, 0o600)


@pytest.mark.parametrize(
    ("line", "is_secret"),
    [
        (b"sentinel auth-pass shop sesame", True),
        (b"sentinel sentinel-pass sesame", True),
        (b"sentinel current-epoch 7", False),
        (b'requirepass ""', False),
    ],
)
def test_the_lines_of_a_sentinel(line, is_secret):
    assert adds_secret(make_config(), b"port 26379\n", b"port 26379\n" + line) is is_secret
