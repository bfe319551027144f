"""Thousands of clients reconnect, as after a failover: the sentinels do not fail over again."""

from __future__ import annotations

import selectors
import socket
import time
from contextlib import ExitStack, suppress
from typing import Final

import pytest

from bench.crowd import SPARE_FILES, allow_files
from sentrio.testing import scale_timeout
from tests.support.clients.wire import OK, Client, encode
from tests.support.deployments.sentinels import NAME, QUICK, start_monitored

CROWD: Final = 2000
# Seconds without a reply after which a sentinel considers a server down. The clients stay longer.
DOWN_AFTER: Final = 1.0
STAY: Final = 8 * DOWN_AFTER
# What client libraries send first, and then some ordinary requests.
GREETING: Final = b"".join(
    encode(words)
    for words in (
        ["HELLO", "3"],
        ["CLIENT", "SETNAME", "app"],
        ["INFO"],
        ["CONFIG", "GET", "*"],
        *[["LRANGE", "list", "0", "-1"]] * 10,
        ["QUIT"],
    )
)


class Crowd:
    """Clients that each connect, send requests, read all replies, and reconnect."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._ready = selectors.DefaultSelector()
        self.visits = 0

    def visit(self, seconds: float) -> None:
        """Connect all clients at once, and let them reconnect for a number of seconds."""
        for _ in range(CROWD):
            self._connect()
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            for key, events in self._ready.select(1):
                assert isinstance(key.fileobj, socket.socket)
                self._attend(key.fileobj, events)

    def leave(self) -> None:
        """Disconnect all clients."""
        for key in list(self._ready.get_map().values()):
            assert isinstance(key.fileobj, socket.socket)
            key.fileobj.close()
        self._ready.close()

    def _connect(self) -> None:
        client = socket.socket()
        client.setblocking(False)
        client.connect_ex(("127.0.0.1", self._port))
        self._ready.register(client, selectors.EVENT_WRITE)

    def _attend(self, client: socket.socket, events: int) -> None:
        with suppress(OSError):
            if events & selectors.EVENT_WRITE:
                client.sendall(GREETING)
                self._ready.modify(client, selectors.EVENT_READ)
                return
            if client.recv(1 << 18):
                return
            self.visits += 1
        self._ready.unregister(client)
        client.close()
        self._connect()


@pytest.mark.exclusive
def test_sentinels_do_not_take_a_busy_master_for_dead() -> None:
    """They never agree that it is down. One alone may think so if it is itself delayed."""
    allow_files(CROWD + SPARE_FILES)
    with ExitStack() as stack:
        guarded = start_monitored(
            stack,
            ["ours", "ours"],
            ["ours", "ours", "ours"],
            down_after_ms=round(scale_timeout(DOWN_AFTER) * 1000),
            failover_timeout_ms=round(scale_timeout(4 * DOWN_AFTER) * 1000),
            periods=QUICK,
        )
        master = guarded.nodes[0]
        with Client(master) as client:
            assert client("RPUSH", "list", *range(2000)) == 2000
            assert client("CONFIG", "SET", "maxclients", 2 * CROWD) == OK
        crowd = Crowd(master.port)
        stack.callback(crowd.leave)
        crowd.visit(scale_timeout(STAY))
        assert crowd.visits > 0
        for sentinel in guarded.sentinels:
            assert sentinel.master_port(NAME) == master.port
            assert f"+odown master {NAME}" not in sentinel.log
