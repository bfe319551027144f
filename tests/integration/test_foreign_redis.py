"""`sentrio up` and the tutorials on a machine whose default ports belong to other programs."""

from __future__ import annotations

from pathlib import Path

import pytest

from sentrio.testing import scale_timeout
from tests.conftest import require_program
from tests.support.checkout.pages import LIMIT, find_obstacle, run_in_sandbox

START = """
sentrio up --wait --shards 1 --replicas 0 --sentinels 1 | tee output &&
    grep 'Port 6379 is in use.*port 6380 for its router' output &&
    grep 'Port 8379 is in use.*port 8380 for its console' output"""


@pytest.mark.timeout(scale_timeout(LIMIT + 30))
def test_the_conflict_is_named_and_the_other_server_is_left_alone(tmp_path: Path) -> None:
    require_program("redis-server")
    if obstacle := find_obstacle():
        pytest.skip(obstacle)
    steps = [
        "unset -f sentrio; unset REDIS_URL",
        "start_redis 127.0.0.1 6379; start_redis 127.0.0.1 8379",
        "sentrio cli -p 6379 SET own 1",
        "sentrio cli FLUSHALL 2>&1 | grep 'add -p 6379'",
        START,
        START,  # The cluster is already running.
        "sentrio cli FLUSHALL",
        "! python examples/shop/shop.py buy bob lamp",
        "REDIS_URL=$(sentrio up --url) python examples/shop/shop.py buy bob lamp",
        "sentrio down",
        "! sentrio cli FLUSHALL && [[ -z $(sentrio up --url) ]]",
        START,
        "[[ $(redis-cli KEYS '*') == own ]]",
    ]
    problems = run_in_sandbox(steps, tmp_path)
    assert not problems, "\n\n".join(problems)
