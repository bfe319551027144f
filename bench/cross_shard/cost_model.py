"""Measures what a turn, a message and a byte cost each kind of process, for the simulator."""

from __future__ import annotations

import itertools
import re
import subprocess
import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import numpy as np
import psutil
from numpy.typing import NDArray

from bench.cost.deployments import Deployment
from bench.cost.operation import Operation
from bench.cpu.driver import read_processor_seconds
from bench.exchanges import Load
from tests.simulation.router_scaling import Costs

Usage = dict[str, NDArray[np.float64]]
"""By role: the counts of what :class:`Costs` has prices for, and then the microseconds used."""

# The counters of `ss`, and their positions in a usage. A turn is counted for each wake-up.
SOCKET_COUNTERS: Final = {"data_segs_in": 1, "data_segs_out": 1, "bytes_received": 2}


def measure_usage(side: Deployment, operation: Operation, clients: int, seconds: float) -> Usage:
    """Return the usage per operation, less what the processes use while they are idle."""
    side.store(operation.data)
    roles = side.find_roles()
    with Load(side.address, [operation.make_routine(each) for each in range(clients)]) as load:
        load.run(seconds / 4)
        before, began = _read_usage(roles), time.perf_counter()
        count = load.run(seconds)
        elapsed, after = time.perf_counter() - began, _read_usage(roles)
        time.sleep(elapsed)
        idle = _read_usage(roles)
    usage = {role: (after[role] - before[role] - (idle[role] - after[role])) for role in after}
    return {role: each.clip(1) / count for role, each in usage.items()}


def _read_usage(roles: Mapping[int, str]) -> Usage:
    usage: Usage = {role: np.zeros(4) for role in roles.values()}
    for pid, role in roles.items():
        usage[role][0] += psutil.Process(pid).num_ctx_switches().voluntary
        usage[role][3] += read_processor_seconds(pid) * 1e6
    for line in subprocess.check_output(["ss", "-tinpHO"], text=True).splitlines():
        fields = dict(re.findall(r"(\w+)[:=](\d+)", line))
        if owner := roles.get(int(fields.get("pid", 0))):
            for name, column in SOCKET_COUNTERS.items():
                usage[owner][column] += int(fields.get(name, 0))
    return usage


def find_message_cost(samples: Iterable[Usage]) -> float:
    """Return the microseconds per message of the router in the run in which it was cheapest."""
    return min(float(each["router"][-1] / each["router"][1]) for each in samples)


def fit_costs(samples: Sequence[Usage], role: str, least: Costs) -> Costs:
    """Return the costs, none below ``least``, with the least squares of the relative errors.

    Turns and messages rise together, so noise could otherwise make messages free. That would
    flatter large clusters, whose turns have many messages.
    """
    counts = np.array([each[role][:-1] / each[role][-1] for each in samples])
    fits = [
        np.linalg.lstsq(counts * used, 1 - counts @ least)[0].clip(0) + least
        for used in itertools.product((0, 1), repeat=len(least))
    ]
    return Costs(*min(fits, key=lambda fit: float(np.square(counts @ fit - 1).sum())).tolist())
