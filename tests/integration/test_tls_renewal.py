"""Nodes, sentinels and routers load renewed certificates by themselves, and report their expiry."""

from __future__ import annotations

import re
import socket
import ssl
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path
from typing import NamedTuple

import pytest
import trio
import trustme
from cryptography import x509

from sentrio.cluster.operator.console.server import _ReloadingConfig
from sentrio.cluster.operator.model.encryption import open_network
from sentrio.node.client.address import Address
from sentrio.node.client.blocking import BlockingConnection
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.info import parse_info
from sentrio.node.client.login import Credentials
from sentrio.testing import (
    RouterProcess,
    SentinelProcess,
    ServerProcess,
    free_port,
    scale_timeout,
    wait_until,
)
from tests.conftest import StartServer
from tests.support.deployments.clusters import make_managed_cluster
from tests.support.deployments.servers import sentinel_command

DAY = 24 * 3600
REJECTED = "The TLS files have changed, but cannot be used. "


class SecretVolume:
    """A folder as Kubernetes mounts a Secret: its files are links through the link `..data`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.authority = trustme.CA()
        self._numbers = count()
        self.serial = self.renew()
        for name in ("tls.crt", "tls.key", "ca.crt"):
            (folder / name).symlink_to(f"..data/{name}")

    def issue(self, first_day: int = -1, last_day: int = 30) -> trustme.LeafCert:
        now = datetime.now(UTC)
        return self.authority.issue_cert(
            "127.0.0.1",
            not_before=now + timedelta(first_day),
            not_after=now + timedelta(last_day),
        )

    def renew(self, first_day: int = -1, last_day: int = 30) -> int:
        """Replace all files at once, and return the serial number of the new certificate."""
        issued = self.issue(first_day, last_day)
        version = self.folder / f"..{next(self._numbers)}"
        version.mkdir()
        issued.cert_chain_pems[0].write_to_path(version / "tls.crt")
        issued.private_key_pem.write_to_path(version / "tls.key")
        self.authority.cert_pem.write_to_path(version / "ca.crt")
        (self.folder / "..new").symlink_to(version.name)
        (self.folder / "..new").replace(self.folder / "..data")
        return read_serial(issued)

    def directives(self, port: int) -> list[str]:
        return [
            *("--tls-port", str(port), "--tls-ca-cert-file", str(self.folder / "ca.crt")),
            *("--tls-cert-file", str(self.folder / "tls.crt")),
            *("--tls-key-file", str(self.folder / "tls.key")),
        ]

    def context(self) -> ssl.SSLContext:
        """Return the context of a client that knows only the current authority."""
        context = ssl.create_default_context()
        self.authority.configure_trust(context)
        self.issue().configure_cert(context)
        return context

    def fetch_serial(self, port: int) -> int | None:
        """Return the serial number of a server's certificate, or None if it is not trusted."""
        with socket.create_connection(("127.0.0.1", port), scale_timeout(10)) as plain:
            try:
                with self.context().wrap_socket(plain, server_hostname="127.0.0.1") as secure:
                    shown = secure.getpeercert(binary_form=True)
            except ssl.SSLError:
                return None
        return x509.load_der_x509_certificate(shown or b"").serial_number

    def connect(self, port: int) -> BlockingConnection:
        address = Address("127.0.0.1", port)
        return BlockingConnection(address, Credentials(), scale_timeout(10), tls=self.context())


def read_serial(issued: trustme.LeafCert) -> int:
    return x509.load_pem_x509_certificate(issued.cert_chain_pems[0].bytes()).serial_number


@pytest.fixture
def volume(tmp_path: Path) -> SecretVolume:
    return SecretVolume(tmp_path)


class Servers(NamedTuple):
    """A node, and a router and a sentinel that connect to it with TLS. ``ports`` are for TLS."""

    node: ServerProcess
    router: ServerProcess
    sentinel: ServerProcess
    ports: list[int]


@pytest.fixture
def servers(volume: SecretVolume) -> Iterator[Servers]:
    ports = [free_port() for _ in range(3)]
    with ExitStack() as stack:
        words = [*volume.directives(ports[0]), "--tls-cluster", "yes"]
        cluster = stack.enter_context(make_managed_cluster(1, *words))
        (node,) = cluster.form(1).nodes
        seed = ("--cluster", f"127.0.0.1:{ports[0]}")
        router = RouterProcess([], *seed, *volume.directives(ports[1]), "--tls-cluster", "yes")
        sentinel = SentinelProcess(
            sentinel_command(),
            [f"monitor shop 127.0.0.1 {ports[0]} 1"],
            *(*volume.directives(ports[2]), "--tls-replication", "yes"),
        )
        yield Servers(node, stack.enter_context(router), stack.enter_context(sentinel), ports)


