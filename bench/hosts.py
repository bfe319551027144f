"""What an application notices of `sentrio deploy`'s hosts: their upgrade, and the loss of one."""

from __future__ import annotations

import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

import redis

from bench.benchmark import benchmark, report_progress
from bench.programs import Servers
from bench.results import Measurement, Table, max_value
from sentrio.cluster.operator.deployment.local.plan import DOWN_AFTER_MS
from tests.hosts import UNPLUG
from tests.production.machines import find_obstacle
from tests.production.site import LIMIT_SECONDS, Site, Writer, open_site, read_writes
from tests.production.wheels import write_wheels

ATTEMPT_SECONDS: Final = 0.25
"""How long a new connection may take, before another is tried."""
PROBED_KEYS: Final = 50
"""Enough keys to reach every shard."""


def measure_upgrade(site: Site) -> list[Measurement]:
    """Upgrade all hosts while a redis-py client with its default retries writes."""
    write_wheels(site.checkout / "new-wheels", 2)
    with Writer(site, "upgrade", retries=True) as writer:
        writer.await_writes()
        site.run("sentrio deploy --install new-wheels --yes")
        writer.await_writes()
    wrong = sum(values != (b"1", b"1") for values in read_writes(site, writer.acknowledged))
    return [
        Measurement("upgrade: errors", "", len(writer.errors), target=max_value(0)),
        Measurement("upgrade: writes lost or doubled", "", wrong, target=max_value(0)),
    ]


def measure_loss(site: Site) -> Measurement:
    """Unplug the host that holds the address, and connect until all shards accept a write."""
    (holder,) = site.find_holders()
    began = time.monotonic()
    site.network.cut([holder.host], UNPLUG)
    while time.monotonic() < began + LIMIT_SECONDS:
        client = site.connect(socket_connect_timeout=ATTEMPT_SECONDS)
        with suppress(redis.RedisError), closing(client):
            client.mset({f"probe:{number}": 1 for number in range(PROBED_KEYS)})
            break
    seconds, target = time.monotonic() - began, max_value(2.5 * DOWN_AFTER_MS / 1000)
    return Measurement(
        "the address's host dies: until a new connection writes", "s", seconds, target=target
    )


@benchmark()
def run(servers: Servers) -> Iterator[Table]:
    """An upgrade of all hosts, and the loss of the one that holds the address (needs root).

    Three containers with their own systemd and network are installed as in the production guide,
    with TLS. They run the build that runs this benchmark.
    """
    missing = [name for name in ("systemd-nspawn", "keepalived") if not shutil.which(name)]
    if obstacle := f"needs {missing[0]}" if missing else find_obstacle():
        raise RuntimeError(f"there can be no hosts: {obstacle}")
    with tempfile.TemporaryDirectory() as folder, open_site(Path(folder)) as site:
        report_progress("deploying")
        site.follow("Deploy")
        report_progress("upgrading")
        rows = measure_upgrade(site)
        site.check(shards=3)
        yield Table("Three hosts behind one address", [*rows, measure_loss(site)])
