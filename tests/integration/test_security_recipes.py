"""The recipes of docs/how-to/security.md hold after a failover, a new shard and a restart."""

from __future__ import annotations

import os
import re
import signal
import ssl
from collections.abc import Callable
from contextlib import suppress
from operator import gt
from pathlib import Path
from typing import Final

import pytest

from sentrio.testing import scale_timeout, wait_until
from tests.support.checkout.installation import ROOT
from tests.support.clients.wire import OK, Client, Error
from tests.support.machines.certificates import Certificates
from tests.support.operator.rotations import NEW, OLD, RotatedCluster, run_cluster

pytestmark = pytest.mark.timeout(scale_timeout(600))
PAGE: Final = ROOT / "docs/how-to/security.md"

Login = tuple[str, str]
Recipe = Callable[[RotatedCluster, Path], tuple[Login, Login]]
"""Changes a cluster with this ACL file. Returns a login that must work, and one that must not."""


def send_the_commands(cluster: RotatedCluster, _file: Path) -> tuple[Login, Login]:
    with Client(cluster.router) as client:
        assert client("AUTH", OLD) == OK
        for line in re.findall(r"^ACL .+$", PAGE.read_text(), re.MULTILINE):
            assert not isinstance(client(*line.replace("PASSWORD", NEW).split()), Error), line
    return ("shop", NEW), ("default", OLD)


def edit_the_file(cluster: RotatedCluster, file: Path) -> tuple[Login, Login]:
    file.write_text(f"user filed on >{NEW} ~* +@all\n")
    cluster.run("cluster", "users", "--apply", "--yes")
    return ("filed", NEW), ("filed", OLD)


def change_the_password(cluster: RotatedCluster, _file: Path) -> tuple[Login, Login]:
    cluster.run("cluster", "password", "add", "--yes", new=NEW)
    cluster.run("cluster", "password", "retire", "--yes")
    return ("default", NEW), ("default", OLD)


def change_the_secret(cluster: RotatedCluster, _file: Path) -> tuple[Login, Login]:
    old = cluster.secret
    for stage in ("add", "retire"):
        cluster.run("cluster", "password", stage, "--secret", "--yes")
    return ("default", cluster.secret), ("default", old)


def switch_the_authority(cluster: RotatedCluster, file: Path) -> tuple[Login, Login]:
    def install(name: str, content: bytes) -> None:
        counts = count_reloads()
        (home / "new").write_bytes(content)
        (home / "new").replace(home / name)
        if name == "ca.crt":
            wait_until(
                lambda: all(map(gt, count_reloads(), counts, strict=False)), "the new authorities"
            )

    def count_reloads() -> list[int]:
        return [log.read_text().count("were reloaded") for log in logs]

    home, new = cluster.folder / "tls", Certificates(file.parent / "new")
    logs = sorted(cluster.folder.glob("*/node.log"))
    assert len(logs) == len(cluster.list_ports())
    install("ca.crt", (home / "ca.crt").read_bytes() + new.authority_file.read_bytes())
    for name in ("server.key", "server.crt", "client.key", "client.crt"):
        install(name, (new.folder / name).read_bytes())
    for port in cluster.list_ports():
        wait_until(lambda port=port: is_issued_by(new, port), "the new certificate")
    install("ca.crt", new.authority_file.read_bytes())
    return ("default", OLD), ("default", NEW)


def is_issued_by(certificates: Certificates, port: int) -> bool:
    with Client(port) as client, suppress(ssl.SSLError):
        certificates.context("").wrap_socket(client.socket, server_hostname="localhost").close()
        return True
    return False


def connect(cluster: RotatedCluster, port: int) -> Client:
    """Return a client, with TLS if the cluster has it."""
    client, authority = Client(port), cluster.folder / "tls/ca.crt"
    if authority.exists():
        context = ssl.create_default_context(cafile=authority)
        client.socket = context.wrap_socket(client.socket, server_hostname="localhost")
    return client


@pytest.mark.long
@pytest.mark.parametrize(
    "recipe",
    [
        send_the_commands,
        edit_the_file,
        change_the_password,
        change_the_secret,
        switch_the_authority,
    ],
)
def test_a_recipe_lasts(recipe: Recipe, tmp_path: Path) -> None:
    def write() -> None:
        with connect(cluster, cluster.router) as client:
            assert client("AUTH", *granted) == OK
            counts.append(client("INCR", "shop:count"))
        assert counts == list(range(1, len(counts) + 1))

    def check() -> None:
        write()
        for port in cluster.list_ports():
            with connect(cluster, port) as client:
                assert isinstance(client("PING"), Error), port
                assert "WRONGPASS" in repr(client("AUTH", *revoked)), port
                assert client("AUTH", *granted) == OK, port

    counts: list[object] = []
    file = tmp_path / "users.acl"
    file.write_text(f"user filed on >{OLD} ~* +@all\n")
    options = ["--aclfile", str(file), "--router-timeout", "120000"]
    if recipe is switch_the_authority:
        options.append("--tls")
    with run_cluster(tmp_path / "up", 1, *options) as cluster:
        granted, revoked = recipe(cluster, file)
        check()
        master = next(node for node in cluster.describe()["nodes"] if node["role"] == "master")
        os.kill(master["process_id"], signal.SIGKILL)
        write()
        cluster.run("up", "--start", str(master["port"]))
        check()
        cluster.run("up", "--wait", "--shards", "2")
        check()
        cluster.run("down")
        cluster.run("up", "--wait", "--password", OLD)
        check()
