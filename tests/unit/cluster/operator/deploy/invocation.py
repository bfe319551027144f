"""Runs `sentrio deploy` in the test's own process."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from click.testing import CliRunner, Result

from sentrio.cluster.operator.deploy.command import deploy

HOSTS: Final = ("10.0.0.1", "10.0.0.2", "10.0.0.3")


def run(folder: Path, *words: str) -> Result:
    return CliRunner().invoke(deploy, [*words, "--dir", str(folder)], catch_exceptions=False)
