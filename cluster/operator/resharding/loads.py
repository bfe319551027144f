"""Measures each slot's share of the cluster's load, using CLUSTER SLOT-STATS.

Which metrics a server reports depends on its version and on ``cluster-slot-stats-enabled``. The key
count is a gauge. CPU time and traffic are counters that start when the node acquires the slot, so
they are sampled twice and the difference is used.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import trio

from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.topology import Topology
from sentrio.node.client.codec import Reply, parse_pairs
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.protocol.slots import SLOTS

KEYS: Final = "key-count"
COUNTERS: Final = ("cpu-usec", "network-bytes-in", "network-bytes-out")
MEASURES: Final = {
    "keys": (KEYS,),
    "cpu": ("cpu-usec",),
    "traffic": ("network-bytes-in", "network-bytes-out"),
    "load": (KEYS, *COUNTERS),
}
"""The values of `--by`, each with the metrics that it combines."""
NAMES: Final = {
    KEYS: "keys",
    "cpu-usec": "processor time",
    "network-bytes-in": "bytes received",
    "network-bytes-out": "bytes sent",
}

SlotStats = Mapping[str, Mapping[int, int]]
"""Values by metric and slot."""


def parse_slot_stats(reply: Reply) -> dict[str, dict[int, int]]:
    """Parse the reply to CLUSTER SLOT-STATS into values by metric and slot."""
    found: dict[str, dict[int, int]] = {}
    for slot, words in reply:
        for name, value in parse_pairs(words).items():
            found.setdefault(name, {})[slot] = value
    return found


def compute_loads(before: SlotStats, after: SlotStats, wanted: Sequence[str]) -> dict[int, float]:
    """Return each slot's share of the cluster's load, from two samples.

    The share is averaged over the ``wanted`` metrics. Metrics that are 0 for all slots are ignored.
    """
    loads: dict[int, float] = {}
    used = 0
    for name in wanted:
        now = after[name]
        then = before[name] if name in COUNTERS else {}
        # The counters of a slot restart at 0 if it has moved between the two samples.
        values = {slot: max(0, value - then.get(slot, 0)) for slot, value in now.items()}
        whole = sum(values.values())
        if whole:
            used += 1
            for slot, value in values.items():
                loads[slot] = loads.get(slot, 0.0) + value / whole
    return {slot: load / used for slot, load in loads.items()}


async def _read(pool: NodePool, topology: Topology) -> dict[str, dict[int, int]]:
    """Sample the metrics that all slot-owning masters report."""
    masters = [master for master in topology.masters() if master.me.slots]
    answers = await pool.broadcast(masters, [["CLUSTER", "SLOT-STATS", "SLOTSRANGE", 0, SLOTS - 1]])
    each = []
    for master in masters:
        replies = answers[master.id]
        if isinstance(replies, Unreachable):
            raise replies
        if isinstance(replies[0], ErrorReply):
            raise Refused(
                f"{master.name} does not measure its slots ({replies[0].text}). It needs Valkey 8, "
                "Redis 8.2 or Sentrio. Without --by, masters get the same number of slots."
            )
        each.append(parse_slot_stats(replies[0]))
    common = set.intersection(*(set(stats) for stats in each))
    return {
        name: {slot: value for stats in each for slot, value in stats[name].items()}
        for name in common
    }


async def measure_loads(
    pool: NodePool, topology: Topology, measure: str, seconds: float
) -> tuple[dict[int, float], list[str]]:
    """Return each slot's share in the load, and the names of the metrics used.

    ``seconds`` is how long processor time and traffic are observed. Raises Refused, Unreachable.
    """
    before = await _read(pool, topology)
    wanted = [name for name in MEASURES[measure] if name in before]
    if not wanted:
        raise Refused(
            "Not all masters measure this. Set cluster-slot-stats-enabled on all nodes: to `yes` "
            "with Valkey, and `cpu net` with Redis. Without it, only --by keys works."
        )
    after = before
    if any(name in COUNTERS for name in wanted):
        await trio.sleep(seconds)
        after = await _read(pool, topology)
    return compute_loads(before, after, wanted), [NAMES[name] for name in wanted]
