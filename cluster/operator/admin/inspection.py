"""Commands that inspect all nodes or send all of them a command.

These are `check`, `info`, `nodes`, `call` and `set-timeout`.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Any, Final

from sentrio.cluster.operator.admin.membership import describe_line, describe_members
from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.cli.replies import format_reply
from sentrio.cluster.operator.model.diagnosis import (
    blocking,
    diagnose,
    diagnose_guarantees,
    diagnose_replicas,
)
from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.model.inventory import take_inventory
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.ranges import format_ranges
from sentrio.cluster.operator.model.risks import diagnose_risks
from sentrio.cluster.operator.model.routers import diagnose_routers, fetch_routers
from sentrio.cluster.operator.model.sentinels import (
    ReportedCluster,
    diagnose_sentinel,
    fetch_sentinel_view,
    list_shards,
)
from sentrio.cluster.operator.model.topology import Topology
from sentrio.cluster.operator.model.users import diagnose_users
from sentrio.cluster.operator.observer.health import HEALTHY, assess
from sentrio.cluster.operator.observer.observer import DeploymentObserver, observe_once
from sentrio.cluster.operator.observer.survey import Severity
from sentrio.cluster.operator.resharding.fixing import settle, show_findings
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.topology import NodeLine
from sentrio.node.protocol.slots import SLOTS

MIN_NODE_TIMEOUT_MS: Final = 100
"""The lowest `cluster-node-timeout` that `set-timeout` accepts."""
HANDOVER_SECONDS: Final = 1.0
"""How long `check` waits for the nodes to agree, because a router may just have moved a slot."""


@dataclass(frozen=True, slots=True)
class CheckRequest:
    """The options of `check`.

    ``strays`` also counts keys on nodes that do not own their slots, ``strict`` treats warnings as
    problems, ``ignored`` has kinds of warnings to leave out, and ``sentinel`` is a sentinel whose
    view is compared with the nodes'.
    """

    strays: bool
    strict: bool
    ignored: Collection[str]
    sentinel: Address | None


async def check(
    pool: NodePool, observer: DeploymentObserver, request: CheckRequest, display: Display
) -> tuple[Any, bool]:
    """Print all findings and the verdict. Return the `--json` result, and whether it passed."""
    document, ok = await examine(pool, request, display)
    await observer.enter()
    survey = await observe_once(observer)
    health = assess(survey)
    for text in survey.obstacles:
        display.bad(text)
    for text in survey.skews:
        display.warn(text)
    say = (display.good, display.warn, display.bad)[health.level]
    for problem in health.problems:
        if problem.remedy:
            say(str(problem))
    say(f"{health.word}: {health.summary}")
    ok = ok and (health.word == HEALTHY if request.strict else health.level is not Severity.BAD)
    return {"ok": ok, **health.as_json(), **document}, ok


async def examine(pool: NodePool, request: CheckRequest, display: Display) -> tuple[Any, bool]:
    """Print the findings. Return the result for `--json`, and whether the check passed."""
    topology = await settle(pool, HANDOVER_SECONDS)
    show_nodes(topology, display)
    masters = [master for master in topology.masters() if master.me.slots]
    display.table(["shard of", "guarantee"], [[m.address, m.sync.describe()] for m in masters])
    found = diagnose(topology, await pool.find_strays(topology) if request.strays else None)
    found += diagnose_replicas(topology) + diagnose_guarantees(topology)
    routers = await fetch_routers(pool, [member.address for member in topology.in_order()])
    if routers:
        display.table(["router", "state"], [list(each.as_json().values()) for each in routers])
    found += diagnose_routers(routers)
    monitored = await show_monitored(pool, request.sentinel, topology, display)
    if monitored is not None:
        found += diagnose_sentinel(monitored, topology)
    inventory = await take_inventory(pool, topology, routers, request.sentinel)
    if not all(node.settings for node in inventory.nodes):
        display.say("Not all settings were checked, since nodes have refused CONFIG GET.")
    found += [
        risk for risk in diagnose_risks(topology, inventory) if risk.kind not in request.ignored
    ]
    show_findings(found, display)
    for finding in diagnose_users(inventory.users):
        if not finding.is_risk:
            display.say(finding.text)
    if topology.agreed():
        display.good("All nodes agree on the slots")
    if not topology.open_slots():
        display.good("No slot is open")
    if not topology.uncovered():
        display.good(f"All {SLOTS} slots are covered")
    ok = not (found if request.strict else blocking(found))
    document = {
        "findings": [finding.as_json() for finding in found],
        "nodes": describe_members(topology.in_order()),
        "shards": [
            {"master": master.id, "address": str(master.address), **master.sync.as_json()}
            for master in masters
        ],
        "routers": [router.as_json() for router in routers],
        "sentinel": monitored.as_json() if monitored is not None else None,
    }
    return document, ok


async def show_monitored(
    pool: NodePool, sentinel: Address | None, topology: Topology, display: Display
) -> ReportedCluster | None:
    """Show the view of ``sentinel``, if one is given. Raises Unreachable, Refused."""
    if sentinel is None:
        return None
    monitored = await fetch_sentinel_view(pool, sentinel, topology)
    others = f"{monitored.others} other sentinels, quorum {monitored.quorum}"
    title = f"Cluster {monitored.name} according to the sentinel {sentinel} ({others})"
    display.table(*list_shards(monitored), title)
    return monitored


def show_nodes(topology: Topology, display: Display) -> None:
    """Print a table of all nodes, with each master followed by its replicas."""
    rows: list[list[object]] = []
    for member in topology.in_order():
        me = member.me
        role = "master" if me.is_master else "  replica"
        of = "" if me.is_master else topology.name(me.master)
        slots = format_ranges(me.slot_set, 4) if me.is_master else ""
        rows.append(
            [
                member.address,
                role,
                member.keys,
                me.slots.bit_count(),
                slots,
                of,
                me.epoch,
                member.id,
            ]
        )
    for node_id, line in topology.absent.items():
        role = "master" if line.is_master else "  replica"
        state = "unreachable"
        rows.append(
            [
                line.address,
                role,
                state,
                line.slots.bit_count(),
                format_ranges(line.slot_set, 4),
                topology.name(line.master) if line.master else "",
                line.epoch,
                node_id,
            ]
        )
    display.table(["node", "role", "keys#", "slots#", "ranges", "master", "epoch#", "id"], rows)


async def list_nodes(pool: NodePool, display: Display) -> Any:
    """Show all nodes, and why unreachable ones do not answer."""
    topology = await pool.survey()
    show_nodes(topology, display)
    absent = [_describe_absent(line, topology) for line in topology.absent.values()]
    for node in absent:
        display.warn(f"{node['id'][:8]}: {node['reason']}")
    return {"nodes": describe_members(topology.in_order()), "unreachable": absent}


def _describe_absent(line: NodeLine, topology: Topology) -> dict[str, Any]:
    return {
        **describe_line(line),
        "flags": sorted(line.flags - {"noflags"}),
        "reason": topology.reasons.get(line.id, ""),
    }


async def show_info(pool: NodePool, sentinel: Address | None, display: Display) -> Any:
    """Show the keys, slots and replicas of each master, and a sentinel's view if one is given."""
    topology = await pool.survey()
    masters = topology.masters()
    keys = sum(master.keys for master in masters)
    slots = sum(master.me.slots.bit_count() for master in masters)
    rows: list[list[object]] = []
    described = []
    for master in masters:
        replicas = topology.replicas_of(master.id)
        rows.append([master.name, master.keys, master.me.slots.bit_count(), len(replicas)])
        described.append(
            {
                "id": master.id,
                "address": str(master.address),
                "keys": master.keys,
                "slots_count": master.me.slots.bit_count(),
                "replicas": [replica.id for replica in replicas],
            }
        )
    display.table(["master", "keys#", "slots#", "replicas#"], rows)
    average = keys / slots if slots else 0.0
    display.say(f"{keys} keys in {len(masters)} masters, {average:.2f} keys per slot on average")
    monitored = await show_monitored(pool, sentinel, topology, display)
    return {
        "keys": keys,
        "masters": described,
        "keys_per_slot": round(average, 2),
        "sentinel": monitored.as_json() if monitored is not None else None,
    }


