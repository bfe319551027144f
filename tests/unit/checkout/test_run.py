"""The script `./run`: when it installs, and what it leaves when it cannot.

A stand-in for uv records what it is asked to do. `.ci/run` uses the script with the real installer.
"""

from __future__ import annotations

import os
import runpy
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from sentrio.testing import scale_timeout, wait_until
from tests.support.checkout.installation import ROOT

UV = """#!/bin/sh
for last; do :; done
case $1:$last in
    venv:*) step=venv ;;
    build:*) step=build ;;
    pip:*.whl) step=install ;;
    pip:--editable=.) step=editable ;;
    *) step=dependencies ;;
esac
[ $step = install ] || echo $step >>calls
[ $step = venv ] || cat "$UV_CONSTRAINT" "$UV_BUILD_CONSTRAINT" >/dev/null || exit 1
[ "$step" != "$HANG" ] || exec sleep 60
[ "$step" != "$FAIL" ] || { echo "$MESSAGE"; exit 1; }
packages=.venv/lib/python3.11/site-packages
case $step in
    venv)
        mkdir -p .venv/bin $packages
        touch .venv/bin/python
        ;;
    build)
        mkdir build/wheel && ls "$last" "$last/sentrio" >build/wheel/sentrio.whl
        ;;
    install | editable)
        printf '#!/bin/sh\\necho sentrio "$@"\\n' >.venv/bin/sentrio
        chmod +x .venv/bin/sentrio
        rm -f $packages/*
        [ $step = install ] || { mkdir -p node/native && touch node/native/containers.so; }
        [ $step = install ] || touch $packages/__editable__.sentrio-0.pth
        ;;
esac
"""


