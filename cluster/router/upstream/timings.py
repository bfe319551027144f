"""Adds the durations that nodes report (`cluster/managed/timings.py`) to the clients' commands."""

# Compiled by mypyc.
from __future__ import annotations

from sentrio.cluster.managed.timings import cut_argument
from sentrio.cluster.router.encoded import read_items, read_number, read_text
from sentrio.node.engine.forwarded import ForwardedCall


def add_timing(calls: list[ForwardedCall], wire: bytes) -> None:
    """Add a node's report to the one among ``calls`` and their queued commands that fits best.

    A step that the router has derived from a command has another name, but one of its keys. Equal
    commands take one report each.
    """
    items = read_items(wire)
    duration_ns, name, argument = read_number(items[1]), read_text(items[2]), read_text(items[3])
    best_rank = -1
    best: list[ForwardedCall] = []
    for outer in calls:
        for call in outer.queued or [outer]:
            if call.command.name == name and cut_argument(call.argv) == argument:
                rank = 2 if call.node_ns else 3
            else:
                rank = int(argument in call.argv)
            if rank > best_rank:
                best_rank, best = rank, [call] if call is outer else [call, outer]
    for call in best:
        call.spent_ns += duration_ns
        call.node_ns += duration_ns
