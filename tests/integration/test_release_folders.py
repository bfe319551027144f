"""The folders that each release has written open whole (`tests/support/samples/releases.py`)."""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, replace
from pathlib import Path

import pytest

from sentrio.cluster.operator.deploy.folder import read_plan, write_folder
from sentrio.cluster.operator.deploy.plan import add_hosts
from sentrio.testing import SENTRIO, free_port, free_port_range, scale_timeout, wait_until
from tests.support.clients.wire import OK, Client, Error
from tests.support.operator.local_clusters import LIMIT, read_tree, run
from tests.support.samples.releases import (
    FIRST_PASSWORD,
    ORIGIN,
    RELEASES,
    SECOND_PASSWORD,
    USER,
    find_port,
    read_all,
    send,
    unpack,
)

PLAIN = RELEASES[:3]
"""The releases whose `up` made plain clusters."""
MANAGED = RELEASES[3:]


@pytest.fixture
def project(release: str, tmp_path: Path) -> Iterator[Path]:
    """The folder that has a release's folders. Its clusters stop in the end."""
    unpack(release, tmp_path)
    yield tmp_path
    for path in tmp_path.glob("*/up.sock"):
        run(tmp_path, "down", "--dir", str(path.parent))


def check_data(project: Path, name: str, port: int, password: str = "") -> None:
    """Check that a server gives the replies that the release gave for the folder ``name``."""
    expected = json.loads((project / f"{name}.json").read_text())

    def read() -> dict[str, str]:
        found = read_all(port, password)
        return {request: found.get(request, "") for request in expected}

    with suppress(TimeoutError):
        wait_until(lambda: read() == expected, "the indexes")
    assert read() == expected


@contextmanager
def serve(project: Path, release: str, name: str) -> Iterator[int]:
    """Run the node or the sentinel with its own config file, and yield its port."""
    config, log = project / name / f"{name}.conf", project / f"{name}.log"
    config.write_text(config.read_text().replace(ORIGIN, str(project)))
    with log.open("w") as output:
        process = subprocess.Popen([*SENTRIO, name, config], stdout=output, stderr=output)
    try:
        wait_until(lambda: "Ready to accept" in log.read_text() or process.poll() is not None, name)
        assert process.poll() is None, log.read_text()
        yield find_port(release, name)
    finally:
        process.terminate()
        process.wait(scale_timeout(LIMIT))
    assert "damage" not in log.read_text().lower()


@pytest.mark.parametrize("release", RELEASES)
def test_a_node_a_sentinel_a_backup_and_an_archive(release: str, project: Path) -> None:
    config = (project / "sentinel/sentinel.conf").read_text()
    with serve(project, release, "node") as port:
        check_data(project, "node", port)
        assert send(port, "", "CONFIG", "GET", "maxmemory") == [b"maxmemory", b"%d" % (100 << 20)]

        with serve(project, release, "sentinel") as sentinel_port, Client(sentinel_port) as client:
            assert f"sentinel myid {client('SENTINEL', 'MYID').decode()}" in config
            words = client("SENTINEL", "MASTER", "shop")
            master = dict(zip(words[::2], words[1::2], strict=True))
            assert (master[b"port"], master[b"parallel-syncs"]) == (b"%d" % port, b"7")

        restore = "cluster", "restore", str(port), "--flush", "--yes", "--journal", "journal"
        run(project, *restore, "backup")
        check_data(project, "up", port)
        if release in MANAGED:
            run(project, *restore, "up-options/archive", "--to", "latest")
            check_data(project, "up-options", port)


@pytest.mark.long
@pytest.mark.parametrize("release", MANAGED)
def test_a_cluster(release: str, project: Path) -> None:
    port = free_port()
    run(project, "up", "--wait", "--dir", "up", "--router", str(port), "--console", "no")
    check_data(project, "up", port)
    assert send(port, "", "INCR", "visits") == 8


@pytest.mark.parametrize("release", MANAGED)
def test_a_cluster_with_options(release: str, project: Path) -> None:
    port = free_port()
    words = ["up", "--wait", "--dir", "up-options", "--router", str(port), "--console", "no"]
    if not (project / "up-options/options.json").exists():
        assert "has run with --password and --archive" in run(project, *words, code=4)
        words += ["--password", SECOND_PASSWORD, "--archive", "up-options/archive"]
    assert f"Archiving to {project / 'up-options/archive'}" in run(project, *words)
    check_data(project, "up-options", port, SECOND_PASSWORD)
    with Client(port) as client:
        assert isinstance(client("GET", "visits"), Error)
        assert isinstance(client("AUTH", FIRST_PASSWORD), Error)
        assert (client("AUTH", *USER), client("GET", "visits")) == (OK, b"7")


@pytest.mark.long_except(PLAIN[-1])
@pytest.mark.parametrize("release", PLAIN)
def test_the_commands_that_up_prints_move_a_plain_cluster(release: str, project: Path) -> None:
    before = read_tree(project)
    commands = re.findall(r"^  (.*)", run(project, "up", "--dir", "up", code=4), re.MULTILINE)
    assert read_tree(project) == before

    port = free_port()
    options = f"--shards 1 --replicas 0 --sentinels 1 --port {free_port_range(1)} --console no"
    script = "\n".join([f'sentrio() {{ {shlex.join(SENTRIO)} "$@"; }}', *commands])
    try:
        subprocess.run(
            ["sh", "-ec", script.replace("sentrio up ", f"sentrio up {options} --router {port} ")],
            cwd=project,
            env=os.environ | {"XDG_STATE_HOME": str(project)},
            stdin=subprocess.DEVNULL,
            check=True,
            timeout=scale_timeout(LIMIT),
        )
    finally:
        for path in project.glob("up/*/node.pid"):
            with suppress(OSError), Client(int(path.parent.name)) as client:
                client("SHUTDOWN")
    check_data(project, "up", port)


@pytest.mark.parametrize("release", RELEASES[2:])
def test_a_deployment_takes_another_host_like_its_own(release: str, project: Path) -> None:
    folder = project / "deploy"
    stored = json.loads((folder / "deployment.json").read_text())
    stored.pop("format", None)
    plan = read_plan(folder)
    assert plan is not None
    read = json.loads(json.dumps(asdict(plan)))
    for old, new in ((stored, read), *zip(stored.pop("hosts"), read["hosts"], strict=True)):
        assert old.items() <= new.items()
    like = [
        replace(plan.hosts[0], name=ip, ip=ip, nodes=0, has_sentinel=False)
        for ip in ("10.0.0.4", "10.0.0.5")
    ]
    larger = add_hosts(plan, like, None)
    write_folder(folder, larger, larger.hosts)
    assert read_plan(folder) == replace(larger, client_names=list(larger.client_names))
