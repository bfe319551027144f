"""How old the data on a replica are while its master executes 20,000 writes per second.

The writer puts the time into a key, and the reader compares the replica's value with its own clock.
The age includes the time since the last batch of writes, so neither may influence when the other
acts: the reader is a process of its own (`python -m bench.age PORT`) and reads at random times, and
the writer keeps its schedule however long a batch has taken.
"""

from __future__ import annotations

import contextlib
import random
import socket
import statistics
import subprocess
import sys
import time
from typing import Final

from sentrio.testing import ServerProcess
from tests.support.checkout.installation import ROOT
from tests.support.clients.wire import Client, encode

RATE: Final = 20_000  # writes per second
KEYS: Final = 100_000
PERIOD_SECONDS: Final = 0.0005  # from one batch of writes to the next
READ_SECONDS: Final = 0.002  # between two reads, on average
WARM_UP_SECONDS: Final = 1.0
SECONDS: Final = 3.0
CLOCK: Final = "clock"


def measure_age(master: ServerProcess, replica: ServerProcess) -> float:
    """Return the median age of what a client reads from the replica, in milliseconds."""
    command = [sys.executable, "-m", "bench.age", str(replica.port)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=ROOT) as reader:
        _write(master.port, reader)
        said, _ = reader.communicate()
    if reader.returncode:
        raise RuntimeError("the replica's reader failed; its error is above")
    return float(said)


def _write(port: int, reader: subprocess.Popen[str]) -> None:
    """Write at a steady rate until the reader ends. Each batch ends with the current time."""
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        began = time.monotonic()
        sent = 0
        while reader.poll() is None:
            time.sleep(PERIOD_SECONDS - (time.monotonic() - began) % PERIOD_SECONDS)
            with contextlib.suppress(BlockingIOError):
                connection.recv(65536, socket.MSG_DONTWAIT)
            due = int((time.monotonic() - began) * RATE)
            writes = [
                encode(["SET", b"key:%d" % (number % KEYS), b"x" * 20])
                for number in range(sent, due)
            ]
            writes.append(encode(["SET", CLOCK, repr(time.monotonic())]))
            connection.sendall(b"".join(writes))
            sent = due


def _read(port: int) -> list[float]:
    """Return the ages that a client of the replica sees, in milliseconds."""
    ages = []
    with Client(("127.0.0.1", port)) as client:
        time.sleep(WARM_UP_SECONDS)
        end = time.monotonic() + SECONDS
        while time.monotonic() < end:
            written = client("GET", CLOCK)
            assert isinstance(written, bytes)
            ages.append((time.monotonic() - float(written)) * 1e3)
            time.sleep(random.uniform(0.5, 1.5) * READ_SECONDS)
    return ages


if __name__ == "__main__":
    print(statistics.median(_read(int(sys.argv[1]))))
