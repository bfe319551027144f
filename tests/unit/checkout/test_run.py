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
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from sentrio.node.system.parent import is_running
from sentrio.testing import scale_timeout, wait_until
from tests.support.checkout.installation import ROOT

pytestmark = pytest.mark.slow

UV = """#!/bin/sh
for word; do output=$last last=$word; done
: "${MINOR:=3.14}"
case $* in
    venv*) step=venv ;;
    build*) step=mypyc ;;
    'pip compile'*)
        # LACKING is a package that has no wheel for Python 3.14 on Macs with ARM processors.
        case $* in *3.14*aarch64-apple*--only-binary*) ! grep "^$LACKING[<>=]" >&2 ;; esac
        exit
        ;;
    *.whl) step=compiled ;;
    *--editable=.) step=editable ;;
    *--no-deps*) step=interpreted ;;
    *--only-binary*faiss*) step=search ;;
    *doublemetaphone*) step=phonetics ;;
    *) step=dependencies ;;
esac
echo $$ >pid
echo $step >>calls
[ $step = venv ] || cat "$UV_CONSTRAINT" "$UV_BUILD_CONSTRAINT" >/dev/null || exit 1
case $* in *--no-build-isolation*) [ -z "$PIP_BUILD_CONSTRAINT" ] || exit 1 ;; esac # as in pip
[ $step != mypyc ] || { ls "$SENTRIO_BUILD_STEPS" >kept && touch "$SENTRIO_BUILD_STEPS/step"; }
[ "$step" != "$HANG" ] || read -r _ <resume
[ "$step" != "$FAIL" ] || { echo "$MESSAGE"; exit 1; }
write_program() {
    printf '#!/bin/sh\\necho %s "$@"\\n' "$1" >".venv/bin/$1"
    chmod +x ".venv/bin/$1"
}
case $step:$SENTRIO_COMPILE in
    venv:*) mkdir -p .venv/bin .venv/lib/python$MINOR/site-packages && write_program python ;;
    mypyc:1) mkdir "$output" && ls "$last" "$last/sentrio" >"$output/sentrio.whl" ;;
    compiled:* | interpreted:0) write_program sentrio ;;
    editable:0) write_program sentrio && mkdir -p node/native && touch node/native/containers.so ;;
esac
"""
DEPENDENCIES = ["venv", "dependencies", "search", "phonetics"]
INTERPRETED = "Running the slower, interpreted core. To compile it now: ./run install\n"


