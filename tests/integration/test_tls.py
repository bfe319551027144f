"""Clients, masters and replicas over TLS, with real clients and a real redis-server."""

from __future__ import annotations

import contextlib
import socket
import ssl
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
import redis

from sentrio.testing import ServerProcess, free_port, scale_timeout, wait_until
from tests.conftest import StartServer, require_program
from tests.support.clients.wire import OK, Client, Error, info
from tests.support.deployments.replicas import wait_for_link
from tests.support.machines.certificates import Certificates


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    return Certificates(tmp_path_factory.mktemp("certificates"))


@pytest.fixture
def port() -> int:
    return free_port()


@pytest.fixture
def server(start_node: StartServer, certificates: Certificates, port: int) -> ServerProcess:
    return start_node(*certificates.directives(port))


def call(connection: ssl.SSLSocket, *words: str) -> bytes:
    """Send inline requests, and return the next data."""
    connection.sendall(b"".join(word.encode() + b"\r\n" for word in words))
    return connection.recv(65536)


def connect(certificates: Certificates, port: int, name: str = "client") -> ssl.SSLSocket:
    plain = socket.create_connection(("127.0.0.1", port), scale_timeout(10))
    return certificates.context(name).wrap_socket(plain, server_hostname="127.0.0.1")


def receive(connection: socket.socket, size: int) -> bytes:
    data = bytearray()
    while len(data) < size:
        part = connection.recv(65536)
        assert part
        data += part
    return bytes(data)


def run(*words: str, input: str = "") -> str:
    done = subprocess.run(
        words, input=input, capture_output=True, text=True, timeout=scale_timeout(20), check=False
    )
    return done.stdout + done.stderr


# Clients.


def test_redis_cli(server: ServerProcess, certificates: Certificates, port: int) -> None:
    cli = [require_program("redis-cli"), "-p", str(port), *certificates.options()]
    assert run(*cli, "SET", "apple", "green") == "OK\n"
    assert run(*cli, "GET", "apple") == "green\n"
    with Client(server) as plain:
        assert plain("GET", "apple") == b"green"
        assert f"name=tls,bind=127.0.0.1,port={port}" in info(plain, "server")["listener1"]
    assert "Ready to accept connections tls" in server.log


@pytest.mark.quick
def test_redis_py(server: ServerProcess, certificates: Certificates, port: int) -> None:
    db = redis.Redis(
        port=port,
        ssl=True,
        ssl_ca_certs=str(certificates.authority_file),
        ssl_certfile=str(certificates.folder / "client.crt"),
        ssl_keyfile=str(certificates.folder / "client.key"),
    )
    large = bytes(range(256)) * 40_000
    db.set("large", large)
    assert db.get("large") == large
    pipe = db.pipeline(transaction=False)
    for number in range(5000):
        pipe.set(f"key:{number}", "x" * 100)
        pipe.get(f"key:{number}")
    assert pipe.execute()[-1] == b"x" * 100
    db.close()


def test_openssl_client(server: ServerProcess, certificates: Certificates, port: int) -> None:
    options = [
        *("-connect", f"127.0.0.1:{port}", "-CAfile", str(certificates.authority_file)),
        *("-cert", str(certificates.folder / "client.crt")),
        *("-key", str(certificates.folder / "client.key"), "-verify_return_error", "-quiet"),
    ]
    program = require_program("openssl")
    for version in ("-tls1_2", "-tls1_3"):
        answer = run(program, "s_client", version, *options, input="PING\r\nQUIT\r\n")
        assert "+PONG" in answer, answer


def test_tls_works_with_the_plain_port_disabled(
    start_node: StartServer, certificates: Certificates, port: int
) -> None:
    server = start_node(*certificates.directives(port))
    with Client(server) as plain:
        assert plain("CONFIG", "SET", "port", 0) == OK
    with connect(certificates, port) as client:
        assert b"tcp_port:%d\r\n" % port in call(client, "INFO server")