async def call_all(
    pool: NodePool, words: Sequence[str], only: str, display: Display
) -> tuple[Any, bool]:
    """Send a command to all nodes. Return the `--json` result, and whether all accepted it.

    ``only`` is empty, `masters` or `replicas`.
    """
    topology = await pool.survey()
    chosen = [
        member
        for member in topology.in_order()
        if not only or member.is_master == (only == "masters")
    ]
    if display.dry_run:
        for member in chosen:
            display.say(f"{member.name}: {' '.join(words)}")
        return {"nodes": [member.id for member in chosen]}, True
    answers = await pool.broadcast(chosen, [list(words)])
    replies = []
    ok = True
    for member in chosen:
        answer = answers[member.id]
        reply = answer if isinstance(answer, Unreachable) else answer[0]
        failed = isinstance(reply, Unreachable | ErrorReply)
        ok = ok and not failed
        display.say(f"{member.address}: {format_reply(reply, [*map(os.fsencode, words)])}")
        replies.append(
            {
                "id": member.id,
                "address": str(member.address),
                "error" if failed else "reply": plain_reply(reply),
            }
        )
    return {"command": list(words), "replies": replies}, ok


def plain_reply(reply: Reply | Unreachable) -> Any:
    """Convert a reply to values that JSON can hold."""
    if isinstance(reply, ErrorReply | Unreachable):
        return str(reply)
    if isinstance(reply, bytes):
        return reply.decode(errors="backslashreplace")
    if isinstance(reply, list):
        return [plain_reply(item) for item in reply]
    return reply


async def set_timeout(pool: NodePool, milliseconds: int, display: Display) -> tuple[Any, bool]:
    """Set `cluster-node-timeout` on all nodes, and persist it with CONFIG REWRITE."""
    if milliseconds < MIN_NODE_TIMEOUT_MS:
        raise Refused(f"cluster-node-timeout must be at least {MIN_NODE_TIMEOUT_MS} milliseconds")
    topology = await pool.survey()
    display.say(f"Setting cluster-node-timeout to {milliseconds} on {len(topology.members)} nodes")
    if display.dry_run:
        return {"nodes": list(topology.members)}, True
    requests = [
        ["CONFIG", "SET", "cluster-node-timeout", str(milliseconds)],
        ["CONFIG", "REWRITE"],
    ]
    answers = await pool.broadcast(topology.in_order(), requests)
    failed: dict[str, str] = {}
    for member in topology.in_order():
        answer = answers[member.id]
        error = answer if isinstance(answer, Unreachable) else answer[0]
        if isinstance(error, Unreachable | ErrorReply):
            failed[member.id] = str(error)
            display.bad(f"{member.name}: {error}")
        elif not isinstance(answer, Unreachable) and isinstance(answer[1], ErrorReply):
            display.warn(f"{member.name}: set, but not saved in its config file: {answer[1].text}")
        else:
            display.good(member.name)
    for node_id in topology.absent:
        failed[node_id] = topology.reasons[node_id]
        display.bad(f"{topology.name(node_id)}: {topology.reasons[node_id]}")
    return {"timeout": milliseconds, "failed": failed}, not failed
