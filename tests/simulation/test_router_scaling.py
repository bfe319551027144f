"""Routers whose clients share no keys do not wait for each other's locks."""

from __future__ import annotations

from tests.simulation.router_scaling import MIN_GAIN_OF_FOUR, measure_write_rate


def test_four_routers_carry_nearly_four_times_the_writes_of_one() -> None:
    four, one = (measure_write_rate(count, clients=2, length=100, pipelines=6) for count in (4, 1))
    assert four / one >= MIN_GAIN_OF_FOUR
