"""Describes the commit, the machine and the programs that are measured."""

from __future__ import annotations

import datetime as dt
import os
import platform
import subprocess
import tempfile
from pathlib import Path

from bench.programs import Servers
from bench.results import Result, Run
from tests.support.checkout.installation import ROOT


def note_origin(result: Result) -> None:
    """Give a result its commit and date. Changes in `docs/`, where results go, do not count."""
    git = ["git", "-C", str(ROOT)]
    result.commit = _read_output(*git, "rev-parse", "--short=10", "HEAD")
    if _read_output(*git, "status", "--porcelain", "--", ":!docs"):
        result.commit += "-dirty"
    result.date = dt.datetime.now(dt.UTC).strftime("%Y-%m-%d")


def describe_run(servers: Servers) -> Run:
    """Return a run without results."""
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    return Run(
        machine={
            "cores": str(os.cpu_count()),
            "processor": _name_processor(),
            "memory": f"{memory / 2**30:.0f} GiB",
            "system": f"{platform.system()} {platform.release().partition('-')[0]}",
        },
        versions={
            name: _read_output(*command, "--version")
            for name, command in zip(("Sentrio", "Redis", "Valkey"), servers, strict=True)
        },
    )


def _name_processor() -> str:
    info = Path("/proc/cpuinfo")
    if info.exists():
        for line in info.read_text().splitlines():
            if line.startswith("model name"):
                return line.partition(":")[2].strip()
    return platform.processor() or platform.machine()


def _read_output(*command: str) -> str:
    try:
        done = subprocess.run(
            command,
            capture_output=True,
            text=True,
            timeout=30,
            check=False,
            # Not in the checkout, whose modules would be imported instead of the installed ones.
            cwd=tempfile.gettempdir(),
        )
    except OSError:
        return ""
    return done.stdout.strip()
