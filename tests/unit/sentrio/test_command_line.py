"""The command line: output and errors that need no running server."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from sentrio import command_line, programs
from sentrio.node.config import ConfigFileError, make_config
from sentrio.node.system.log import Log
from sentrio.testing import scale_timeout
from tests.support.engine.inprocess import StoppedClock


def run(*arguments: str) -> Result:
    return CliRunner().invoke(command_line.main, arguments, prog_name="sentrio")


def test_no_arguments_lists_the_commands() -> None:
    result = run()
    assert result.exit_code == 0
    assert re.search(r"^  node +Run a data node", result.output, re.MULTILINE)


@pytest.mark.slow
@pytest.mark.parametrize("program", ["node", "sentinel", "cluster", "up", "chaos"])
def test_modules_of_an_app_are_not_taken_for_ours(tmp_path: Path, program: str) -> None:
    """An application may have its own `cluster.py`, and run with `PYTHONPATH=.`."""
    for name in ("node", "cluster", "sentinel", "bench"):
        (tmp_path / f"{name}.py").write_text("raise RuntimeError('a module of the app')\n")
    ours = dict(os.environ)
    paths = [str(tmp_path), *filter(None, [ours.get("PYTHONPATH")])]
    done = subprocess.run(
        [sys.executable, "-m", "sentrio", program, "--help"],
        cwd=tmp_path,
        env={**ours, "PYTHONPATH": os.pathsep.join(paths)},
        capture_output=True,
        text=True,
        check=False,
        timeout=scale_timeout(60),
    )
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize("option", ["-v", "--version"])
def test_version(option: str) -> None:
    result = run("node", option)
    assert result.exit_code == 0
    assert re.match(r"Sentrio server v=\S+ redis_version=8\.8\.0 ", result.stdout)


@pytest.mark.parametrize("option", ["-h", "--help"])
def test_help(option: str) -> None:
    result = run("node", option)
    assert result.exit_code == 0
    assert result.stdout.startswith("Usage: sentrio node [/path/to/sentrio.conf]")


@pytest.mark.parametrize("option", ["--test-memory", "--check-system"])
def test_unavailable_options_are_refused(option: str) -> None:
    result = run("node", option, "100")
    assert result.exit_code == 1
    assert f"{option} is not available" in result.stderr


@pytest.mark.parametrize(
    ("words", "text"),
    [
        ("clutser", "No such command 'clutser'. Did you mean 'cluster'?"),
        ("stop", "No such command 'stop'. Did you mean 'down'?"),
        ("start", "Did you mean 'up'?"),
        ("check", "Did you mean 'cluster check'?"),
        ("cluster chekc", "No such command 'chekc'."),
        ("nothing-like-it", "No such command 'nothing-like-it'."),
        ("up --shard 2", "No such option or directive: --shard. Did you mean --shards?"),
        (
            "up --maxmemroy 1gb",
            "No such option or directive: --maxmemroy. Did you mean --maxmemory?",
        ),
        ("up cluster", "Unexpected argument 'cluster'."),
    ],
)
def test_typing_errors(words: str, text: str) -> None:
    result = run(*words.split())
    assert result.exit_code == 2
    assert text in result.stderr


def test_bad_option() -> None:
    result = run("node", "--port", "70000")
    assert result.exit_code == 1
    assert ">>> 'port \"70000\"'\nIn command line\nargument must be between" in result.stderr


def test_log_file_that_cannot_be_opened(tmp_path: Path) -> None:
    result = run("node", "--dir", str(tmp_path), "--logfile", "missing/log")
    assert result.exit_code == 1
    assert "Can't open the log file: No such file or directory" in result.stderr


def read(path: Path, content: str) -> None:
    path.write_text(content)
    log = Log(StoppedClock(), path=str(path.with_suffix(".log")))
    programs.read_configuration(make_config(), [str(path)], log, programs.refuse_statement)


def test_a_sentinel_needs_a_file(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    result = run("sentinel")
    assert result.exit_code == 1
    assert "Sentinel needs config file on disk to save state. Exiting..." in capfd.readouterr().out
    result = run("sentinel", str(tmp_path / "missing"))
    assert result.exit_code == 1
    assert "Fatal error, can't open config file" in capfd.readouterr().out


def test_a_sentinels_bad_statement(tmp_path: Path) -> None:
    path = tmp_path / "sentinel.conf"
    path.write_text("port 0\nsentinel monitor m 127.0.0.1 1\n")
    result = run("sentinel", str(path))
    assert result.exit_code == 1
    assert f"at line 2\n>>> 'sentinel monitor m 127.0.0.1 1'\nIn {path}\n" in result.stderr
    assert "Unrecognized sentinel configuration statement." in result.stderr
    path.write_text("sentinel")
    result = run("sentinel", str(path), "--sentinel", "quorum", "m", "1")
    assert result.exit_code == 1
    assert '>>> \'sentinel "quorum" "m" "1"\'\nIn command line' in result.stderr


@pytest.mark.parametrize("place", [0, 2, 4])
def test_a_node_with_the_flag_is_a_sentinel(tmp_path: Path, place: int) -> None:
    path = tmp_path / "sentinel.conf"
    path.write_text("sentinel monitor m 127.0.0.1 1\n")
    words = ["--loglevel", "verbose", "--port", "0"]
    words.insert(place, "--sentinel")
    result = run("node", str(path), *words)
    assert result.exit_code == 1
    assert "Unrecognized sentinel configuration statement." in result.stderr
    assert "while not in sentinel mode" in run("node", str(path)).stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "program"),
    [("redis-server", "server"), ("valkey-server", "server"), ("redis-sentinel", "sentinel")],
)
def test_symlink_name_selects_the_program(tmp_path: Path, name: str, program: str) -> None:
    link = tmp_path / name
    link.symlink_to(shutil.which("sentrio", path=str(Path(sys.executable).parent)) or "")
    done = subprocess.run([link, "--version"], capture_output=True, text=True, check=True)
    assert done.stdout.startswith(f"Sentrio {program} v=")


def test_a_sentinels_version_and_help() -> None:
    assert re.match(r"Sentrio sentinel v=\S+ redis_version=8\.8\.0 ", run("sentinel", "-v").stdout)
    assert run("sentinel", "--help").stdout.startswith("Usage: sentrio sentinel /path/to/")


def test_sentinel_directive_is_refused_outside_sentinel_mode(tmp_path: Path) -> None:
    line, reason = "sentinel myid 1", "sentinel directive while not in sentinel mode"
    with pytest.raises(ConfigFileError, match=f"at line 2\n>>> '{re.escape(line)}'") as caught:
        read(tmp_path / "conf", f"hz 20\n{line}\n")
    assert caught.value.reason.startswith(reason)


@pytest.mark.parametrize(
    "line", ["status shop:sesame@10.0.0.1:6379", "status 7001 redis://:sesame@10.0.0.1"]
)
def test_a_wrong_argument_is_repeated_without_its_password(line: str) -> None:
    result = run(*line.split())
    assert (result.exit_code, "(redacted)@10.0.0.1" in result.stderr) == (2, True)
    assert "sesame" not in result.stderr