class Checkout:
    """A small project with the script."""

    def __init__(self, folder: Path) -> None:
        self.root = folder / "Ada's checkout"
        (self.root / "sentrio").mkdir(parents=True)
        for name in ("run", "pyproject.toml", "constraints.txt", ".dockerignore"):
            shutil.copy(ROOT / name, self.root)
        self.write("server.py", "")
        (folder / "uv").write_text(UV)
        (folder / "uv").chmod(0o755)
        self._variables = {"PATH": f"{folder}{os.pathsep}{os.environ['PATH']}"}

    def write(self, name: str, text: str) -> None:
        (self.root / "sentrio" / name).write_text(text)

    def start(self, *words: str, **variables: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            [sys.executable, self.root / "run", *words],
            env=self._variables | variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def run(self, *words: str, **variables: str) -> list[str]:
        """Run the script, keep its output and exit code, and return the installer's steps."""
        calls = self.root / "calls"
        calls.write_text("")
        process = self.start(*words, **variables)
        self.stdout, self.stderr = process.communicate(timeout=scale_timeout(60))
        self.code = process.returncode
        return calls.read_text().split()


@pytest.fixture
def checkout(tmp_path: Path) -> Checkout:
    return Checkout(tmp_path)


def test_run_installs_once_and_passes_arguments_on(checkout: Checkout) -> None:
    assert checkout.run() == ["venv", "dependencies", "build"]
    assert checkout.stdout == "sentrio up\n"
    assert "Building Sentrio" in checkout.stderr
    assert checkout.run("up", "--shards", "5") == []
    assert (checkout.stdout, checkout.stderr) == ("sentrio up --shards 5\n", "")


@pytest.mark.parametrize(
    ("words", "expected"), [("--port 7100", "up --port 7100"), ("--version", "--version")]
)
def test_options_without_a_command_go_to_up(checkout: Checkout, words: str, expected: str) -> None:
    checkout.run(*words.split())
    assert checkout.stdout == f"sentrio {expected}\n"


def test_only_changed_sources_are_installed_again(checkout: Checkout) -> None:
    checkout.run()
    checkout.write("server.py", "")
    checkout.write("notes.txt", "no source")
    assert checkout.run() == []
    checkout.write("server.py", "changed")
    assert checkout.run() == ["build"]
    (checkout.root / "sentrio/server.py").rename(checkout.root / "sentrio/renamed.py")
    assert checkout.run() == ["build"]
    config = checkout.root / "pyproject.toml"
    config.write_text(config.read_text().replace('"trio>=', '"trio>'))
    assert checkout.run() == ["dependencies", "build"]


def test_a_changed_lock_is_installed(checkout: Checkout) -> None:
    checkout.run()
    (checkout.root / "constraints.txt").write_text("trio==0.26.0\n")
    assert checkout.run() == ["dependencies", "build"]


def test_the_build_gets_only_the_files_of_the_image(checkout: Checkout) -> None:
    checkout.write("stale.so", "")
    checkout.run()
    given = (checkout.root / "build/wheel/sentrio.whl").read_text().split()
    assert {"pyproject.toml", "server.py"} <= {*given}
    assert not {"run", "stale.so"} & {*given}


def test_an_editable_install_is_built_again_only_for_c(checkout: Checkout) -> None:
    assert checkout.run("install", "-e") == ["venv", "dependencies", "editable"]
    checkout.write("server.py", "changed")
    assert checkout.run() == []
    checkout.write("table.c", "changed")
    assert checkout.run() == ["editable"]
    assert checkout.run("install") == ["build"]
    assert not list(checkout.root.glob("node/*/*.so"))
    assert checkout.run() == []


def test_a_failed_editable_build_is_repeated_after_the_change_is_undone(checkout: Checkout) -> None:
    """The build has removed the previous extensions."""
    checkout.run("install", "-e")
    checkout.write("table.c", "garbage")
    checkout.run(FAIL="editable")
    (checkout.root / "sentrio/table.c").unlink()
    assert checkout.run() == ["editable"]


def test_a_pure_build_is_not_taken_for_a_full_one(checkout: Checkout) -> None:
    checkout.run(SENTRIO_PURE="1")
    assert checkout.run(SENTRIO_PURE="1") == []
    assert checkout.run() == ["build"]
    assert checkout.run(SENTRIO_PURE="1") == []


@pytest.mark.parametrize("step", ["venv", "dependencies", "build"])
def test_without_a_network_nothing_is_left(checkout: Checkout, step: str) -> None:
    checkout.run(FAIL=step, MESSAGE="Caused by: error sending request for url")
    assert checkout.code == 1
    assert checkout.stderr.endswith("To fix: connect to the network and ./run\n")
    assert not (checkout.root / ".venv").exists()


def test_a_failed_build_keeps_the_installation_and_is_tried_again(checkout: Checkout) -> None:
    checkout.run()
    checkout.write("server.py", "changed")
    checkout.run(FAIL="build", MESSAGE="server.py:1: error")
    assert (checkout.code, checkout.stdout) == (1, "")
    assert "server.py:1: error" in checkout.stderr
    assert checkout.run() == ["build"]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupt_leaves_nothing(checkout: Checkout, number: int) -> None:
    calls = checkout.root / "calls"
    calls.touch()
    process = checkout.start(HANG="build")
    wait_until(lambda: "build" in calls.read_text(), "the build")
    process.send_signal(number)
    assert "Traceback" not in process.communicate(timeout=scale_timeout(30))[1]
    assert process.returncode == 130
    assert not (checkout.root / ".venv").exists()


def test_concurrent_runs_install_once(checkout: Checkout) -> None:
    for process in [checkout.start(), checkout.start()]:
        assert process.communicate(timeout=scale_timeout(60))[0] == "sentrio up\n"
    assert (checkout.root / "calls").read_text().split() == ["venv", "dependencies", "build"]


def test_a_moved_environment_is_refused_and_kept(checkout: Checkout) -> None:
    checkout.run()
    checkout.root = checkout.root.rename(checkout.root.with_name("moved"))
    assert checkout.run() == []
    assert checkout.stderr.endswith("To fix: rm -rf .venv && ./run\n")
    assert (checkout.root / ".venv").exists()


@pytest.mark.parametrize("obstacle", [None, "optimized", "no program", "no headers", "no pip"])
def test_the_systems_python_replaces_one_that_is_not_optimized(
    monkeypatch: pytest.MonkeyPatch, obstacle: str | None
) -> None:
    choose_python = runpy.run_path(str(ROOT / "run"))["choose_python"]
    options = "--enable-optimizations" if obstacle == "optimized" else "--enable-shared"
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "linux")
        patch.setattr(sys, "base_prefix", "/opt/pyenv")
        patch.setattr(sys, "executable", "/opt/pyenv/bin/python")
        patch.setattr("sysconfig.get_config_var", lambda _: options)
        patch.setattr(os, "access", lambda *_: obstacle != "no program")
        patch.setattr(Path, "exists", lambda _: obstacle != "no headers")
        patch.setattr(subprocess, "call", lambda *_, **__: int(obstacle == "no pip"))
        chosen = choose_python()
    system = f"/usr/bin/python3.{sys.version_info.minor}"
    assert chosen == ("/opt/pyenv/bin/python" if obstacle else system)
