"""Installs the npm packages of the applications for Node.js."""

from __future__ import annotations

import fcntl
import hashlib
import shutil
import subprocess
from pathlib import Path
from typing import Final

from sentrio.testing import scale_timeout

FOLDER: Final = Path(__file__).parent
TIMEOUT_SECONDS: Final = 120.0
MISSING: Final = "needs node and npm (Debian: apt-get install nodejs npm)"


def install_packages(cache: Path) -> Path:
    """Return the folder `node_modules`, which is installed once for each lock file and then kept.

    Raises RuntimeError if npm is missing or fails.
    """
    npm = shutil.which("npm")
    if npm is None:
        raise RuntimeError(MISSING)
    folder = cache / hashlib.sha256((FOLDER / "package-lock.json").read_bytes()).hexdigest()[:16]
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # other test processes need the packages, too
        if not (folder / "complete").exists():
            for name in ("package.json", "package-lock.json", ".npmrc"):
                shutil.copy(FOLDER / name, folder)
            done = subprocess.run(
                [npm, "ci", "--ignore-scripts", "--omit=optional", "--no-audit", "--no-fund"],
                cwd=folder,
                capture_output=True,
                text=True,
                timeout=scale_timeout(TIMEOUT_SECONDS),
                check=False,
            )
            if done.returncode:
                raise RuntimeError(f"npm cannot install the packages: {done.stderr[-1000:]}")
            (folder / "complete").touch()
    return folder / "node_modules"
