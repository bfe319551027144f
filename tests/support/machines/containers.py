"""Containers' scripts, run as ordinary processes on this machine."""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import yaml

from sentrio.testing import ClusterNode, free_port, scale_timeout
from sentrio.testing.group import SYNC_AT_ONCE
from tests.support.checkout.installation import ROOT
from tests.support.deployments.clusters import NODE_DIRECTIVES

CONTAINER: Final = ROOT / "deploy" / "container"
VARIABLE: Final = re.compile(r"\$\{(\w+)(?::-([^}]*))?\}")
COMPOSE_FILES: Final = (
    ("docker-compose.yml",),
    ("docker-compose.yml", "deploy/compose-bigger.yml"),
    ("docker-compose.yml", "deploy/compose-chaos.yml"),
    ("docker-compose.yml", "deploy/compose-monitoring.yml"),
    ("docker-compose.yml", "deploy/compose-tls.yml"),
    ("deploy/compose-sentinel.yml",),
)


def read_settings() -> dict[str, str]:
    """Return the variables that .env.example sets."""
    lines = (ROOT / ".env.example").read_text().splitlines()
    return dict(line.split("=", 1) for line in lines if line and not line.startswith("#"))


def read_compose(names: Sequence[str], settings: Mapping[str, str] | None = None) -> dict[str, Any]:
    """Return the services, networks and volumes of the merged compose files.

    This covers what our files need: mappings and lists are merged, everything else is replaced.
    """
    found: dict[str, Any] = {}
    for name in names:
        text = VARIABLE.sub(
            lambda match: (settings or {}).get(match[1]) or match[2] or "",
            (ROOT / name).read_text(),
        )
        found = _merge(found, yaml.safe_load(text))
    return found


def _merge(below: Any, above: Any) -> Any:
    if isinstance(below, dict) and isinstance(above, dict):
        merged = dict(below)
        for key, value in above.items():
            merged[key] = _merge(below[key], value) if key in below else value
        return merged
    if isinstance(below, list) and isinstance(above, list):
        return below + above
    return above


class Programs:
    """A folder with the programs that a container finds in its PATH.

    `sentrio` is the program under test. If ``recorded``, it only prints its arguments and its
    input. ``source`` is the folder of another version to run.
    """

    def __init__(self, recorded: bool = False, source: Path | None = None) -> None:
        self._folder = tempfile.TemporaryDirectory(prefix="programs-")
        folder = Path(self._folder.name)
        python = shlex.quote(sys.executable)
        self._add("python3", f'exec {python} "$@"')
        if recorded:
            program = "import json, sys; print(json.dumps([sys.argv[1:], sys.stdin.read()]))"
            self._add("sentrio", f'exec {python} -c {shlex.quote(program)} "$@"')
        elif source:
            self._add(
                "sentrio", f'SENTRIO_PURE=1 exec {python} {shlex.quote(str(source))}/sentrio/__main__.py "$@"'
            )
        else:
            self._add("sentrio", f'exec {python} -P -m sentrio "$@"')
        self.scripts = source / CONTAINER.relative_to(ROOT) if source else CONTAINER
        self.path = f"{folder}{os.pathsep}{os.environ['PATH']}"

    def _add(self, name: str, command: str) -> None:
        path = Path(self._folder.name) / name
        path.write_text(f"#!/bin/sh\n{command}\n")
        path.chmod(0o755)

    def environment(self, **variables: str) -> dict[str, str]:
        """Return the environment variables of a container."""
        return {**os.environ, "PATH": self.path, "SENTRIO_SHARE": str(self.scripts), **variables}

    def run(self, *words: str, **variables: str) -> subprocess.CompletedProcess[str]:
        """Run a container until it ends."""
        return subprocess.run(
            [str(self.scripts / "sentrio-container"), *words],
            env=self.environment(**variables),
            capture_output=True,
            text=True,
            timeout=scale_timeout(170),
            check=False,
            stdin=subprocess.DEVNULL,
        )


def record(words: Sequence[str], variables: Mapping[str, str]) -> tuple[list[str], str]:
    """Return how a container would start `sentrio`.

    The result is the arguments, and the config file's text followed by the standard input.
    """
    with tempfile.TemporaryDirectory() as data:
        done = Programs(recorded=True).run(
            *words, **{**{name: str(value) for name, value in variables.items()}, "DATA": data}
        )
        assert done.returncode == 0, done.stderr
        arguments, given = json.loads(done.stdout)
        config = Path(arguments[1]).read_text()
    # The data folder no longer exists; name one that does.
    return [word.replace(data, tempfile.gettempdir()) for word in arguments], f"{config}{given}"


class ContainerNode(ClusterNode):
    """A cluster node that the container's script starts. ``host`` may change between two starts."""

    def __init__(self, programs: Programs, index: int) -> None:
        super().__init__([], *NODE_DIRECTIVES, *SYNC_AT_ONCE, name=f"container-{index}")
        self.programs = programs
        self.metrics_port = free_port()
        self.nodes = ""

    def launch(self) -> None:
        self.variables = self.programs.environment(
            DATA=str(self.folder),
            METRICS_PORT=str(self.metrics_port),
            METRICS_BIND="127.0.0.1",
            OPTIONS=f"--appendonly yes {' '.join(self.directives)}",
            NODES=self.nodes,
            NODE_NAME=self.host,
            FORM_LIMIT="100",
        )
        super().launch()

    def build_command(self) -> list[str]:
        words = ["--port", str(self.port), "--bind", self.host, "--bind-source-addr", self.host]
        return [str(CONTAINER / "sentrio-container"), "node", *words]
