"""Runs `sentrio cluster backup` and `restore` for tests, and reads what they have written."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from sentrio.node.rdb.reader import RdbReader
from sentrio.node.structures.collection import Limits
from sentrio.testing import ServerProcess, scale_timeout
from sentrio.testing.programs import SENTRIO
from tests.support.deployments.clusters import Outcome, run_tool
from tests.support.engine.keyspaces import CODECS

PAUSE: Final = ("--max-pause", str(min(10, scale_timeout(5))))


def list_login_options(server: ServerProcess) -> list[str]:
    """Return the options with which the tool reaches a server."""
    access = server.access
    words = ["--timeout", str(scale_timeout(5))]
    words += ["-a", access.password] if access.password else []
    return words + (["--tls", "--cacert", str(access.authority)] if access.authority else [])


def back_up(server: ServerProcess, folder: Path, *options: str) -> Outcome:
    """Run `backup`. Its messages are in the outcome's ``stderr``."""
    words = [server.endpoint, str(folder), *list_login_options(server), *PAUSE, *options]
    return run_tool("backup", *words, "--json")


def restore(server: ServerProcess, path: Path, *options: str, state: Path | None = None) -> Outcome:
    """Run `restore`. Its messages are in the outcome's ``stderr``."""
    words = [server.endpoint, str(path), *list_login_options(server), *options]
    return run_tool("restore", *words, "--json", state=state)


def expect(outcome: Outcome, code: int = 0, text: str = "") -> Outcome:
    """Assert the tool's exit code, and a part of its messages."""
    assert outcome.code == code, outcome
    assert text in outcome.stderr, outcome
    return outcome


@contextmanager
def running_tool(*words: str, state: Path) -> Iterator[subprocess.Popen[str]]:
    """Run `sentrio cluster ... --json` in a process, which is killed at the end of the block."""
    with subprocess.Popen(
        [*SENTRIO, "cluster", *words, "--json"],
        env={**os.environ, "XDG_STATE_HOME": str(state)},
        cwd=state.parent,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def wait_for_tool(process: subprocess.Popen[str]) -> Outcome:
    """Return the outcome of :func:`running_tool`."""
    stdout, stderr = process.communicate(timeout=scale_timeout(60))
    return Outcome(process.returncode, stdout, stderr)


def read_strings(folder: Path) -> dict[bytes, bytes]:
    """Return the strings in all RDB files of a folder."""
    return {
        record.key: record.value
        for path in folder.glob("*.rdb")
        for record in RdbReader(CODECS, Limits()).feed(path.read_bytes())
        if isinstance(record.value, bytes)
    }