def test_sessions_are_resumed(server: ServerProcess, certificates: Certificates, port: int) -> None:
    context = certificates.context()
    session = None
    for attempt in range(2):
        plain = socket.create_connection(("127.0.0.1", port), scale_timeout(10))
        with context.wrap_socket(plain, server_hostname="127.0.0.1", session=session) as client:
            assert call(client, "PING") == b"+PONG\r\n"
            assert client.session_reused == (attempt == 1)
            session = client.session


# Clients that are refused.


def fail_plainly(certificates: Certificates, port: int) -> None:
    with socket.create_connection(("127.0.0.1", port), scale_timeout(10)) as plain:
        plain.sendall(b"PING\r\n")
        while plain.recv(100):
            pass


def fail_without_certificate(certificates: Certificates, port: int) -> None:
    connect(certificates, port, "").recv(1)


def fail_expired(certificates: Certificates, port: int) -> None:
    certificates.issue("old", expired=True)
    connect(certificates, port, "old").recv(1)


def fail_foreign(certificates: Certificates, port: int) -> None:
    foreign = Certificates(certificates.folder / "foreign")
    context = certificates.context("")
    context.load_cert_chain(foreign.folder / "client.crt", foreign.folder / "client.key")
    plain = socket.create_connection(("127.0.0.1", port), scale_timeout(10))
    context.wrap_socket(plain, server_hostname="127.0.0.1").recv(1)


@pytest.mark.parametrize(
    ("attempt", "reason"),
    [
        (fail_plainly, "wrong version number"),
        (fail_without_certificate, "peer did not return a certificate"),
        (fail_expired, "certificate has expired"),
        (fail_foreign, "certificate verify failed"),
    ],
)
def test_failed_handshake_is_logged_and_spares_other_clients(
    server: ServerProcess,
    certificates: Certificates,
    port: int,
    attempt: Callable[[Certificates, int], None],
    reason: str,
) -> None:
    with connect(certificates, port) as other:
        with contextlib.suppress(OSError):
            attempt(certificates, port)
            assert attempt is fail_plainly
        assert call(other, "PING") == b"+PONG\r\n"
    wait_until(lambda: reason in server.log, "the log line")
    assert "Error accepting a client connection: " in server.log


def test_slow_handshakes_disturb_nobody(
    server: ServerProcess, certificates: Certificates, port: int
) -> None:
    silent = [socket.create_connection(("127.0.0.1", port)) for _ in range(100)]
    for number, sock in enumerate(silent):
        sock.sendall(b"\x16\x03\x01\x02\x00\x01"[: number % 7])  # the beginning of a handshake
    with connect(certificates, port) as client, Client(server) as plain:
        assert call(client, "PING") == b"+PONG\r\n"
        assert info(plain, "clients")["connected_clients"] == "2"
    for sock in silent:
        sock.close()


def test_authentication_is_optional(
    server: ServerProcess, certificates: Certificates, port: int
) -> None:
    with Client(server) as plain:
        for mode in ("optional", "no"):
            assert plain("CONFIG", "SET", "tls-auth-clients", mode) == OK
            with connect(certificates, port, "") as client:
                assert call(client, "PING") == b"+PONG\r\n"
        assert plain("CONFIG", "SET", "tls-auth-clients", "optional") == OK
    with pytest.raises(OSError, match=r"unknown ca|reset"):
        fail_foreign(certificates, port)


def test_certificate_names_the_user(
    server: ServerProcess, certificates: Certificates, port: int
) -> None:
    """As with Redis 8.6 and Valkey 9."""
    for name in ("reader", "unknown", "locked"):
        certificates.issue(name)
    with Client(server) as plain:
        assert plain("CONFIG", "SET", "tls-auth-clients-user", "CN") == OK
        assert plain("ACL", "SETUSER", "reader", "on", "+@read", "+acl|whoami", "~*") == OK
        assert plain("ACL", "SETUSER", "locked", "off", "+@all", "~*") == OK
    with connect(certificates, port, "reader") as client:
        assert call(client, "ACL WHOAMI") == b"$6\r\nreader\r\n"
        assert call(client, "SET k v").startswith(b"-NOPERM User reader has no permissions")
    for name in ("unknown", "locked"):
        with connect(certificates, port, name) as client:
            assert call(client, "ACL WHOAMI") == b"$7\r\ndefault\r\n"


