"""A package from which the optional parts have been deleted, compiled if the installed one is."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import sentrio
from sentrio.testing import NODE, ServerProcess, free_port_range, scale_timeout
from tests.support.checkout.optional_parts import OPTIONAL_PARTS
from tests.support.clients.wire import Client, info
from tests.support.operator.local_clusters import LIMIT, up

KEYS = ("a", "b")  # in slots 15495 and 3300, and so on different shards


@pytest.fixture
def package(tmp_path: Path) -> Path:
    """A copy of the package under test without the optional folders."""
    source, copy = Path(sentrio.__path__[0]), tmp_path / "packages" / "sentrio"
    # Other tests may be writing bytecode, through temporary files that vanish.
    shutil.copytree(source, copy, ignore=shutil.ignore_patterns("*.pyc.*"))
    for part in OPTIONAL_PARTS:
        shutil.rmtree(copy.joinpath(*part.split(".")))
    for library in source.parent.glob("sentrio__mypyc.*"):
        copy.with_name(library.name).symlink_to(library)
    return copy


def empty_bundle(package: Path) -> None:
    (package / "node/bundle.py").write_text("BUNDLED_MODULES = ()\n")


def make_program(package: Path) -> list[str]:
    return [sys.executable, str(package / "__main__.py")]


def increment_both(client: Client) -> object:
    client("MULTI")
    for key in KEYS:
        client("INCR", key)
    return client("EXEC")


def test_a_managed_cluster_commits_across_shards_and_fails_over(
    package: Path, tmp_path: Path
) -> None:
    empty_bundle(package)
    port = free_port_range(5)
    router = port + 4
    words = f"--shards 2 --sentinels 1 --router {router} --console no".split()
    with up(port, tmp_path / "cluster", *words, program=make_program(package)) as run:
        run.wait_for("The cluster is ready")
        with Client(router, timeout=LIMIT) as client:
            assert increment_both(client) == [1, 1]
            with Client(port) as master:
                fields = info(master, "everything")
                assert master("MODULE", "LIST") == []
                assert master("DBSIZE") == 1
            assert fields["role"] == "master"
            assert fields["sentrio_core"] == ("compiled" if sentrio.IS_COMPILED else "interpreted")
            os.kill(int(fields["process_id"]), signal.SIGKILL)
            assert increment_both(client) == [2, 2]
        assert run.end() == 0


def test_a_node_without_the_modules_neither_starts_on_their_data_nor_changes_it(
    package: Path,
) -> None:
    with ServerProcess(NODE, "--appendonly", "yes") as node:
        node.call("JSON.SET", "cart", "$", "[1]")
        node.terminate()

        def fail_to_start() -> str:
            options = ["--port", str(node.port), "--dir", str(node.folder), "--appendonly", "yes"]
            done = subprocess.run(
                [*make_program(package), "node", *options],
                capture_output=True,
                text=True,
                timeout=scale_timeout(LIMIT),
                check=False,
            )
            assert done.returncode == 1
            return done.stdout + done.stderr

        assert "No module named 'sentrio.node.modules'" in fail_to_start()
        empty_bundle(package)
        assert "JSON.SET" in fail_to_start()
        node.start()
        assert node.call("JSON.GET", "cart") == "[1]"
