"""Installs the applications that are not in the project's environment, once for all runs."""

from __future__ import annotations

import fcntl
import hashlib
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from sentrio.testing import scale_timeout
from tests.support.checkout.installation import ROOT

FOLDER: Final = Path(__file__).parent
ISOLATED: Final = FOLDER / "isolated"
REQUIREMENTS: Final = ISOLATED / "requirements.txt"
TIMEOUT_SECONDS: Final = 300.0
MISSING: Final = "needs Node.js 26 or later, with npm (https://nodejs.org)"


def install_packages(cache: Path) -> Path:
    """Return the folder `node_modules`, which is installed once for each lock file and then kept.

    Raises RuntimeError if npm is missing or fails.
    """
    npm = shutil.which("npm")
    if npm is None:
        raise RuntimeError(MISSING)
    files = [FOLDER / name for name in ("package-lock.json", "package.json", ".npmrc")]
    command = [npm, "ci", "--ignore-scripts", "--omit=optional", "--no-audit", "--no-fund"]
    return _install(cache, files, command) / "node_modules"


def install_isolated(cache: Path, requirements: Path = REQUIREMENTS) -> Path:
    """Return the Python of an environment that has these requirements. Raises RuntimeError."""
    python = "venv/bin/python"
    # orjson, which the applications use, has no wheels for Python 3.15.
    version = (ROOT / ".python-version").read_text().strip()
    base = shutil.which(f"python{version}") or sys.executable
    create = [base, "-m", "venv", "--without-pip", "venv"]
    pip = [sys.executable, "-m", "pip", "--python", python]
    install = [*pip, "install", "--no-compile", "--only-binary=:all:", "-r", requirements.name]
    # langchain-redis declares an upper bound of Python 3.13, but works with later versions.
    install.append("--ignore-requires-python")
    return _install(cache, [requirements], create, install) / python


def _install(cache: Path, files: Sequence[Path], *commands: Sequence[str]) -> Path:
    """Return a folder in which the commands have run on these files. The first identifies it."""
    folder = cache / hashlib.sha256(files[0].read_bytes()).hexdigest()[:16]
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # other test processes need the packages, too
        if not (folder / "complete").exists():
            for file in files:
                shutil.copy(file, folder)
            for command in commands:
                done = subprocess.run(
                    command,
                    cwd=folder,
                    capture_output=True,
                    text=True,
                    timeout=scale_timeout(TIMEOUT_SECONDS),
                    check=False,
                )
                if done.returncode:
                    raise RuntimeError(f"Cannot install {files[0].name}: {done.stderr[-1000:]}")
            (folder / "complete").touch()
    return folder
