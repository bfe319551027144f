"""The program that `sentrio deploy --install` copies to the hosts: a checkout, or wheels."""

from __future__ import annotations

import os
import re
import subprocess
import zipfile
from pathlib import Path
from typing import Final

from sentrio.cluster.operator.model.errors import Refused
from sentrio.node.protocol.peer_version import UNVERSIONED

VERSION_FILE: Final = "node/protocol/peer_version.py"
VERSION_LINE: Final = re.compile(rb"^PROTOCOL_VERSION: Final = (\d+)$", re.MULTILINE)


def list_source(source: Path) -> list[Path]:
    """Return the paths to copy. For a checkout, these are the tracked files and `dist/*.whl`.

    A checkout's other files may include the deployment's folder, with the CA key that no host must
    get.
    """
    if not (source / ".git").exists():
        return [source]
    listing = subprocess.run(["git", "ls-files", "-z"], cwd=source, capture_output=True, check=True)
    tracked = [source / os.fsdecode(name) for name in listing.stdout.split(b"\0") if name]
    return [*filter(Path.exists, tracked), *source.glob("dist/*.whl")]


def read_protocol_version(source: Path) -> int:
    """Return the protocol version of a checkout, a wheel or a folder of wheels. Raises Refused.

    The source is read and not run, since its wheels may be for another system than this one.
    """
    if (source / "pyproject.toml").exists():
        path = source / VERSION_FILE
        return _parse(path.read_bytes() if path.exists() else b"")
    wheels = sorted(source.glob("sentrio-*.whl")) if source.is_dir() else [source]
    versions = set(map(_read_wheel, wheels))
    if len(versions) != 1:
        fault = "wheels of Sentrio with different protocols" if versions else "no wheel of Sentrio"
        raise Refused(f"{source} has {fault}. Build the wheels into an empty folder.")
    return versions.pop()


def _read_wheel(path: Path) -> int:
    name = f"sentrio/{VERSION_FILE}"
    try:
        with zipfile.ZipFile(path) as wheel:
            return _parse(wheel.read(name) if name in wheel.namelist() else b"")
    except zipfile.BadZipFile:
        raise Refused(
            f"{path} is not a wheel. Name a folder of wheels, a wheel or a checkout."
        ) from None


def _parse(text: bytes) -> int:
    match = VERSION_LINE.search(text)
    return int(match[1]) if match else UNVERSIONED
