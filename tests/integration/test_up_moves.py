"""The folder of `sentrio up` is moved, copied, or renamed while its cluster runs."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from sentrio.testing import SENTRIO, free_port, free_port_range, scale_timeout, wait_until
from tests.support.operator.consoles import Visitor
from tests.support.operator.local_clusters import LIMIT, read_tree, run, up

SMALL = ("--shards", "1", "--replicas", "0", "--sentinels", "1")
FILES = ("--include", "sentrio-cluster/extra.conf", "--aclfile", "sentrio-cluster/users.acl")


def create(project: Path, *words: str, console: str = "no") -> None:
    """Start a new cluster, and write one key."""
    ports = "--port", str(free_port_range(2)), "--router", str(free_port()), "--console", console
    run(project, "up", "--wait", *SMALL, *ports, *words)
    run(project, "cli", "SET", "order", "first")


@pytest.fixture
def project(tmp_path: Path) -> Iterator[Path]:
    """A project whose cluster's folder has files of the user. All clusters stop in the end."""
    folder = tmp_path / "shop/sentrio-cluster"
    folder.mkdir(parents=True)
    (folder / "users.acl").write_text("user default on nopass ~* &* +@all\n")
    (folder / "extra.conf").write_text("maxmemory 77mb\n")
    yield folder.parent
    for path in tmp_path.rglob("up.sock"):
        run(tmp_path, "down", "--dir", str(path.parent))


def is_gone(pid: int) -> bool:
    """Return whether a process has ended, and its parent has noticed."""
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    return False


def test_a_copy_never_touches_the_original(project: Path) -> None:
    create(project, *FILES, "--tls", "--archive", "sentrio-cluster/archive")
    run(project, "down")
    copy = Path(shutil.copytree(project, project.with_name("copy")))

    run(project, "up", "--wait")
    assert "keeps its ports" in run(copy, "up", "--wait", code=4)
    assert "is not running" in run(copy, "down")
    assert "is not running" in run(copy, "status", code=3)
    run(project, "down")

    before = read_tree(project)
    run(copy, "up", "--wait")
    assert "first" in run(copy, "cli", "GETSET", "order", "second")
    run(copy, "cli", "ACL", "SAVE")
    run(copy, "cluster", "password", "add", "--secret", "--yes")
    run(copy, "down")
    assert read_tree(project) == before


@pytest.mark.long
def test_a_project_is_renamed_while_it_runs_and_after_it_has_stopped(project: Path) -> None:
    (project / "beside.conf").write_text("timeout 777\n")
    console, outside = free_port(), ("--include", "beside.conf", "--archive", "archive")
    create(project, *FILES, *outside, console=str(console))

    renamed = project.rename(project.with_name("renamed"))
    run(renamed, "cli", "SET", "order", "second")
    status = json.loads(run(renamed, "up", "--json"))
    for server in (status["router"], *status["sentinels"]):
        assert Path(server["log"]).is_relative_to(renamed)
        os.kill(server["process_id"], signal.SIGKILL)
        wait_until(partial(is_gone, server["process_id"]), "the server's end")
    run(renamed, "up", "--start", "all", "--wait")
    run(renamed, "cli", "APPEND", "order", " and third")
    with Visitor(f"http://127.0.0.1:{console}") as visitor:
        visitor.wait_for("/", status["nodes"][0]["address"])
    known = set(renamed.glob("archive/log/*"))
    wait_until(lambda: set(renamed.glob("archive/log/*")) - known, "a new segment")
    run(renamed, "down")

    moved = renamed.rename(project.with_name("moved [v2]"))
    assert f"Archiving to {moved / 'archive'}" in run(moved, "up", "--wait")
    assert "second and third" in run(moved, "cli", "GET", "order")
    settings = run(moved, "cli", "CONFIG", "GET", "maxmemory", "timeout")
    assert {str(77 << 20), "777"} <= set(settings.split())
    assert list(project.parent.iterdir()) == [moved]


@pytest.mark.long
@pytest.mark.timeout(scale_timeout(600))
def test_folders_from_before_the_removal_of_shards_are_restored(project):
    folder, port = project / "sentrio-cluster", free_port_range(6)
    options = ("--port", str(port), "--router", str(free_port()), "--console", "no")
    run(project, "up", "--wait", "--shards", "3", "--sentinels", "1", *options)
    keys = [f"key{number}" for number in range(30)]
    run(project, "cli", "MSET", *(word for key in keys for word in (key, "1")))
    run(project, "down")
    homes = [folder / str(each) for each in range(port, port + 6)]
    for home in homes:
        shutil.copytree(home, project / home.name)
    run(project, "up", "--wait", "--shards", "1")
    run(project, "down")
    for home in homes:
        shutil.rmtree(home, ignore_errors=True)
        shutil.copytree(project / home.name, home)

    def call(*words):
        words = [*SENTRIO, *words]
        return subprocess.run(
            words, cwd=project, capture_output=True, text=True, check=False
        ).stdout

    def follow_status():
        status = call("status")
        for node in re.findall(r"-p (\d+) FAILOVER ACCEPT-LOSS", status):
            call("cli", "-p", node, "FAILOVER", "ACCEPT-LOSS")
        return "All keys are served" in status and "3 shards, 30 keys" in status

    with up(port, folder, "--shards", "3") as started:
        started.wait_for("Nodes have returned with restored files")
        wait_until(follow_status, "the shards' masters", LIMIT)
        wait_until(lambda: call("cli", "EXISTS", *keys).strip() == "30", "the keys")


@pytest.mark.long
@pytest.mark.timeout(scale_timeout(600))
def test_status_names_the_slots_whose_keys_are_in_the_folder_of_a_removed_node(project):
    folder, port = project / "sentrio-cluster", free_port_range(2)
    options = ("--port", str(port), "--router", "no", "--console", "no", "--sentinels", "1")
    run(project, "up", "--wait", "--shards", "2", "--replicas", "0", *options)
    run(project, "cli", "SET", "a", "kept")
    run(project, "down")
    homes = [folder / str(each) for each in (port, port + 1)]
    for home in homes:
        shutil.copytree(home, project / home.name)
    run(project, "up", "--wait", "--shards", "1")
    run(project, "down")
    for home in homes:
        shutil.rmtree(home, ignore_errors=True)
        shutil.copytree(project / home.name, home)

    def follow_status():
        words = [*SENTRIO, "status", "--json"]
        status = subprocess.run(words, cwd=project, capture_output=True, text=True, check=False)
        for node in set(re.findall(r"-p (\d+) FAILOVER ACCEPT-LOSS", status.stdout)):
            run(project, "cli", "-p", node, "FAILOVER", "ACCEPT-LOSS")
        return status.stdout

    with up(port, folder) as started:
        started.wait_for("Resumed the cluster")
        wait_until(lambda: "--accept-loss 8192-16383" in follow_status(), "the slots", LIMIT)
        assert "--fix-with-unreachable-masters" not in follow_status()
        assert "CLUSTERDOWN" in run(project, "cli", "GET", "a", code=1)
        started.wait_for("The cluster is not ready")
        assert "returned with restored files" in run(project, "up", "--shards", "2", code=1)
        wait_until(lambda: "Degraded" in follow_status(), "the keys", LIMIT)
        run(project, "up", "--wait", "--shards", "2")
        assert run(project, "cli", "GET", "a") == "kept\n"
