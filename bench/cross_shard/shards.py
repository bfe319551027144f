"""How throughput grows with the shards, in a simulation with measured costs."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import click

from bench.benchmark import SizeOption, benchmark, count_option, report_progress, seconds_option
from bench.cost.catalogue import SESSIONS
from bench.cost.deployments import start_sentrio
from bench.cost.operation import INTEGER, KEYS, Operation, transact
from bench.cross_shard.catalogue import SINGLE_KEYS
from bench.cross_shard.cost_model import Usage, find_message_cost, fit_costs, measure_usage
from bench.programs import Servers
from bench.results import Measurement, Table, min_ratio
from sentrio.node.protocol.resp import encode_request
from tests.simulation.router_scaling import Costs, SimulatedLoad, simulate_loads

TRANSFER: Final = Operation(
    "MULTI on two keys",
    transact("INCR sent:$member1; INCR got:$member2", INTEGER, INTEGER),
    size=10_000_000,
)
# The number of shards from which growth is counted, and the share of linear growth to reach.
TARGETS: Final = {**dict.fromkeys(SINGLE_KEYS, (1, 0.7)), TRANSFER: (4, 0.5)}
SIZES: Final = (1, 2, 4, 8, 16, 32)
FITTED_SHARDS: Final = 2
CHECKED_SHARDS: Final = (1, 4)
PIPELINE_LENGTH: Final = 100  # for storing the data

Model = Mapping[Operation, Mapping[str, Costs]]


@benchmark(
    SizeOption("--shards", 32, 4, "The most shards.", type=click.IntRange(4, 32), metavar="N"),
    count_option("--clients", 128, 4, "Clients per shard."),
    count_option("--operations", 4, 2, "Operations that are measured for each simulated client."),
    seconds_option(0.8, "The length of each real run."),
    needs=["ss"],
)
def run(
    servers: Servers, shards: int, clients: int, operations: int, seconds: float
) -> Iterator[Table]:
    """Simulated operations per second of 1 to 32 shards, with one core per process.

    Real runs of two shards, with one and four workers and few to many clients, give the costs of a
    turn, a message and a byte. The real programs then run in virtual time at these costs, with a
    worker and a replica for each shard. A round trip and an fsync take 0.5 ms each. Real runs of
    other sizes check the model.
    """
    counts = [count for count in (2, 8, 32, 128) if count <= clients]
    few, many = (sample(servers, FITTED_SHARDS, each, counts, seconds) for each in (1, 4))
    least = Costs(message=find_message_cost(itertools.chain(*few.values(), *many.values())))
    model = {
        each: {role: fit_costs(few[each] + many[each], role, least) for role in few[each][0]}
        for each in TARGETS
    }
    for operation, costs in model.items():
        report_progress(f"{operation.name}: {costs}")
    real = {size: sample(servers, size, size, [clients * size], seconds) for size in CHECKED_SHARDS}
    rates = {size: simulate(model, size, clients, operations) for size in SIZES if size <= shards}
    for operation, (base, share) in TARGETS.items():
        rows = [
            Measurement(
                f"shards: {size}",
                "/s",
                found[operation],
                rates[base][operation] * size / base,
                min_ratio(share) if size == SIZES[-1] else None,
            )
            for size, found in rates.items()
        ]
        yield Table(operation.name, rows, "Simulated", f"Linear from {base}")
    for size, samples in real.items():
        rows = [
            row
            for each in TARGETS
            for row in check(each.name, model[each], rates[size][each], samples[each][0], size)
        ]
        yield Table(f"The model against a real run, shards: {size}", rows, "Model", "Real")


def sample(
    servers: Servers, shards: int, workers: int, counts: Sequence[int], seconds: float
) -> dict[Operation, list[Usage]]:
    """Run each operation on a real cluster, with each number of clients in ``counts``."""
    with start_sentrio(servers.ours, shards, "--router-workers", str(workers)) as side:
        return {each: [measure_usage(side, each, n, seconds) for n in counts] for each in TARGETS}


def simulate(model: Model, shards: int, clients: int, rounds: int) -> dict[Operation, float]:
    """Return the simulated operations per second, with ``clients`` clients per shard."""
    data = itertools.cycle([encode_request(list(each)) for each in SESSIONS.generate()])

    def draw_pipeline() -> bytes:
        return b"".join(itertools.islice(data, PIPELINE_LENGTH))

    fill = SimulatedLoad(draw_pipeline, shards, shards, KEYS // PIPELINE_LENGTH // shards)
    loads = [
        SimulatedLoad(each.make_routine(0).draw_requests, shards, clients * shards, rounds, costs)
        for each, costs in model.items()
    ]
    _, *results = simulate_loads(shards, [fill, *loads])
    report_progress(f"simulated shards: {shards}, {[round(each.rate) for each in results]}/s")
    return {each: result.rate for each, result in zip(model, results, strict=True)}


def check(
    name: str, costs: Mapping[str, Costs], rate: float, real: Usage, shards: int
) -> Iterator[Measurement]:
    """Compare the cost of a real run's messages, and its capacity, with those of the model."""
    modeled = sum(float(counts[:-1] @ costs[role]) for role, counts in real.items())
    times = [float(counts[-1]) for counts in real.values()]
    yield Measurement(f"{name}: processor time", "µs", modeled, sum(times))
    yield Measurement(f"{name}: rate against capacity", "/s", rate, shards * 1e6 / max(times))
