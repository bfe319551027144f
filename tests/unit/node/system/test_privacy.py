"""Making existing files private."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from sentrio.node.config import make_config
from sentrio.node.persistence.privacy import protect_data
from sentrio.node.system.privacy import make_private


def create(path: Path, content: bytes = b"") -> Path:
    path.write_bytes(content)
    path.chmod(0o644)
    return path


def get_mode(path: Path) -> int:
    return path.stat().st_mode & 0o777


def test_a_link_is_not_followed(tmp_path: Path) -> None:
    folder = tmp_path / "folder"
    folder.mkdir(0o755)
    own, given = create(folder / "own"), create(tmp_path / "given")
    (folder / "link").symlink_to(given)
    make_private(folder)
    assert [get_mode(path) for path in (folder, own, given)] == [0o700, 0o600, 0o644]


@pytest.mark.parametrize("name", ["os.geteuid", "os.path.ismount"])
def test_a_volume_and_another_users_file_stay(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    path, other = create(tmp_path / "given"), os.geteuid() + 1
    with monkeypatch.context() as patch:
        patch.setattr(name, lambda *_: other)
        make_private(path)
    assert get_mode(path) == 0o644


def test_the_snapshot_of_another_server_stays(tmp_path: Path) -> None:
    path = create(tmp_path / "dump.rdb", b"REDIS0011\xfa\x09redis-ver\x057.2.4")
    protect_data(make_config(str(tmp_path)))
    assert get_mode(path) == 0o644


def test_directives_that_name_the_folder_do_not_change_it(tmp_path: Path) -> None:
    tmp_path.chmod(0o755)
    own, given = create(tmp_path / "appendonly.aof.manifest"), create(tmp_path / "notes.txt")
    config = make_config(str(tmp_path))
    config.read_text(b"appenddirname .\nsync-state-file .", "test")
    protect_data(config)
    assert [get_mode(path) for path in (tmp_path, own, given)] == [0o755, 0o600, 0o644]