# Certificates.


def test_config_set_loads_renewed_certificates(
    start_node: StartServer, certificates: Certificates, port: int
) -> None:
    server = start_node(*certificates.directives(port), "--tls-auto-reload-interval", "0")

    def serial() -> str:
        with connect(certificates, port) as client:
            certificate = client.getpeercert()
            assert certificate
            return str(certificate["serialNumber"])

    first = serial()
    path = str(certificates.folder / "server.crt")
    with connect(certificates, port) as before, Client(server) as plain:
        certificates.issue("server")
        assert serial() == first
        assert (
            plain("CONFIG", "SET", "tls-cert-file", path, "tls-key-file", f"{path[:-3]}key") == OK
        )
        second = serial()
        assert second != first
        assert call(before, "PING") == b"+PONG\r\n"
        Path(path).write_text("no certificate")
        refused = plain("CONFIG", "SET", "tls-cert-file", path)
        assert refused == Error(
            b"ERR CONFIG SET failed (possibly related to argument 'tls-cert-file') - "
            b"Unable to update TLS configuration. Check server logs."
        )
        assert serial() == second
        assert f"Failed to load certificate: {path}: " in server.log
    certificates.issue("server")


@pytest.mark.parametrize(
    ("directive", "value", "line"),
    [
        ("--tls-cert-file", "", "No tls-cert-file configured!"),
        ("--tls-key-file", "", "No tls-key-file configured!"),
        ("--tls-ca-cert-file", "", "Either tls-ca-cert-file or tls-ca-cert-dir must be specified"),
        ("--tls-cert-file", "none", "Failed to load certificate: none: "),
        ("--tls-key-file", "none", "Failed to load private key: none: "),
        ("--tls-ca-cert-file", "none", "Failed to configure CA certificate(s) file/directory: "),
        ("--tls-ciphers", "none", "Failed to configure ciphers: none"),
        ("--tls-ciphersuites", "none", "Failed to configure ciphersuites: none"),
        ("--tls-protocols", "none", "Invalid tls-protocols specified. Use a combination of "),
        ("--tls-dh-params-file", "none", "Failed to load none: "),
    ],
)
@pytest.mark.parametrize("kind", ["ours", "redis"])
def test_invalid_tls_config_fails_startup(
    start_node: StartServer,
    start_oracle: StartServer,
    certificates: Certificates,
    port: int,
    directive: str,
    value: str,
    line: str,
    kind: str,
) -> None:
    start = start_node if kind == "ours" else start_oracle
    with pytest.raises(Exception, match="ended with 1") as failure:
        start(*certificates.directives(port), directive, value)
    assert line in str(failure.value)
    assert "Failed to configure TLS. Check logs for more info." in str(failure.value)


def test_protocols_and_ciphers(
    start_node: StartServer, certificates: Certificates, port: int
) -> None:
    server = start_node(
        *certificates.directives(port),
        *("--tls-protocols", "TLSv1.3", "--tls-ciphersuites", "TLS_CHACHA20_POLY1305_SHA256"),
    )
    with connect(certificates, port) as client:
        assert client.cipher() == ("TLS_CHACHA20_POLY1305_SHA256", "TLSv1.3", 256)
    with Client(server) as plain:
        ciphers = "ECDHE-ECDSA-AES256-GCM-SHA384"
        assert plain("CONFIG", "SET", "tls-protocols", "TLSv1.2", "tls-ciphers", ciphers) == OK
    with connect(certificates, port) as client:
        assert client.cipher() == (ciphers, "TLSv1.2", 256)


# Much data.


