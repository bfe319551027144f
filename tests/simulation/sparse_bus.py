"""Two shards without bus links between them, which learn of each other from the catalog."""

from __future__ import annotations

from typing import Final

import trio

from sentrio.node.protocol.slots import SLOTS
from tests.simulation.two_shards import TwoShards, get_machine

SPARSE: Final = "cluster-mesh-limit 2"
OTHER_KEY: Final = b"a"  # of the second shard


async def await_catalog(cluster: TwoShards) -> None:
    """Wait until all nodes have the same catalog, which lists all nodes and slots."""

    def is_complete() -> bool:
        machines = list(map(get_machine, cluster.nodes))
        topologies = [machine.catalog.view.topology for machine in machines]
        return len({(each.state.catalog, each.catalog.epoch) for each in machines}) == 1 and all(
            len(each.nodes) == len(machines) and each.slots.bit_count() == SLOTS
            for each in topologies
        )

    await cluster.wait_until(is_complete)


async def drop_links(cluster: TwoShards) -> None:
    """Close the links that the formation has left between the shards."""
    await trio.sleep(1)
    for node in cluster.nodes:
        machine = get_machine(node)
        for other in machine.state.others():
            if other.shard != machine.myself.shard:
                machine.drop_link(other.link)
                machine.drop_link(other.inbound)
    await trio.sleep(1)
