"""A program without the secret listens at the port of a dead server of `sentrio up`."""

import os
import select
import signal
import socket
import subprocess
import threading
from contextlib import contextmanager, suppress

import pytest

from sentrio.testing import SENTRIO, free_port, wait_until
from tests.support.clients.wire import OK, Client
from tests.support.operator.rotations import OLD, run_cluster

ATTEMPTS = 12
PROOF, SUCCESS = b",p=", b"+v="


@contextmanager
def relay(port, target):
    """Pass all connections on to another port. Yield the bytes that have travelled either way."""
    seen, has_ended, peers = bytearray(), threading.Event(), {}

    def serve():
        while not has_ended.is_set():
            for ready in select.select([listener, *peers], [], [], 0.1)[0]:
                with suppress(OSError):
                    pass_on(ready)

    def pass_on(ready):
        if ready is listener:
            near, far = listener.accept()[0], socket.create_connection(("127.0.0.1", target))
            peers.update({near: far, far: near})
        elif ready in peers:
            data = b""
            with suppress(OSError):
                data = ready.recv(65536)
            seen.extend(data)
            if data:
                peers[ready].sendall(data)
            else:
                peers.pop(peers[ready]).close()
                peers.pop(ready).close()

    def listen():
        with suppress(OSError):
            listener.bind(("127.0.0.1", port))
            listener.listen()
            return True

    listener = socket.socket()
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    wait_until(listen, "the dead server's port")
    thread = threading.Thread(target=serve)
    thread.start()
    try:
        yield seen
    finally:
        has_ended.set()
        thread.join()
        for each in (listener, *peers):
            each.close()


def run_cli(port, *words):
    command = [*SENTRIO, "cli", "-p", str(port), *words]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


@pytest.fixture
def cluster(tmp_path):
    with run_cluster(tmp_path / "up", 1, "--console", str(free_port())) as cluster:
        yield cluster


def test_a_dead_master_s_port_gets_no_credential_and_no_login(cluster):
    master, replica = sorted(cluster.describe()["nodes"], key=lambda node: node["role"])
    os.kill(master["process_id"], signal.SIGKILL)
    with relay(master["port"], replica["port"]) as seen:
        with Client(cluster.router) as client:
            assert client("AUTH", OLD) == client("SET", "a", 1) == OK
        cluster.attempt("status")
        cluster.attempt("cluster", "check")
        wait_until(lambda: seen.count(PROOF) >= ATTEMPTS, "further attempts to log in")
    assert [text for text in (cluster.secret.encode(), OLD.encode(), SUCCESS) if text in seen] == []


@pytest.mark.long
def test_a_dead_sentinel_s_port_gets_no_login_at_another(cluster):
    dead, other, _ = cluster.describe()["sentinels"]
    os.kill(dead["process_id"], signal.SIGKILL)
    with relay(dead["port"], other["port"]) as seen:
        cluster.attempt("status")
        wait_until(lambda: seen.count(PROOF) >= ATTEMPTS, "further attempts to log in")
    assert [text for text in (cluster.secret.encode(), SUCCESS) if text in seen] == []


@pytest.mark.long
def test_a_tool_proves_the_secret_of_its_variable_through_a_published_port(cluster, monkeypatch):
    published = free_port()
    with relay(published, cluster.port) as seen:
        monkeypatch.setenv("SENTRIO_SECRET", cluster.secret)
        monkeypatch.setenv("SENTRIO_AUTH", OLD)
        assert "stage" in run_cli(published, "CREDENTIALS", "SECRET")
        assert SUCCESS in seen
        assert b"AUTH" not in seen
        run_cli(published, "-a", OLD, "PING")
        assert OLD.encode() in seen
