"""Which names the tools accept in a server's certificate."""

from __future__ import annotations

from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from sentrio.cluster.operator.model.encryption import open_network
from sentrio.testing import free_port, scale_timeout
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
    ],
)
def test_the_name_is_checked_unless_the_authority_is_private(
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
