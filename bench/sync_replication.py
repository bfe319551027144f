"""The cost of synchronous replication: beside the same servers without it, and beside WAIT."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from bench.benchmark import (
    benchmark,
    report_progress,
    rounds_option,
    seconds_option,
)
from bench.exchanges import measure_exchanges
from bench.load import (
    FIFTY_CLIENTS,
    GET,
    ONE_CLIENT,
    PIPELINED,
    SET,
    Contender,
    Figures,
    Setting,
    Workload,
)
from bench.programs import Servers
from bench.results import (
    Measurement,
    Table,
    max_ratio,
    min_ratio,
)
from bench.rounds import measure_medians, run_rounds
from sentrio.testing import SENTINEL, Sentinels, ServerProcess
from tests.support.clients.wire import encode

MIN_WRITE_RATIOS: Final = {FIFTY_CLIENTS: 0.7, PIPELINED: 0.6}
MAX_LATENCY_FACTOR: Final = 2.5
MAX_READ_COST: Final = 1.03  # processor time
MIN_FACTOR_OVER_WAIT: Final = 1.3
# Redis's replicas wait five seconds for a full resync otherwise.
DIRECTIVES: Final = ("--repl-diskless-sync-delay", "0", "--appendonly", "no")


@benchmark(rounds_option(5), seconds_option(0.5), needs=["redis-benchmark"])
def run(servers: Servers, rounds: int, seconds: float) -> Iterator[Table]:
    """The cost of synchronous replication.

    A master has one replica and three sentinels, and no append-only file. First, `sync-replication`
    is switched on and off on the same processes, under redis-benchmark. Then it is compared with a
    Redis master and replica, to which the client sends `WAIT 1 0` after each SET; there, both
    servers get their load from a client in Python. Figures are medians of the rounds.
    """
    with Sentinels.of([servers.ours] * 2, *DIRECTIVES, sync_replication=True) as group:
        group.form().monitor([SENTINEL] * 3, down_after_ms=60_000)
        rows = []
        for setting in (FIFTY_CLIENTS, PIPELINED, ONE_CLIENT):
            report_progress(setting.name)
            on, off = _measure_modes(group, SET, setting, rounds, seconds)
            rows.append(_compare_writes(on, off, setting))
            on, off = _measure_modes(group, GET, setting, rounds, seconds)
            name = f"GET, {setting.name}: processor time"
            rows.append(Measurement(name, "µs", on.cpu, off.cpu, max_ratio(MAX_READ_COST)))
        yield Table("On and off", rows, "Synchronous", "Asynchronous")
        report_progress("WAIT")
        _switch(group, is_on=True)
        with Sentinels.of([servers.redis] * 2, *DIRECTIVES) as waiting:
            masters = group.nodes[0], waiting.form().nodes[0]
            rows = [
                row
                for setting in (FIFTY_CLIENTS, PIPELINED)
                for row in _compare_with_wait(*masters, setting, rounds, seconds)
            ]
        yield Table("Compared with WAIT", rows, theirs="Redis with WAIT")


def _switch(group: Sentinels, *, is_on: bool) -> None:
    master, replica = group.nodes
    for node in (replica, master) if is_on else (master, replica):
        node.call("CONFIG", "SET", "sync-replication", "yes" if is_on else "no")
    replica.wait_until_synchronized()
    group.wait_until_healthy()


def _measure_modes(
    group: Sentinels, workload: Workload, setting: Setting, rounds: int, seconds: float
) -> list[Figures]:
    """Return the figures of the same processes with synchronous replication, and without."""
    master = Contender(group.nodes[0])
    count = master.calibrate(workload, setting, seconds)

    def measure(is_on: bool) -> Figures:
        _switch(group, is_on=is_on)
        return master.send(workload, setting, count)

    return [Figures.median(found) for found in run_rounds(measure, (True, False), rounds)]


def _compare_writes(on: Figures, off: Figures, setting: Setting) -> Measurement:
    name = f"SET, {setting.name}"
    if setting is ONE_CLIENT:
        latencies = 1e6 / on.rate, 1e6 / off.rate
        return Measurement(f"{name}: latency", "µs", *latencies, max_ratio(MAX_LATENCY_FACTOR))
    return Measurement(name, "/s", on.rate, off.rate, min_ratio(MIN_WRITE_RATIOS[setting]))


def _compare_with_wait(
    ours: ServerProcess, theirs: ServerProcess, setting: Setting, rounds: int, seconds: float
) -> list[Measurement]:
    """Compare writes that a replica has confirmed, for both ways of sending WAIT."""
    write = (encode(["SET", "key", "xxx"]), b"+OK\r\n")
    wait = (encode(["WAIT", 1, 0]), b":1\r\n")
    together = (write[0] + wait[0], write[1] + wait[1])
    loads = {"": (ours, [write]), "WAIT in the same pipeline": (theirs, [together])}
    if setting.pipeline == 1:
        loads["WAIT after the reply"] = (theirs, [write, wait])

    def measure(name: str) -> float:
        server, steps = loads[name]
        depth = setting.pipeline
        steps = [(request * depth, reply * depth) for request, reply in steps]
        return depth * measure_exchanges(server, [steps] * setting.clients, seconds)

    our_rate, *rates = measure_medians(measure, list(loads), rounds)
    return [
        Measurement(
            f"SET, {setting.name}, {name}", "/s", our_rate, rate, min_ratio(MIN_FACTOR_OVER_WAIT)
        )
        for name, rate in zip(list(loads)[1:], rates, strict=True)
    ]
