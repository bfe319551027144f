"""Whether routers get in each other's way when their clients share no keys."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from bench.benchmark import benchmark, count_option
from bench.cost.catalogue import repeat
from bench.cost.operation import OK, Operation, send
from bench.programs import Servers
from bench.results import Measurement, Table, min_ratio
from tests.simulation.router_scaling import SimulatedLoad, simulate_loads

MIN_GAIN_OF_FOUR: Final = 3.2


@benchmark(
    count_option("--clients", 4, 1, "Clients of each router."),
    count_option("--length", 100, 10, "SETs in a pipeline."),
    count_option("--pipelines", 10, 2, "Pipelines that each client sends."),
)
def run(_servers: Servers, clients: int, length: int, pipelines: int) -> Iterator[Table]:
    """SETs per second through four routers and through one, in the simulator.

    Two shards with synchronous replicas run in virtual time, in which computing is free, so only
    round trips and locks limit the rate. Each router has its own clients, which send pipelines of
    SETs and share no keys.
    """
    trip = send(repeat("SET $serial:# 1", length, ";"), *[OK] * length)
    draw = Operation("SETs", trip).make_routine(0).draw_requests
    loads = [SimulatedLoad(draw, count, count * clients, pipelines) for count in (4, 1)]
    four, one = (each.rate * length for each in simulate_loads(2, loads))
    row = Measurement(f"pipelines of {length} SETs", "/s", four, one, min_ratio(MIN_GAIN_OF_FOUR))
    yield Table("Simulated", [row], "4 routers", "1 router")