def test_client_that_reads_slowly(
    server: ServerProcess, certificates: Certificates, port: int
) -> None:
    value = bytes(range(97, 123)) * 40_000
    with Client(server) as plain:
        plain("SET", "large", value)
        reply = b"$%d\r\n%b\r\n" % (len(value), value)
        with connect(certificates, port) as slow, connect(certificates, port) as other:
            slow.sendall(b"GET large\r\nPING\r\n" * 20)
            wait_until(lambda: "omem=0" not in _line_of(plain, slow), "replies that wait")
            assert call(other, "PING") == b"+PONG\r\n"
            whole = (reply + b"+PONG\r\n") * 20
            assert receive(slow, len(whole)) == whole
            # The buffer must not grow without limit.
            plain("CONFIG", "SET", "client-output-buffer-limit", "normal 4mb 0 0")
            slow.sendall(b"GET large\r\n" * 50)
            wait_until(lambda: not _line_of(plain, slow), "the end of the connection")


def _line_of(plain: Client, connection: ssl.SSLSocket) -> str:
    text = plain("CLIENT", "LIST")
    assert isinstance(text, bytes)
    address = f" addr=127.0.0.1:{connection.getsockname()[1]} "
    return next((line for line in text.decode().splitlines() if address in line), "")


def test_requests_in_small_chunks(
    server: ServerProcess, certificates: Certificates, port: int
) -> None:
    with connect(certificates, port) as client:
        for byte in b"SET k v\r\nGET k\r\n":
            client.sendall(bytes([byte]))
        assert receive(client, 12) == b"+OK\r\n$1\r\nv\r\n"


# Replication.


@pytest.fixture(params=["ours to redis", "redis to ours", "ours to ours"])
def pair(
    request: pytest.FixtureRequest,
    start_node: StartServer,
    start_oracle: StartServer,
    certificates: Certificates,
) -> tuple[ServerProcess, ServerProcess, int]:
    """A replica, and a master with its port for TLS."""
    start = {"ours": start_node, "redis": start_oracle}
    replica, _, master = request.param.partition(" to ")
    port = free_port()
    options = ("--tls-replication", "yes", "--repl-diskless-sync-delay", "0")
    first = start[master](*certificates.directives(port), *options)
    second = start[replica](*certificates.directives(free_port()), *options)
    return second, first, port


@pytest.mark.long_except("redis to ours", "ours to ours")
def test_replication(
    pair: tuple[ServerProcess, ServerProcess, int], certificates: Certificates
) -> None:
    replica, master, port = pair
    with Client(master) as write, Client(replica) as read:
        write("SET", "large", b"x" * 3_000_000)
        assert read("REPLICAOF", "127.0.0.1", port) == OK
        wait_for_link(read)
        assert read("STRLEN", "large") == 3_000_000
        for number in range(1000):
            write("SET", f"key:{number}", "x" * 1000)
        assert write("WAIT", 1, 20_000) == 1
        assert read("DBSIZE") == 1001
        assert f"port={int(replica.directives[1])}" in info(write, "replication")["slave0"]
        # The log of the stream goes on after an interruption.
        write("CLIENT", "KILL", "TYPE", "replica")
        write("SET", "last", "1")
        wait_until(lambda: read("GET", "last") == b"1", "the last write")
        assert int(info(write, "stats")["sync_partial_ok"]) >= 1


def test_migrate(start_node: StartServer, certificates: Certificates, port: int) -> None:
    target = start_node(*certificates.directives(port), "--tls-cluster", "yes")
    source = start_node(*certificates.directives(free_port()), "--tls-cluster", "yes")
    with Client(source) as give, Client(target) as take:
        for number in range(20):
            give("SET", f"k{number}", "x" * number * 1000)
        keys = [f"k{number}" for number in range(20)]
        assert give("MIGRATE", "127.0.0.1", port, "", 0, 5000, "KEYS", *keys[:10]) == OK
        assert take("STRLEN", "k9") == 9000
        give("MULTI")
        give("MIGRATE", "127.0.0.1", port, "", 0, 5000, "KEYS", *keys[10:])
        assert give("EXEC") == [OK]
        assert take("DBSIZE") == 20
