"""Describes what has changed between two surveys, with one line for each event."""

from __future__ import annotations

import datetime as dt
from typing import Final

from sentrio.cluster.operator.observer.survey import (
    CONNECTING,
    OK,
    NodeStatus,
    ServerRole,
    Severity,
    Survey,
)
from sentrio.node.telemetry.readiness import LINK_DOWN

RECENT: Final = dt.timedelta(seconds=5)
"""For this long after a failover, its consequences are not reported as separate events."""


def compare(before: Survey, after: Survey, now: dt.datetime) -> list[tuple[str, Severity]]:
    """Describe what has changed between two :class:`Survey` snapshots, except for statistics."""
    events: list[tuple[str, Severity]] = []
    promoted = {failover.new for failover in after.failovers if now - failover.at < RECENT}
    changes: dict[tuple[str, Severity], list[NodeStatus]] = {}
    old = {node.address: node for node in before.all()}
    for node in after.all():
        was = old.pop(node.address, None)
        if was is None:
            if node.role not in (ServerRole.SENTINEL, ServerRole.ROUTER, ServerRole.UNKNOWN):
                events.append((f"{node.address} joined as {_describe(node)}", Severity.GOOD))
            continue
        is_new = was.state == CONNECTING and node.state == OK
        # Skip exits and restarts of supervised processes, since `sentrio up` reports them itself.
        is_reported = node.ended or (was.ended and not node.is_reachable)
        is_known = is_new or is_reported or _is_orphaned(node, was, after)
        if node.state != was.state and not is_known:
            changes.setdefault((node.state, node.level), []).append(node)
        if str(node.address) in promoted or not node.is_reachable or not was.is_reachable:
            continue
        if node.role is not was.role:
            events.append((f"{node.address} is now {_describe(node)}", Severity.GOOD))
        elif node.master != was.master:
            events.append((f"{node.address} now follows {node.master}", Severity.GOOD))
        elif node.slots != was.slots and node.role is ServerRole.MASTER:
            slots, then = node.slots.bit_count(), was.slots.bit_count()
            events.append((f"{node.address} now has {slots} slots, {then} before", Severity.GOOD))
    for (state, level), nodes in changes.items():
        others = f" and {len(nodes) - 1} more" if len(nodes) > 1 else ""
        events.append((f"{nodes[0].address}{others}: {state}", level))
    events += [(f"{address} left", Severity.GOOD) for address in sorted(old)]
    return events


def _is_orphaned(node: NodeStatus, was: NodeStatus, after: Survey) -> bool:
    """Return whether a replica's link went down or came back only because its master failed."""
    if LINK_DOWN not in (node.state, was.state):
        return False
    master = None if was.master is None else after.find(was.master)
    return master is not None and not master.is_reachable


def _describe(node: NodeStatus) -> str:
    if node.role is ServerRole.MASTER:
        return f"a master with {node.slots.bit_count()} slots" if node.slots else "a master"
    return f"a replica of {node.master}"
