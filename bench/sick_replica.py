"""A shard with synchronous replication, one of whose two replicas pauses again and again."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Final

from bench.benchmark import benchmark, report_progress, seconds_option
from bench.failover import DIRECTIVES
from bench.programs import Servers
from bench.results import Measurement, Table, min_value
from bench.shards import TIMEOUT, start_sentinels
from sentrio.testing import Sentinels, ServerProcess
from tests.support.clients.background import Background
from tests.support.clients.wire import Client

MIN_SHARE: Final = 0.9
DOWN_AFTER_MS: Final = 2_000
REQUEST_INTERVAL_SECONDS: Final = 0.005
MAX_USUAL_WAIT_SECONDS: Final = 0.1
# For how many seconds the replica is stopped, and for how many it then runs.
PATTERNS: Final = ((1.6, 0.4), (0.7, 0.3))


class TimedWriter(Background):
    """Sends one write after another, and adds up the time in which it is not served."""

    def __init__(self, master: ServerProcess) -> None:
        super().__init__()
        self.lost_seconds = 0.0
        self._master = master

    def run(self) -> None:
        with Client(self._master, timeout=TIMEOUT) as client:
            last = time.monotonic()
            while not self.stopping.wait(REQUEST_INTERVAL_SECONDS):
                has_failed = not isinstance(client("INCR", "counter"), int)
                now = time.monotonic()
                if has_failed or now - last > MAX_USUAL_WAIT_SECONDS:
                    self.lost_seconds += now - last
                last = now


@benchmark(seconds_option(60.0, "For how long the replica is sick."))
def run(servers: Servers, seconds: float) -> Iterator[Table]:
    """The share of the time in which a shard serves, with one sick replica of two.

    A master replicates synchronously, and has three sentinels. One replica is stopped with SIGSTOP
    and continued in turns, either for longer than `sync-replica-timeout` or for less. A client
    writes up to 200 times a second. The shard does not serve during any write that fails or takes
    more than 100 ms.
    """
    for stopped, running in PATTERNS:
        title = f"A replica that stops for {stopped:g} s of every {stopped + running:g}"
        report_progress(title.lower())
        share = _measure(servers.ours, stopped, running, seconds)
        name = "share of the time in which a shard serves, with one sick replica of two"
        yield Table(title, [Measurement(name, "", share, target=min_value(MIN_SHARE))])


def _measure(command: list[str], stopped: float, running: float, seconds: float) -> float:
    with Sentinels.of([command] * 3, *DIRECTIVES, sync_replication=True) as group:
        start_sentinels(group.form(), DOWN_AFTER_MS, 2 * DOWN_AFTER_MS)
        group.wait_until_healthy(TIMEOUT)
        sick = group.replicas[0]
        began = time.monotonic()
        with TimedWriter(group.master) as writer:
            while time.monotonic() - began < seconds:
                sick.pause()
                time.sleep(stopped)
                sick.resume()
                time.sleep(running)
        return 1 - writer.lost_seconds / (time.monotonic() - began)
