"""A stand-in for a checkout of Sentrio, which a host can install in seconds and without a network.

It builds a wheel whose only content is the path of the code under test.
"""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Final

from tests.production.machines import PACKAGE_FOLDERS

PYPROJECT: Final = """
[build-system]
requires = []
build-backend = "backend"
backend-path = ["."]
"""
BACKEND: Final = """
import zipfile

def build_wheel(folder, config_settings=None, metadata_directory=None):
    name = "sentrio-{version}-py3-none-any.whl"
    with zipfile.ZipFile(folder + "/" + name, "w") as wheel:
        for path, text in {files!r}.items():
            wheel.writestr(path, text)
    return name
"""


def commit_version(folder: Path, version: int) -> None:
    """Make ``folder`` a git repository whose last commit has this version."""
    about = f"sentrio-{version}.dist-info"
    files = {
        "sentrio.pth": "\n".join(PACKAGE_FOLDERS),
        f"{about}/METADATA": f"Metadata-Version: 2.1\nName: sentrio\nVersion: {version}\n",
        f"{about}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{about}/entry_points.txt": "[console_scripts]\nsentrio = sentrio.__main__:main\n",
        f"{about}/RECORD": "",
    }
    (folder / "pyproject.toml").write_text(PYPROJECT)
    (folder / "backend.py").write_text(BACKEND.format(version=version, files=files))
    git = ["git", "-C", str(folder), "-c", "user.name=test", "-c", "user.email=test@example.com"]
    for words in (["init"], ["add", "pyproject.toml", "backend.py"], ["commit", "-m", "Release"]):
        subprocess.run([*git, *words], check=True, capture_output=True)
