"""Which names the tools accept in a server's certificate."""

from __future__ import annotations

import os
import subprocess
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from sentrio.cluster.operator.model.encryption import open_network
from sentrio.testing import SENTRIO, free_port, scale_timeout
from tests.conftest import StartServer
from tests.support.machines.certificates import Certificates


@pytest.mark.parametrize(
    ("name", "options", "is_accepted"),
    [
        ("127.0.0.1", {}, True),
        ("other.example", {}, False),
        ("other.example", {"sni": "other.example"}, True),
        ("127.0.0.1", {"sni": "other.example"}, False),
        ("other.example", {"insecure": True}, True),
        ("other.example", {"cacert": "ca.crt"}, True),
        ("other.example", {"skip_name_check": True}, True),
    ],
)
def test_a_discovered_name_is_checked_unless_the_authority_is_private(
    start_node: StartServer,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    name: str,
    options: dict[str, Any],
    is_accepted: bool,
) -> None:
    certificates, port = Certificates(tmp_path), free_port()
    certificates.issue("server", hosts=[name])
    start_node(*certificates.directives(port), "--tls-auth-clients", "no")
    monkeypatch.setenv("SSL_CERT_FILE", str(certificates.authority_file))
    monkeypatch.chdir(tmp_path)
    network = open_network(**options)

    async def connect() -> None:
        await (await network.connect("127.0.0.1", port)).aclose()

    def connect_blocking() -> None:
        network.connect_blocking("127.0.0.1", port, scale_timeout(10)).close()

    for attempt in (partial(trio.run, connect), connect_blocking):
        with nullcontext() if is_accepted else pytest.raises(OSError, match="mismatch"):
            attempt()


def test_a_tool_checks_the_name_that_it_was_given(start_node, tmp_path):
    def run(line, url=""):
        variables = {"SENTRIO_URL": url.format(port)} if url else {}
        done = subprocess.run(
            [*SENTRIO, *line.format(port).split()],
            cwd=tmp_path,
            env=os.environ | variables,
            capture_output=True,
            text=True,
            check=False,
            timeout=scale_timeout(60),
        )
        return done.stdout + done.stderr

    certificates, port = Certificates(tmp_path), free_port()
    certificates.issue("server", hosts=["other.example"])
    Certificates(tmp_path / "foreign")
    start_node(*certificates.directives(port), "--tls-auth-clients", "no")
    cli, url = "cli --tls --cacert ca.crt", "rediss://127.0.0.1:{}?ssl_ca_certs=ca.crt"
    for refused in (
        run(f"{cli} -h 127.0.0.1 -p {{}} PING"),
        run(f"{cli} -p {{}} --sni wanted.example PING"),
        run("cli PING", url),
        run(f"status {url}"),
    ):
        assert "--skip-name-check" in refused
    for accepted in (
        run(f"{cli} -p {{}} PING"),
        run(f"{cli} -u 127.0.0.1:{{}} --sni other.example PING"),
        run("cli PING", f"{url}&ssl_check_hostname=false"),
    ):
        assert accepted == "PONG\n"
    assert "PONG" not in run("cli --tls --cacert foreign/ca.crt --skip-name-check -p {} PING")
