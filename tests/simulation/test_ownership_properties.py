"""A slot moves back and forth, with random faults at random steps, from seeds.

After each step of any node, at most one shard serves the slot, and its master has the slot's keys.
Once the faults end, one shard serves it with every acknowledged write, and the other has no keys.
"""

from random import Random

import pytest
import trio

from sentrio.cluster.protocol.state import slot_bits
from tests.plugins.suites import long
from tests.simulation.move_steps import ATOMIC_STEPS, inject
from tests.simulation.safety.faults import cut_power
from tests.simulation.two_shards import SLOT, STILL_KEYS, get_machine, is_recorded, run_scenario


def is_serving(node):
    if not is_recorded(node):
        return False
    machine = get_machine(node)
    return bool((slot_bits(machine.myself.slots) & ~machine.slot_moves.withheld) >> SLOT & 1)


class Watch:
    """Checks the owners of the slot after each step of each node, also after its restarts."""

    def __init__(self, cluster):
        self.checks = 0
        self._cluster = cluster
        self._watched = set()

    def renew(self):
        for node in self._cluster.nodes:
            if node.is_running and node.processor not in self._watched:
                self._watched.add(node.processor)
                self._cluster.when(node, self._check, lambda: None)

    def _check(self):
        self.checks += 1
        serving = [[node for node in shard if is_serving(node)] for shard in self._cluster.shards]
        assert not all(serving), "two shards serve one slot"
        for node in serving[0] + serving[1]:
            table = node.engine.keyspace.databases[0].table
            assert all(key in table for key in STILL_KEYS), "a slot is served without its keys"
        return False


def strike(cluster, draw, master):
    shard = next(each for each in cluster.shards if master in each)
    match draw.choice(["master", "master", "replica", "shard", "everything", "sentinel"]):
        case "master":
            inject(cluster, master, draw.choice(["kill", "cut"]))
        case "replica":
            inject(cluster, shard[shard[0] is master], draw.choice(["kill", "cut", "freeze"]))
        case "shard":
            cut_power(*shard)
        case "everything":
            cut_power(cluster.sentinel, *cluster.nodes)
        case "sentinel":
            cut_power(cluster.sentinel)


@pytest.mark.parametrize("seed", [*range(6), *map(long, range(6, 24))])
def test_one_shard_serves_a_moving_slot_and_has_its_keys(seed):
    draw = Random(seed)

    async def scenario(cluster):
        watch = Watch(cluster)
        for node in cluster.nodes:
            node.snapshot_failure_rate = 0  # so that each move reaches its step
        for _ in range(3):
            watch.renew()
            home = cluster.find_home()
            other = cluster.first if home is cluster.second else cluster.second
            source, target = cluster.list_roles(home)[0], cluster.list_roles(other)[0]
            assert await cluster.write(source)
            node, condition = draw.choice([*ATOMIC_STEPS.values()])(source, target)
            words = ("SLOTSRANGE", SLOT, SLOT, "NODE", await cluster.identify(target))
            await cluster.order(source, "CLUSTER", "MIGRATESLOTS", *words)
            with trio.fail_after(30):
                await cluster.when(node, condition, lambda: None).wait()
            strike(cluster, draw, draw.choice([source, target]))
            await trio.sleep(draw.choice([0.01, 0.5, 4]))
            if not cluster.sentinel.is_running:
                cluster.sentinel.start()
            cluster.repair()
            watch.renew()
            await cluster.wait_until(lambda: any(node.ready for node in cluster.nodes))
            await cluster.exercise(1)
            await cluster.verify()
        assert watch.checks > 100

    run_scenario(scenario, "appendfsync always", seed=seed)
