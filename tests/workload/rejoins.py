"""A run of the workload in which nodes come back all the time, and catch up from the log."""

from __future__ import annotations

import random
from functools import partial
from typing import ClassVar

from sentrio.node.client.info import parse_info
from tests.workload.faults import Fault, Round
from tests.workload.platform import Broken, Platform
from tests.workload.sync_deployment import SyncCluster, SyncDeployment, SyncMonitored
from tests.workload.sync_faults import FAULTS
from tests.workload.sync_rounds import SyncWorkload


async def restart_in_turn(round: Round) -> None:
    """Restart each node of a shard as an operator would. Raises Broken after a full resync."""
    deployment, shard = round.deployment, round.shard
    assert isinstance(deployment, SyncDeployment)
    find_master = partial(deployment.find_serving_master, shard, len(shard) - 1)
    for node in shard:
        await deployment.order(node, "CONFIG", "RESETSTAT")
    for node in shard:
        while await deployment.insist(find_master) is node:
            await deployment.insist(partial(deployment.fail_over, shard, node))
            await round.wait(1)
        await round.shut_down(node)
        await round.wait(0.1, 2)
        node.start()
        master = await deployment.insist(find_master)
        if parse_info(await deployment.order(master, "INFO", "stats"))["sync_full"] != "0":
            raise Broken(f"restarting {node.name} has needed a full resync")


class RejoinWorkload(SyncWorkload):
    """One run with append-only files. Loading takes long enough for a failover to end meanwhile."""

    faults: ClassVar[dict[str, Fault]] = FAULTS | {"rolling restart": restart_in_turn}
    themes = ("series", "kill", "")

    def __init__(self, platform: Platform, seed: int) -> None:
        draw = random.Random(seed)
        deployment = (SyncCluster if seed % 2 else SyncMonitored)(platform, draw, "everysec")
        deployment.min_sync_replicas = deployment.min_replicas = 0
        deployment.node_lines += [
            "min-replicas-to-write 0",
            "repl-backlog-size 16kb",
            f"auto-aof-rewrite-min-size {draw.choice(['16kb', '256kb'])}",
            f"key-load-delay {draw.choice([0, 1000, 3000])}",
        ]
        super().__init__(deployment)

    def _draw_plan(self) -> list[list[str]]:
        return [["rolling restart"], *super()._draw_plan()]
