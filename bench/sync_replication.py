"""The cost of synchronous replication: beside the same servers without it, and beside WAIT."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from bench.duel import Duel
from bench.exchanges import measure_exchanges
from bench.load import Contender, Figures, Setting, Workload, fill_strings
from bench.rounds import measure_medians, run_rounds
from sentrio.testing import SENTINEL, Sentinels, ServerProcess
from tests.wire import encode

ALL_CLIENTS: Final = Setting("50 clients", 50, 1, 0.70)
PIPELINE: Final = Setting("50 clients, pipeline 16", 50, 16, 0.60)
ONE_CLIENT: Final = Setting("1 client", 1, 1, 0.0)
MAX_LATENCY_FACTOR: Final = 2.5
MAX_READ_COST: Final = 1.03  # processor time
MIN_FACTOR_OVER_WAIT: Final = 1.3
SET: Final = Workload("SET", ["-t", "set"])
GET: Final = Workload("GET", ["-t", "get"], fill_strings)
# Redis's replicas wait five seconds for a full resync otherwise.
DIRECTIVES: Final = ("--repl-diskless-sync-delay", "0", "--appendonly", "no")


def examine_sync_replication(
    ours: list[str], theirs: list[str], rounds: int, seconds: float, tell: Callable[[str], object]
) -> list[Duel]:
    """Measure a master with one replica. ``theirs`` is the server that uses WAIT."""
    duels: list[Duel] = []
    with (
        Sentinels.of([ours] * 2, *DIRECTIVES, sync_replication=True) as group,
        Sentinels.of([theirs] * 2, *DIRECTIVES) as waiting,
    ):
        group.form().monitor([SENTINEL] * 3, down_after_ms=60_000)
        waiting.form()
        for setting in (ALL_CLIENTS, PIPELINE, ONE_CLIENT):
            tell(f"synchronous replication, {setting.name}")
            on, off = _measure_modes(group, SET, setting, rounds, seconds)
            duels.append(_compare_writes(on, off, setting))
            on, off = _measure_modes(group, GET, setting, rounds, seconds)
            name = f"processor time of GET with it and without, {setting.name}"
            duels.append(Duel(name, "µs", on.cpu, off.cpu, MAX_READ_COST))
        _switch(group, is_on=True)
        for setting in (ALL_CLIENTS, PIPELINE):
            tell(f"WAIT, {setting.name}")
            duels += _compare_with_wait(group.nodes[0], waiting.nodes[0], setting, rounds, seconds)
    return duels


def _switch(group: Sentinels, *, is_on: bool) -> None:
    master, replica = group.nodes
    for node in (replica, master) if is_on else (master, replica):
        node.call("CONFIG", "SET", "sync-replication", "yes" if is_on else "no")
    replica.wait_until_synchronized()
    group.wait_until_whole()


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


def _compare_writes(on: Figures, off: Figures, setting: Setting) -> Duel:
    if setting is ONE_CLIENT:
        name = "latency of SET with it and without, 1 client"
        return Duel(name, "µs", 1e6 / on.rate, 1e6 / off.rate, MAX_LATENCY_FACTOR)
    name = f"SET with it and without, {setting.name}"
    return Duel(name, "/s", on.rate, off.rate, setting.target, least=True)


def _compare_with_wait(
    ours: ServerProcess, theirs: ServerProcess, setting: Setting, rounds: int, seconds: float
) -> list[Duel]:
    """Compare writes that a replica has confirmed, for both ways of sending WAIT."""
    write = (encode(["SET", "key", "xxx"]), b"+OK\r\n")
    wait = (encode(["WAIT", 1, 0]), b":1\r\n")
    together = (write[0] + wait[0], write[1] + wait[1])
    loads = {"": (ours, [write]), "sent with the SET": (theirs, [together])}
    if setting.pipeline == 1:
        loads["sent after its reply"] = (theirs, [write, wait])

    def measure(name: str) -> float:
        server, steps = loads[name]
        depth = setting.pipeline
        steps = [(request * depth, reply * depth) for request, reply in steps]
        return depth * measure_exchanges(server, [steps] * setting.clients, seconds)

    our_rate, *rates = measure_medians(measure, list(loads), rounds)
    return [
        Duel(
            f"SET with it, and with WAIT 1 {name}, {setting.name}",
            "/s",
            our_rate,
            rate,
            MIN_FACTOR_OVER_WAIT,
            least=True,
        )
        for name, rate in zip(list(loads)[1:], rates, strict=True)
    ]
