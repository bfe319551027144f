"""Applies a placement plan to a model of the nodes, and checks each step."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from sentrio.cluster.operator.admin.placement import PlacedNode, choose_masters, plan_attachments


def apply_plan(nodes: Sequence[PlacedNode], shards: int, replicas: int) -> list[list[PlacedNode]]:
    """Return the shards after all steps, none of which may leave one with too few copies."""
    state = {node.id: node for node in nodes}
    masters = choose_masters(nodes, shards)

    def count_running() -> Counter[str]:
        return Counter(n.master or n.id for n in state.values() if n.is_up)

    before = count_running()
    for step in plan_attachments(nodes, masters, replicas):
        assert step.master in masters
        assert state[step.node].is_up
        assert not state[step.node].slots
        state[step.node] = replace(state[step.node], master=step.master)
        now = count_running()
        assert all(now[master] >= min(before[master], replicas + 1) for master in masters)
    return [[n for n in state.values() if master in (n.id, n.master)] for master in masters]


def list_domains(shards: Sequence[Sequence[PlacedNode]]) -> list[list[str]]:
    return [sorted({node.domain for node in shard}) for shard in shards]
