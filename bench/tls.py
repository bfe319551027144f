"""Clients with TLS: requests/s, and new connections a second."""

from __future__ import annotations

import socket
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from bench.benchmark import (
    benchmark,
    report_progress,
    rounds_option,
    seconds_option,
)
from bench.load import (
    FIFTY_CLIENTS,
    GET,
    PIPELINED,
    SET,
    Contender,
    Figures,
    compare,
    measure,
    processor_seconds,
)
from bench.programs import Servers
from bench.results import (
    Measurement,
    Table,
    min_ratio,
)
from bench.rounds import run_rounds
from sentrio.testing import ServerProcess, free_port
from tests.support.machines.certificates import Certificates

MIN_RATIOS: Final = {FIFTY_CLIENTS: 0.9, PIPELINED: 0.7}  # of Redis's requests/s
MIN_CONNECTION_RATIO: Final = 0.8

# With TLS, redis-benchmark does not end if its clients reconnect, so this is measured here.
CONNECTORS: Final = 4


@benchmark(rounds_option(3), seconds_option(2.5), needs=["redis-benchmark"])
def run(servers: Servers, rounds: int, seconds: float) -> Iterator[Table]:
    """Requests and new connections over TLS.

    Both servers use TLS 1.3 with the same certificates (ECDSA, P-256), and clients present
    certificates. A new connection has a full handshake and one PING, and is then closed.
    """
    with ExitStack() as stack:
        certificates = Certificates(Path(stack.enter_context(tempfile.TemporaryDirectory())))
        ports = free_port(), free_port()
        contenders = []
        for command, port in zip(servers.pair, ports, strict=True):
            server = stack.enter_context(ServerProcess(command, *certificates.directives(port)))
            contenders.append(Contender(server))
            contenders[-1].options = ["-p", str(port), *certificates.options()]
        for setting, bound in MIN_RATIOS.items():
            report_progress(setting.name)
            rows = []
            for workload in (SET, GET):
                figures = measure(contenders, workload, setting, rounds, seconds)
                rows += compare(workload.name, figures, min_ratio(bound))
            yield Table(setting.name, rows)
        rows = _compare_connections(contenders, ports, certificates, rounds, seconds)
        yield Table(f"{CONNECTORS} clients that reconnect", rows)


def _compare_connections(
    contenders: Sequence[Contender],
    ports: Sequence[int],
    certificates: Certificates,
    rounds: int,
    seconds: float,
) -> list[Measurement]:
    def measure_side(side: int) -> Figures:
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

    found = run_rounds(measure_side, range(len(contenders)), rounds)
    return compare("connections", list(map(Figures.median, found)), min_ratio(MIN_CONNECTION_RATIO))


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
