"""A stand-in for Sentrio's wheels, which a host can install in seconds.

The wheel's only content is the path of the code under test.
"""

from __future__ import annotations

import zipfile
from pathlib import Path

from tests.production.machines import PACKAGE_FOLDERS


def write_wheels(folder: Path, version: int, *, has_broken_nodes: bool = False) -> None:
    """Create a folder with the wheel of a version. Broken nodes exit as soon as they start."""
    about = f"sentrio-{version}.dist-info"
    files = {
        "sentrio.pth": "\n".join(PACKAGE_FOLDERS),
        f"{about}/METADATA": (
            f"Metadata-Version: 2.1\nName: sentrio\nVersion: {version}\nProvides-Extra: search\n"
        ),
        f"{about}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{about}/entry_points.txt": "[console_scripts]\nsentrio = sentrio.__main__:main\n",
        f"{about}/RECORD": "",
    }
    if has_broken_nodes:
        files["broken.pth"] = "import os, sys; sys.argv[1:2] == ['node'] and os._exit(1)\n"
    folder.mkdir()
    with zipfile.ZipFile(folder / f"sentrio-{version}-py3-none-any.whl", "w") as wheel:
        for path, text in files.items():
            wheel.writestr(path, text)
