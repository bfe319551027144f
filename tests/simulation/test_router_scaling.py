"""Routers and workers get in each other's way no more than their keys demand."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Final

import pytest

from sentrio.node.protocol.resp import encode_request
from tests.simulation.router_scaling import SimulatedLoad, Throughput, simulate_loads

PIPELINE: Final = ["SET # 1"] * 50
ENQUEUE: Final = ["MULTI", "SADD {a}queues jobs", "SET # 1", "LPUSH {b}jobs 1", "EXEC"]

Results = dict[str, Throughput]


def with_new_keys(requests: list[str]) -> Callable[[], bytes]:
    """Return a function that encodes the requests, with a random key for each `#`."""
    draw = random.Random(1)
    return lambda: b"".join(
        encode_request(each.replace("#", str(draw.random())).encode().split()) for each in requests
    )


@pytest.fixture(scope="module")
def results() -> Results:
    loads = {
        "cold, one": SimulatedLoad(with_new_keys(PIPELINE), routers=1, clients=4, rounds=4),
        "cold, four": SimulatedLoad(with_new_keys(PIPELINE), routers=4, clients=16, rounds=4),
        "hot, one": SimulatedLoad(with_new_keys(ENQUEUE), routers=1, clients=6, rounds=10),
        "hot, four": SimulatedLoad(with_new_keys(ENQUEUE), routers=4, clients=24, rounds=14),
    }
    return dict(zip(loads, simulate_loads(3, list(loads.values())), strict=True))


@pytest.mark.long
def test_four_routers_carry_several_times_the_writes_of_one(results: Results) -> None:
    assert results["cold, four"].rate >= 3.2 * results["cold, one"].rate


def test_routers_take_turns_at_hot_keys_instead_of_retrying(results: Results) -> None:
    one, four = results["hot, one"], results["hot, four"]
    assert four.retries <= four.batches / 4
    assert four.rate >= 0.9 * one.rate
