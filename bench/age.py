"""How old the data on a replica are while its master executes 20,000 writes per second."""

from __future__ import annotations

import contextlib
import socket
import statistics
import threading
import time
from typing import Final

from tests.servers import Server
from tests.wire import encode

RATE: Final = 20_000  # writes per second
KEYS: Final = 100_000
PAUSE_SECONDS: Final = 0.0005  # between two portions of writes
WARM_UP_SECONDS: Final = 1.0
SECONDS: Final = 3.0
CLOCK: Final = "clock"


class Writer(threading.Thread):
    """Writes at a steady rate to a master, and the current time into one of its keys."""

    def __init__(self, port: int) -> None:
        super().__init__()
        self._connection = socket.create_connection(("127.0.0.1", port))
        self._connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._reader = threading.Thread(target=self._discard_replies)
        self._ends = threading.Event()

    def __enter__(self) -> Writer:
        self._reader.start()
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ends.set()
        self.join()
        self._connection.shutdown(socket.SHUT_RDWR)
        self._reader.join()
        self._connection.close()

    def run(self) -> None:
        began = time.perf_counter()
        sent = 0
        while not self._ends.wait(PAUSE_SECONDS):
            due = int((time.perf_counter() - began) * RATE)
            writes = [
                encode(["SET", b"key:%d" % (number % KEYS), b"x" * 20])
                for number in range(sent, due)
            ]
            writes.append(encode(["SET", CLOCK, repr(time.perf_counter())]))
            self._connection.sendall(b"".join(writes))
            sent = due

    def _discard_replies(self) -> None:
        # Replies that arrive after the shutdown reset the connection.
        with contextlib.suppress(ConnectionResetError):
            while self._connection.recv(65536):
                pass


def measure_age(master: Server, replica: Server) -> float:
    """Return the median age of what a client reads from the replica, in milliseconds."""
    ages = []
    with Writer(master.port), replica.connect() as client:
        time.sleep(WARM_UP_SECONDS)
        end = time.perf_counter() + SECONDS
        while time.perf_counter() < end:
            written = client("GET", CLOCK)
            assert isinstance(written, bytes)
            ages.append((time.perf_counter() - float(written)) * 1e3)
            time.sleep(0.002)
    return statistics.median(ages)
