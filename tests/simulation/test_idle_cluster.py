"""What the servers of a managed cluster leave out while it has no clients, in virtual time."""

from __future__ import annotations

import pytest
import trio

from tests.plugins.suites import long
from tests.simulation.everything import Node
from tests.simulation.two_shards import TwoShards, is_recorded, run_scenario


@pytest.mark.parametrize("mesh_limit", [2, long(16)])
def test_an_idle_master_gets_few_infos_but_is_replaced_in_time(mesh_limit: int) -> None:
    async def scenario(cluster: TwoShards) -> None:
        master, replica = cluster.first
        assert isinstance(master, Node)
        await trio.sleep(6)
        master.engine.reset_statistics()
        await trio.sleep(10)
        commands = master.engine.table.commands
        assert commands[b"info"].calls <= 2
        assert commands[b"ping"].calls >= 9
        master.crash(power=True)
        with trio.fail_after(2.5):  # a PING period, down-after-milliseconds and the promotion
            await cluster.wait_until(lambda: is_recorded(replica))

    run_scenario(scenario, f"cluster-mesh-limit {mesh_limit}")
