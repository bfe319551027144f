"""Clients with TLS: requests/s, and new connections a second."""

from __future__ import annotations

import socket
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from bench.load import (
    Comparison,
    Contender,
    Figures,
    Setting,
    Workload,
    compare,
    fill_strings,
    processor_seconds,
)
from bench.rounds import run_rounds
from sentrio.testing import ServerProcess, free_port
from tests.certificates import Certificates

ALL_CLIENTS: Final = Setting("50 clients, TLS", 50, 1, 0.90)
PIPELINE: Final = Setting("50 clients, pipeline 16, TLS", 50, 16, 0.70)
NEW_CLIENTS: Final = Setting("4 clients that reconnect, TLS", 4, 1, 0.80)

SET: Final = Workload("SET", ["-t", "set"])
GET: Final = Workload("GET", ["-t", "get"], fill_strings)
RACES: Final = (
    (SET, ALL_CLIENTS),
    (GET, ALL_CLIENTS),
    (SET, PIPELINE),
    (GET, PIPELINE),
)
# With TLS, redis-benchmark does not end if its clients reconnect, so this is measured here.
CONNECTORS: Final = 4


def examine_tls(
    ours: list[str],
    theirs: list[str],
    rounds: int,
    seconds: float,
    tell: Callable[[str], object],
) -> list[Comparison]:
    """Measure both servers in turns, with the same certificates."""
    found: list[Comparison] = []
    with tempfile.TemporaryDirectory(prefix="bench-tls-") as folder:
        certificates = Certificates(Path(folder))
        ports = free_port(), free_port()
        with (
            ServerProcess(
                ours, *certificates.directives(ports[0]), name="bench-ours"
            ) as our_server,
            ServerProcess(theirs, *certificates.directives(ports[1]), name="bench") as their_server,
        ):
            contenders = Contender(our_server), Contender(their_server)
            for contender, port in zip(contenders, ports, strict=True):
                contender.options = ["-p", str(port), *certificates.options()]
            for workload, setting in RACES:
                found.append(compare(*contenders, workload, setting, rounds, seconds))
                tell(f"{workload.name}, {setting.name}: {found[-1].ratio:.2f}")
            found.append(_compare_connections(contenders, ports, certificates, rounds, seconds))
            tell(f"new connections: {found[-1].ratio:.2f}")
    return found


def _compare_connections(
    contenders: Sequence[Contender],
    ports: Sequence[int],
    certificates: Certificates,
    rounds: int,
    seconds: float,
) -> Comparison:
    def measure(side: int) -> Figures:
        contender = contenders[side]
        contender.renew()
        before = processor_seconds([contender.server])
        times = sorted(_connect(ports[side], certificates, seconds))
        spent = processor_seconds([contender.server]) - before
        return Figures(
            rate=len(times) / seconds,
            p50=times[len(times) // 2] * 1000,
            p99=times[len(times) * 99 // 100] * 1000,
            cpu=spent / len(times) * 1e6,
        )

    figures = run_rounds(measure, range(len(contenders)), rounds)
    return Comparison("new connections", NEW_CLIENTS, *map(Figures.median, figures))


def _connect(port: int, certificates: Certificates, seconds: float) -> list[float]:
    """Connect again and again, with a PING each. Return how long each took, in seconds."""
    context = certificates.context()
    times: list[float] = []
    end = time.monotonic() + seconds

    def work() -> None:
        while (started := time.monotonic()) < end:
            with (
                socket.create_connection(("127.0.0.1", port), 10.0) as plain,
                context.wrap_socket(plain, server_hostname="127.0.0.1") as client,
            ):
                client.sendall(b"PING\r\n")
                client.recv(100)
            times.append(time.monotonic() - started)

    # Python's lock is free during handshakes.
    threads = [threading.Thread(target=work) for _ in range(CONNECTORS)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return times