class Checkout:
    """A small project with the script."""

    def __init__(self, folder: Path) -> None:
        self.root = folder / "Ada's checkout"
        (self.root / "sentrio").mkdir(parents=True)
        for name in (
            "run",
            "pyproject.toml",
            "constraints.txt",
            ".dockerignore",
            ".python-version",
        ):
            shutil.copy(ROOT / name, self.root)
        self.write("server.py", "")
        os.mkfifo(self.root / "resume")
        (folder / "uv").write_text(UV)
        (folder / "uv").chmod(0o755)
        self._variables = {"PATH": f"{folder}{os.pathsep}{os.environ['PATH']}"}

    def write(self, name: str, text: str) -> None:
        (self.root / "sentrio" / name).write_text(text)

    def start(self, *words: str, **variables: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            [sys.executable, self.root / "run", *words],
            env=self._variables | variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def run(self, *words: str, **variables: str) -> list[str]:
        """Run the script, keep its output and exit code, and return the installer's steps."""
        calls = self.root / "calls"
        calls.write_text("")
        process = self.start(*words, **variables)
        self.finish(process)
        return calls.read_text().split()

    def finish(self, process: subprocess.Popen[str]) -> None:
        self.code = process.wait(scale_timeout(60))
        self.stdout, self.stderr = process.communicate()

    def start_until(self, step: str, *words: str) -> subprocess.Popen[str]:
        """Start the script, and return when the installer hangs at a step, until `resume`."""
        calls = self.root / "calls"
        calls.write_text("")
        process = self.start(*words, HANG=step)
        wait_until(lambda: step in calls.read_text(), f"the step {step}")
        return process

    def resume(self) -> None:
        (self.root / "resume").write_text("\n")

    @contextmanager
    def run_server(self) -> Iterator[None]:
        """Run a process that has imported the real Sentrio, as if from this checkout's .venv."""
        code = "import sys; sys.prefix = sys.argv[1]; import sentrio; print(); sys.stdin.read()"
        with subprocess.Popen(
            [sys.executable, "-u", "-c", code, self.root / ".venv"],
            cwd=ROOT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        ) as server:
            assert server.stdout is not None
            assert server.stdout.readline()
            yield


@pytest.fixture
def checkout(tmp_path: Path) -> Checkout:
    return Checkout(tmp_path)


def test_the_first_start_does_not_wait_for_mypyc(checkout: Checkout) -> None:
    assert checkout.run() == [*DEPENDENCIES, "interpreted"]
    assert checkout.run("up", "--shards", "5") == []
    assert checkout.stdout.startswith("sentrio up --background-job ")
    assert checkout.stdout.endswith(" install --when-idle --shards 5\n")
    assert checkout.stderr == INTERPRETED
    assert checkout.run("test") == ["dependencies"]
    assert "pytest" in checkout.stdout


def test_the_next_start_uses_what_was_compiled_in_idle_time(checkout: Checkout) -> None:
    checkout.run()
    assert checkout.run("install", "--when-idle") == ["mypyc"]
    assert "The compiled core is ready" in checkout.stdout
    assert checkout.run() == ["compiled"]
    assert checkout.run() == []
    assert (checkout.stdout, checkout.stderr) == ("sentrio up\n", "Running the compiled core.\n")


def test_the_idle_build_holds_up_nothing_and_ends_with_its_input(checkout: Checkout) -> None:
    checkout.run()
    build = checkout.start_until("mypyc", "install", "--when-idle")
    compiler = int((checkout.root / "pid").read_text())
    assert os.getpriority(os.PRIO_PROCESS, compiler) >= 19
    assert checkout.run("test") == ["dependencies"]
    assert "ready" not in build.communicate(timeout=scale_timeout(60))[0]
    assert not is_running(compiler)
    assert checkout.run() == []


@pytest.mark.long_except("changed-")
@pytest.mark.parametrize(("source", "kept"), [("", "step\n"), ("changed", "")])
def test_an_interrupted_build_keeps_its_steps_for_the_same_sources(
    checkout: Checkout, source: str, kept: str
) -> None:
    checkout.run()
    steps = checkout.root / "build/steps"
    build = checkout.start_until("mypyc", "install", "--when-idle")
    wait_until(lambda: any(steps.glob("*/step")), "a finished step")
    build.communicate(timeout=scale_timeout(60))
    checkout.write("server.py", source)
    checkout.run("install", "--when-idle", FAIL="mypyc", MESSAGE="error sending request")
    assert (checkout.root / "kept").read_text() == kept
    assert len(list(steps.iterdir())) == 1
    checkout.run("install")
    assert (checkout.root / "kept").read_text() == "step\n"
    assert not steps.exists()


def test_a_failed_idle_build_harms_nothing(checkout: Checkout) -> None:
    checkout.run()
    checkout.run("install", "--when-idle", FAIL="mypyc", MESSAGE="out of memory")
    assert "compiling failed (build/compile.log)" in checkout.stdout
    assert (checkout.root / "build/compile.log").read_text() == "out of memory\n"
    assert checkout.run() == []
    assert "--background-job" in checkout.stdout


@pytest.mark.long
def test_a_wheel_whose_sources_changed_during_the_build_is_not_used(checkout: Checkout) -> None:
    checkout.run()
    build = checkout.start_until("mypyc", "install", "--when-idle")
    checkout.write("server.py", "changed")
    checkout.resume()
    checkout.finish(build)
    assert checkout.run() == ["interpreted"]
    assert not (checkout.root / "build/wheel").exists()


def test_the_compiled_core_is_not_installed_under_a_running_server(checkout: Checkout) -> None:
    checkout.run()
    with checkout.run_server():
        assert checkout.run("install") == ["search", "phonetics", "mypyc"]
        assert checkout.stderr.endswith("stop the running Sentrio, and then: ./run\n")
        assert "compiled" not in checkout.run("test")
        assert checkout.code == 0
        assert checkout.run("top") == []
        assert (checkout.stdout, checkout.stderr) == ("sentrio top\n", "")
        assert "compiled" not in checkout.run("bench", "cpu")
        assert checkout.code == 1
    assert checkout.run() == ["compiled"]


@pytest.mark.parametrize("changed", ["sentrio/server.py", "constraints.txt"])
def test_new_code_is_not_installed_under_a_running_server(checkout: Checkout, changed: str) -> None:
    checkout.run()
    with checkout.run_server():
        (checkout.root / changed).write_text("# changed")
        assert checkout.run("down") == []
        assert checkout.stdout == "sentrio down\n"
        assert "The checkout has changed" in checkout.stderr
        assert checkout.run("test") == []
        assert (checkout.code, checkout.stdout) == (1, "")
    assert "interpreted" in checkout.run()


@pytest.mark.parametrize(("words", "setting"), [("bench cpu", ""), ("test", "1")])
def test_benchmarks_and_ci_wait_for_the_compiled_core(
    checkout: Checkout, words: str, setting: str
) -> None:
    checkout.run("install", "-e")
    assert checkout.run(*words.split(), SENTRIO_COMPILE=setting)[-2:] == ["mypyc", "compiled"]
    assert checkout.run(*words.split(), SENTRIO_COMPILE=setting) == []


@pytest.mark.parametrize(
    ("words", "package"), [("fuzz --seconds 5", "atheris"), ("bench vectors", "onnxruntime")]
)
def test_a_command_whose_package_lacks_wheels_names_the_python_that_has_them(
    checkout: Checkout, words: str, package: str
) -> None:
    checkout.run(MINOR="3.15")
    assert checkout.run(*words.split()) == []
    assert f"needs {package}, which has no wheels for Python 3.15." in checkout.stderr
    assert checkout.stderr.endswith(f"rm -rf .venv && python3.14 run {words}\n")
    checkout.run("sanitize")
    assert checkout.code == 0
    shutil.rmtree(checkout.root / ".venv")
    checkout.run(MINOR="3.14")
    assert "dependencies" in checkout.run(*words.split())
    assert checkout.code == 0


@pytest.mark.parametrize("group", ["search", "phonetics"])
def test_sentrio_starts_without_optional_packages(checkout: Checkout, group: str) -> None:
    assert checkout.run(FAIL=group, MESSAGE="no wheel") == [*DEPENDENCIES, "interpreted"]
    assert checkout.stdout.startswith("sentrio up")
    assert f"Going on without {group}" in checkout.stderr
    assert checkout.run() == []
    assert checkout.run("install") == ["search", "phonetics", "mypyc", "compiled"]


@pytest.mark.parametrize(
    ("package", "code", "verdict"),
    [("lupa", 1, "a required wheel is missing"), ("faiss-cpu", 0, "ok, but without search")],
)
def test_lock_reports_missing_wheels(
    checkout: Checkout, package: str, code: int, verdict: str
) -> None:
    checkout.run("lock", LACKING=package)
    assert checkout.code == code
    assert f"Python 3.14 on aarch64-apple-darwin: {verdict}\n" in checkout.stdout
    assert checkout.stdout.count(": ok\n") == 7


@pytest.mark.parametrize("minor", [13, 16])
def test_an_unsupported_python_is_replaced_or_explained(
    checkout: Checkout, tmp_path: Path, minor: int
) -> None:
    code = f"import pkgutil, runpy, sys; sys.version_info = 3, {minor}; runpy.run_path(sys.argv[1])"

    def run() -> str:
        command = [sys.executable, "-c", code, str(checkout.root / "run")]
        variables = {"PATH": str(tmp_path)}
        done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
        return done.stdout + done.stderr

    assert run().startswith(f"Sentrio needs Python 3.14 or 3.15, not 3.{minor}. To fix: ")
    assert not (checkout.root / ".venv").exists()
    for name, text in {"python3.15": "exit 1", "python3.14": "echo supported"}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    assert run().endswith("supported\n")


@pytest.mark.parametrize(
    ("words", "expected"), [("--port 7100", "up --port 7100"), ("--version", "--version")]
)
def test_options_without_a_command_go_to_up(checkout: Checkout, words: str, expected: str) -> None:
    checkout.run(*words.split(), SENTRIO_COMPILE="1")
    assert checkout.stdout == f"sentrio {expected}\n"


def test_only_changed_sources_are_installed_again(checkout: Checkout) -> None:
    checkout.run()
    checkout.write("server.py", "")
    checkout.write("notes.txt", "no source")
    assert checkout.run() == []
    checkout.write("server.py", "changed")
    assert checkout.run() == ["interpreted"]
    (checkout.root / "sentrio/server.py").rename(checkout.root / "sentrio/renamed.py")
    assert checkout.run() == ["interpreted"]
    config = checkout.root / "pyproject.toml"
    config.write_text(config.read_text().replace('"trio>=', '"trio>'))
    assert checkout.run() == ["dependencies", "interpreted"]


def test_a_changed_lock_is_installed(checkout: Checkout) -> None:
    checkout.run()
    (checkout.root / "constraints.txt").write_text("trio==0.26.0\n")
    assert checkout.run() == ["dependencies", "search", "phonetics", "interpreted"]


def test_the_build_gets_only_the_files_of_the_image(checkout: Checkout) -> None:
    checkout.write("stale.so", "")
    checkout.run("install")
    given = (checkout.root / "build/wheel/sentrio.whl").read_text().split()
    assert {"pyproject.toml", "server.py"} <= {*given}
    assert not {"run", "stale.so"} & {*given}


def test_an_editable_install_is_built_again_only_for_c(checkout: Checkout) -> None:
    assert checkout.run("install", "-e") == [*DEPENDENCIES, "editable"]
    checkout.write("server.py", "changed")
    assert checkout.run() == []
    checkout.write("table.c", "changed")
    assert checkout.run() == ["editable"]
    assert checkout.run("install") == ["search", "phonetics", "mypyc", "compiled"]
    assert not list(checkout.root.glob("node/*/*.so"))
    assert checkout.run() == []


def test_an_editable_install_removes_the_folders_that_would_hide_it(checkout: Checkout) -> None:
    """An installer keeps the bytecode that pytest has written, and so the folders around it."""
    checkout.run("test")
    installed = checkout.root / ".venv/lib/python3.14/site-packages/sentrio"
    (installed / "node/__pycache__").mkdir(parents=True)
    checkout.run("install", "-e")
    assert not installed.exists()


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
    assert checkout.run() == ["interpreted"]
    assert checkout.run(SENTRIO_PURE="1") == []


@pytest.mark.parametrize("step", ["venv", "dependencies", "interpreted"])
def test_without_a_network_nothing_is_left(checkout: Checkout, step: str) -> None:
    checkout.run(FAIL=step, MESSAGE="Caused by: error sending request for url")
    assert checkout.code == 1
    assert checkout.stderr.endswith("To fix: connect to the network and ./run\n")
    assert not (checkout.root / ".venv").exists()


def test_a_failed_build_keeps_the_installation_and_is_tried_again(checkout: Checkout) -> None:
    checkout.run()
    checkout.write("server.py", "changed")
    checkout.run(FAIL="interpreted", MESSAGE="server.py:1: error")
    assert (checkout.code, checkout.stdout) == (1, "")
    assert "server.py:1: error" in checkout.stderr
    assert checkout.run() == ["interpreted"]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupt_leaves_nothing(checkout: Checkout, number: int) -> None:
    process = checkout.start_until("interpreted")
    process.send_signal(number)
    assert "Traceback" not in process.communicate(timeout=scale_timeout(30))[1]
    assert process.returncode == 130
    assert not (checkout.root / ".venv").exists()


def test_an_interrupt_ends_a_step_that_is_just_starting(
    checkout: Checkout, monkeypatch: pytest.MonkeyPatch
) -> None:
    step = runpy.run_path(str(checkout.root / "run"))["step"]
    child = subprocess.Popen(["cat"], stdin=subprocess.PIPE, process_group=0)

    def start(*_: object, **__: object) -> subprocess.Popen[bytes]:
        signal.raise_signal(signal.SIGTERM)
        return child

    monkeypatch.setattr(subprocess, "Popen", start)
    with child, ExitStack() as stack:
        handler = signal.signal(signal.SIGTERM, signal.default_int_handler)
        stack.callback(signal.signal, signal.SIGTERM, handler)
        with pytest.raises(KeyboardInterrupt):
            step("Compiling", "cat")
        assert child.poll() is not None


def test_concurrent_runs_install_once(checkout: Checkout) -> None:
    for process in [checkout.start(), checkout.start()]:
        assert process.communicate(timeout=scale_timeout(60))[0].startswith("sentrio up")
    assert (checkout.root / "calls").read_text().split() == [*DEPENDENCIES, "interpreted"]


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


def test_search_is_tried_again_after_a_network_failure(checkout: Checkout) -> None:
    checkout.run(FAIL="search", MESSAGE="error sending request")
    assert checkout.stdout.startswith("sentrio up")
    assert checkout.run() == ["search"]


def test_a_malformed_project_file_is_named(checkout: Checkout) -> None:
    (checkout.root / "pyproject.toml").write_text("<<<<<<< HEAD")
    checkout.run("down")
    assert checkout.stderr.splitlines()[-1].startswith("pyproject.toml is malformed")
