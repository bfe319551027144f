"""ioredis behind a router, while a master is killed, slots move, and routers stop."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from sentrio.testing import Cluster, RouterProcess, scale_timeout, wait_until
from tests.support.clients.plain_clients import Crowd, use_ioredis
from tests.support.deployments.clusters import make_managed_cluster, run_tool
from tests.support.deployments.router_restarts import NO_DEADLINE, RestartableRouter, drain


def test_ioredis_sees_one_server(packages: Path) -> None:
    with (
        make_managed_cluster(6) as cluster,
        RouterProcess(cluster.form(3, {3: 0, 4: 1, 5: 2}).nodes) as router,
        Crowd(router.port, partial(use_ioredis, packages=packages)) as crowd,
    ):
        source, target = cluster.nodes[:2]
        outcome = run_tool(
            *("reshard", f"127.0.0.1:{source.port}", "--from", source.id),
            *("--to", target.id, "--slots", "1000", "--yes"),
        )
        assert outcome.code == 0, outcome
        crowd.go_on()
        assert crowd.uncertain == 0
        source.kill()
        crowd.go_on()


@contextmanager
def counting(packages: Path, *arguments: str) -> Iterator[None]:
    """Run `counter.js`, which must make progress before and after the block, and never fail."""
    with subprocess.Popen(
        ["node", str(Path(__file__).with_name("counter.js")), *arguments],
        env={**os.environ, "NODE_PATH": str(packages)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        bufsize=0,
    ) as process:

        def go_on() -> None:
            assert process.stdin is not None
            assert process.stdout is not None
            process.stdin.write(b"\n")
            assert process.stdout.readline() == b"done\n"

        try:
            go_on()
            yield
            go_on()
            process.communicate(timeout=scale_timeout(60))
        finally:
            process.kill()
        assert process.returncode == 0


@pytest.mark.long
def test_ioredis_is_unaffected_by_a_router_restart(packages: Path) -> None:
    with (
        Cluster(shards=2, replicas=0, sentinels=1) as cluster,
        RestartableRouter(cluster.nodes) as router,
        counting(packages, str(router.port)),
    ):
        drain(router.replace())


@pytest.mark.long
def test_ioredis_asks_the_sentinels_for_another_router(packages: Path) -> None:
    with Cluster(shards=1) as cluster, RouterProcess(cluster.nodes, *NO_DEADLINE) as first:
        sentinel = cluster.sentinels[0]
        name = sentinel.call("SENTINEL", "CLUSTERS")[0][1]
        wait_until(lambda: sentinel.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", name), "a router")
        with RouterProcess(cluster.nodes), counting(packages, str(sentinel.port), name):
            drain(first.pid)
