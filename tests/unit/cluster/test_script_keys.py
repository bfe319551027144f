"""The router examines any client's script on its only thread."""

from __future__ import annotations

import time

import pytest

from sentrio.cluster.router.planning.script_keys import may_use_other_keys
from tests.inprocess import LocalServer


@pytest.mark.parametrize("unit", ["a", "1,", "--[[\n", "function ", "function(", "redis.call(("])
def test_a_long_script_is_examined_in_linear_time(unit: str) -> None:
    text = unit.encode() * (150_000 // len(unit))
    with LocalServer() as server:
        began = time.process_time()
        may_use_other_keys(text, server.engine.table)
        assert time.process_time() - began < 1
