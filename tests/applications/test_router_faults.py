"""ioredis behind a router, while a master is killed and slots move."""

from __future__ import annotations

from functools import partial
from pathlib import Path

from sentrio.testing import RouterProcess
from tests.clusters import OURS, make_cluster, run_tool
from tests.plain_clients import Crowd, use_ioredis


def test_ioredis_sees_one_server(packages: Path) -> None:
    with (
        make_cluster([OURS] * 6) as cluster,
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
