"""Routers whose clients share no keys do not wait for each other's locks."""

from __future__ import annotations

from tests.simulation.router_scaling import measure_write_rate


def test_four_routers_carry_several_times_the_writes_of_one() -> None:
    four, one = (measure_write_rate(count, clients=4, length=100, pipelines=10) for count in (4, 1))
    assert four / one >= 3.2