def test_all_servers_follow_a_new_authority(volume: SecretVolume, servers: Servers) -> None:
    old_clients = [volume.connect(port) for port in servers.ports]
    assert [client.call("PING") for client in old_clients] == [b"PONG"] * 3
    volume.authority = trustme.CA()
    serial = volume.renew(last_day=90)
    for port, old_client in zip(servers.ports, old_clients, strict=True):
        wait_until(lambda port=port: volume.fetch_serial(port) == serial, "the new certificate")
        for request in (["INFO"], ["INFO", "tls"]):
            fields = parse_info(old_client.call(*request))
            assert int(fields["tls_server_cert_serial"], 16) == serial
            assert 89 * DAY < int(fields["tls_server_cert_expires_in_seconds"]) <= 90 * DAY
            assert int(fields["tls_ca_cert_expires_in_seconds"]) > 1000 * DAY
            assert fields["tls_client_cert_serial"] == "none"
        old_client.close()

    # The router and the sentinel must now connect with the new files, or the node refuses them.
    servers.node.call("CLIENT", "KILL", "TYPE", "normal")
    servers.node.call("CLIENT", "KILL", "TYPE", "pubsub")
    client = volume.connect(servers.ports[1])
    assert client.call("INCR", "visits") == 1
    client.close()
    link = re.compile(rf"laddr=\S+:{servers.ports[0]} .*name=sentinel-")
    wait_until(lambda: link.search(servers.node.call("CLIENT", "LIST")), "the sentinel")


@pytest.mark.long
def test_unusable_files_leave_the_old_certificate(
    volume: SecretVolume, start_node: StartServer
) -> None:
    port = free_port()
    node = start_node(*volume.directives(port))

    def expect_rejection(reason: str) -> None:
        wait_until(lambda: REJECTED + reason in node.log, f"the warning {reason!r}")
        assert volume.fetch_serial(port) == volume.serial

    volume.renew(first_day=-2, last_day=-1)
    expect_rejection("The server certificate has expired")
    volume.renew(first_day=1)
    expect_rejection("The server certificate is not valid yet")
    (volume.folder / "tls.crt").write_text("-----BEGIN CERTIFICATE-----\n")
    expect_rejection("Failed to load certificate")
    # One changed byte, for which the library that reads the dates raises no ValueError.
    der = ssl.PEM_cert_to_DER_cert(volume.issue().cert_chain_pems[0].bytes().decode())
    damaged = der.replace(b"\xa0\x03\x02\x01\x02", b"\xa0\x03\x02\x01\x06", 1)
    (volume.folder / "new").write_text(ssl.DER_cert_to_PEM_cert(damaged))
    warnings = node.log.count(REJECTED)
    (volume.folder / "new").replace(volume.folder / "..data" / "tls.crt")
    wait_until(lambda: node.log.count(REJECTED) > warnings, "another warning")
    # Written in place, the certificate before its key.
    issued = volume.issue()
    issued.cert_chain_pems[0].write_to_path(volume.folder / "tls.crt")
    expect_rejection("Failed to load private key")
    issued.private_key_pem.write_to_path(volume.folder / "tls.key")
    wait_until(lambda: volume.fetch_serial(port) == read_serial(issued), "the new certificate")
    assert node.log.count("were reloaded") == 1


def test_tools_follow_a_new_authority(volume: SecretVolume, start_node: StartServer) -> None:
    address = Address("127.0.0.1", free_port())
    start_node(*volume.directives(address.port))
    cacert, cert, key = (str(volume.folder / name) for name in ("ca.crt", "tls.crt", "tls.key"))
    network = open_network(cacert=cacert, cert=cert, key=key)

    async def ping() -> None:
        with closing(AsyncConnection(network, address, Credentials(), scale_timeout(10))) as link:
            assert await link.call("PING") == b"PONG"

    volume.authority = trustme.CA()
    serial = volume.renew()
    wait_until(lambda: volume.fetch_serial(address.port) == serial, "the new certificate")
    trio.run(ping)
    volume.renew(first_day=1)
    trio.run(ping)
    Path(cert).write_text("incomplete")
    trio.run(ping)


def test_the_console_shows_a_renewed_certificate(volume: SecretVolume) -> None:
    config = _ReloadingConfig()
    config.certfile, config.keyfile = str(volume.folder / "tls.crt"), str(volume.folder / "tls.key")
    context = config.create_ssl_context()
    assert context
    context.num_tickets = 0  # The client disconnects without reading them.
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as threads:
        for _ in range(2):
            serial = volume.renew()
            shown = threads.submit(volume.fetch_serial, listener.getsockname()[1])
            with context.wrap_socket(listener.accept()[0], server_side=True):
                assert shown.result() == serial


def test_info_has_no_section_without_tls(start_node: StartServer) -> None:
    assert "# TLS" not in start_node().call("INFO", "everything")
