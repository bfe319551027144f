"""Masters, replicas and sentinels are killed and stopped in any order, one or two at a time.

When all of them run again, all sentinels report the same master, and the other servers are its
replicas. No sentinel has voted twice in an epoch, and no epoch had two leaders.

`SENTRIO_CHAOS_SECONDS` sets how long each test causes faults (by default 8 s).
"""

from __future__ import annotations

import os
import random
import time
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Final

import pytest

from sentrio.testing import Sentinels, ServerProcess, scale_timeout
from tests.plugins.suites import long
from tests.support.clients.wire import OK, ask
from tests.support.deployments.sentinels import (
    check_logs,
    start_monitored,
    wait_for_health,
)

DOWN_AFTER: Final = round(scale_timeout(400))
FAILOVER_TIMEOUT: Final = round(scale_timeout(2500))
SECONDS: Final = float(os.environ.get("SENTRIO_CHAOS_SECONDS", "8"))
# In seconds on a fast machine: how long a fault lasts, and how long the pause after it is.
FAULTS: Final = (0.1, 1.0, 3.0)
PAUSES: Final = (0.0, 0.5, 2.0)


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@pytest.mark.long
@pytest.mark.parametrize(
    ("servers", "sentinels", "seed"),
    [
        pytest.param(["redis", "ours", "ours"], ["ours", "redis", "ours"], 2, id="mixed"),
        long(["redis"] * 3, ["ours"] * 5, 3, name="five-guard-redis"),
    ],
)
def test_sentinels_converge_on_one_master_after_random_faults(
    stack: ExitStack, servers: list[str], sentinels: list[str], seed: int
) -> None:
    group = start_monitored(
        stack, servers, sentinels, down_after_ms=DOWN_AFTER, failover_timeout_ms=FAILOVER_TIMEOUT
    )
    inject_faults(group, random.Random(seed))
    wait_for_health(group)
    assert ask(group.master, "SET", "written", "afterwards") == OK
    check_logs(group.sentinels)


def inject_faults(group: Sentinels, draw: random.Random) -> None:
    """Cause one fault after another for SECONDS, then let all processes run.

    Each fault kills or pauses one or two processes, most often the master. The first fault kills
    the master for the longest time.
    """
    victims = [group.master]
    until = time.monotonic() + scale_timeout(SECONDS)
    victims[0].kill()
    time.sleep(scale_timeout(FAULTS[-1]))
    while True:
        for victim in draw.sample(victims, len(victims)):
            victim.recover()
        time.sleep(scale_timeout(draw.choice(PAUSES)))
        if time.monotonic() > until:
            return
        victims = _choose_victims(group, draw)
        for victim in victims:
            if draw.random() < 0.4:
                victim.pause()
            else:
                victim.kill()
        time.sleep(scale_timeout(draw.choice(FAULTS)))


def _choose_victims(group: Sentinels, draw: random.Random) -> list[ServerProcess]:
    wanted = draw.choice([1, 2])
    victims = [group.master] if draw.random() < 0.6 else []
    others = [each for each in group.members if each not in victims]
    return victims + draw.sample(others, wanted - len(victims))
