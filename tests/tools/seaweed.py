"""Runs SeaweedFS as an S3-compatible object store. `python -m tests.tools.seaweed` fetches it."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from sentrio.testing import free_port, wait_until
from tests.tools.oracles import fetch_and_exit, locate

PACKAGE: Final = "seaweedfs=4.18"
PROGRAM: Final = locate(PACKAGE).with_name("weed")
BUCKET: Final = "backups"
ACCESS_KEY: Final = "archiver"
SECRET_KEY: Final = "open-sesame"


def fetch_program() -> Path:
    """Return the path of the program, after trying to fetch it if it is missing."""
    if not PROGRAM.exists():
        subprocess.run([sys.executable, "-m", "tests.tools.seaweed"], check=True)
    return PROGRAM


@contextmanager
def running_store(folder: Path, ip: str = "127.0.0.1") -> Iterator[int]:
    """Run a store that has BUCKET, and yield its port."""
    keys = [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]
    identity = {"name": "test", "credentials": keys, "actions": ["Admin"]}
    (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
    services = ("master", "volume", "filer", "s3")
    ports = {f"{name}.port{kind}": free_port() for name in services for kind in ("", ".grpc")}
    words = [f"-{option}={port}" for option, port in ports.items()]
    words += [f"-ip={ip}", f"-ip.bind={ip}", f"-dir={folder}", "-s3", "-s3.config=s3.json"]
    words += ["-s3.port.iceberg=0", "-master.volumeSizeLimitMB=256", "-volume.max=40"]
    master = f"-master={ip}:{ports['master.port']}.{ports['master.port.grpc']}"

    def create_bucket() -> bool:
        commands = f"s3.bucket.create -name {BUCKET}\ns3.bucket.list\n"
        done = subprocess.run(
            [PROGRAM, "shell", master], input=commands, capture_output=True, text=True, check=False
        )
        return f"{BUCKET}\tsize" in done.stdout

    with (
        (folder / "log").open("wb") as log,
        subprocess.Popen([PROGRAM, "server", *words], cwd=folder, stdout=log, stderr=log) as store,
    ):
        try:
            wait_until(create_bucket, "the bucket", timeout=120, interval=0.5)
            wait_until(lambda: b"S3 API Server" in (folder / "log").read_bytes(), "its S3 port")
            yield ports["s3.port"]
        finally:
            store.kill()


if __name__ == "__main__":
    fetch_and_exit([PACKAGE])
