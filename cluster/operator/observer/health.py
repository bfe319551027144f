"""A deployment's overall health, as `status`, `top`, `cluster check` and the console show it.

It follows from what the servers report now, so that all these programs agree, however long each
has been watching. A survey's failovers, events and durations of silence take no part in it.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from sentrio.cluster.operator.model.guarantees import ASYNCHRONOUS, REPLICAS
from sentrio.cluster.operator.model.remedies import explain_lost_host, explain_lost_shard
from sentrio.cluster.operator.observer.obstacles import TAKEOVER_EXPECTED
from sentrio.cluster.operator.observer.survey import (
    CONNECTING,
    JOINING,
    NodeStatus,
    ServerRole,
    Severity,
    Survey,
)
from sentrio.node.protocol.peer_version import UPGRADE_STEP
from sentrio.node.protocol.slots import SLOTS
from sentrio.node.telemetry.readiness import (
    FULL_RESYNC,
    LINK_DOWN,
    LOADING,
    WARMING_UP,
)

HEALTHY: Final = "Healthy"
DEGRADED: Final = "Degraded"
NO_FAILOVER: Final = "No failover"
DOWN: Final = "Down"

# The advice for the operator, by server state. `_explain` handles servers that are down or silent.
REMEDIES: Final = {
    JOINING: "It is connecting to its master and the sentinels.",
    LOADING: "It serves again once it has loaded its data.",
    FULL_RESYNC: "It is copying its master's data, and cannot replace it until that is done.",
    WARMING_UP: "It serves keys, and answers searches once it has built its indexes.",
    LINK_DOWN: "Check that its master is running, and accepts its password.",
    "behind": "It waits for a replica that may have newer data to take over.",
    "starting": "It is waiting for the sentinels. Check that most of them are running.",
    "stalled": "It cannot reach most of the sentinels. Check them, and the network between.",
    "deposed": "It cannot prove that it has all writes, so it does not act as the master.",
    "read-only": "It refuses writes until it has enough replicas in sync. Start them.",
    "no writes": (
        "It has fewer replicas than `min-replicas-to-write`. Start them, or lower that setting. "
        "`sentrio migrate` raises it to fence its source."
    ),
    "cluster down": "It sees slots without a master, or cannot reach most masters.",
    "saving fails": "Check its log, and the free space on its disk.",
    "busy": "A script blocks it. Send it SCRIPT KILL or FUNCTION KILL.",
    "failing over": "It is replacing a master.",
    "master down": "It cannot reach a master.",
    "wrong password": "It refuses the password that this program was given.",
    "no permission": "Allow this program's user to run INFO and CLUSTER.",
}


class Problem(NamedTuple):
    """Something that is wrong, and what to do about it."""

    level: Severity
    text: str
    remedy: str = ""

    def __str__(self) -> str:
        return f"{self.text}. {self.remedy}" if self.remedy else self.text


class Health(NamedTuple):
    """A deployment's health: a verdict such as `Healthy`, a summary, and problems (worst first)."""

    word: str
    level: Severity
    summary: str
    problems: list[Problem]

    def as_json(self) -> dict[str, Any]:
        """Return the verdict for `--json`."""
        problems = list(map(str, self.problems))
        return {"state": self.word, "healthy": self.word == HEALTHY, "problems": problems}


def assess(survey: Survey) -> Health:
    """Return the health of a deployment."""
    if not survey.nodes:
        return Health("Connecting", Severity.TRANSIENT, "Waiting for the servers to answer.", [])
    # A first reply that is still on its way says nothing about the server.
    faulty = [s for s in survey.all() if s.level is not Severity.GOOD and s.state != CONNECTING]
    stuck = {address for address, text in survey.predictions.items() if text != TAKEOVER_EXPECTED}
    # The outages that need an operator come first, because `status` shows only a few problems.
    problems = [
        *_explain_version_conflict(survey),
        *(Problem(Severity.BAD, text) for text in survey.outages),
        *_explain_ownerless_slots(survey),
        *(_explain(each, survey) for each in faulty if each.address in stuck),
        *_explain_in_doubt(survey),
        *(Problem(Severity.BAD, text) for text in survey.obstacles),
        *(_explain(each, survey) for each in faulty if each.address not in stuck),
    ]
    problems.sort(key=lambda problem: -problem.level)
    problems += [
        Problem(Severity.TRANSIENT, f"Master {address}: nearly full, while others have room", text)
        for address, text in survey.overfull.items()
    ]
    problems += [
        Problem(Severity.TRANSIENT, f"Replica {node.address}: not in sync", "It is catching up.")
        for node in survey.nodes
        if node.is_catching_up
    ]
    problems += [
        Problem(Severity.TRANSIENT, text) for text in survey.warnings if text not in survey.outages
    ]
    slots = survey.uncovered
    masters = [master for master in survey.masters if master.slots or not survey.is_cluster]
    bad_states = {master.state for master in masters if master.level is Severity.BAD}
    if bad_states == {"saving fails"} and not (slots or survey.outages):
        return Health(
            DOWN, Severity.BAD, "All keys can be read, but a master cannot save writes.", problems
        )
    if slots or not masters or survey.outages or bad_states:
        summary = f"{slots:,} slots have no master." if slots else "A master does not serve."
        return Health(DOWN, Severity.BAD, f"{summary} Some keys are unavailable.", problems)
    is_starting = any(master.state in (LOADING, "starting") for master in masters)
    service = "A master does not serve yet, and" if is_starting else "All keys are served, but"
    if any(master.in_doubt for master in masters):
        service = "Some keys are locked, and"
    if survey.obstacles:
        summary = f"{service} a failover could not succeed right now."
        return Health(NO_FAILOVER, Severity.BAD, summary, problems)
    if problems:
        summary = f"{service} something needs attention."
        return Health(DEGRADED, Severity.TRANSIENT, summary, problems)
    guarantees = {master.guarantee for master in survey.masters} - {""}
    summary = "All servers are up."
    if guarantees == {REPLICAS}:
        summary += " Any master can fail without losing an acknowledged write."
    elif ASYNCHRONOUS in guarantees and len(survey.nodes) > len(survey.masters):
        summary += " Replication is asynchronous, so a failover may lose the latest writes."
    if zone := survey.sole_zone:
        summary += f" All nodes are in the zone {zone}, whose loss is not covered."
    return Health(HEALTHY, Severity.GOOD, summary, [])


def _explain_version_conflict(survey: Survey) -> list[Problem]:
    """Report servers that refuse each other. Most other problems then follow from that."""
    conflict = survey.version_conflict
    return [Problem(Severity.BAD, conflict, UPGRADE_STEP)] if conflict else []


def _explain_ownerless_slots(survey: Survey) -> list[Problem]:
    """Report slots that are unassigned, or whose master's address another node has taken."""
    count = SLOTS - sum(node.slots.bit_count() for node in survey.nodes)
    entries = [master.address for master in survey.masters if master.is_reachable and master.slots]
    if count <= 0 or not entries:
        return []
    text = f"{count:,} slots belong to no node with a known address"
    return [Problem(Severity.BAD, text, explain_lost_shard(entries[0]))]


def _explain_in_doubt(survey: Survey) -> list[Problem]:
    """Report the transactions in doubt, and the shards that they wait for."""
    counts = [f"{node.in_doubt:,} on {node.address}" for node in survey.nodes if node.in_doubt]
    if not counts:
        return []
    owners = [
        next((node for node in survey.nodes if node.slots >> slot & 1), None)
        for slot in {slot for node in survey.nodes for slot in node.awaited_slots}
    ]
    # While its router is still waiting, a master has not asked even the shards that are well.
    faulty = [node for node in owners if node is None or node.level is not Severity.GOOD]
    names = {
        f"the shard of {node.address}" if node else "a lost shard" for node in faulty or owners
    }
    text = f"Transactions in doubt ({', '.join(counts)}) wait for {' and '.join(sorted(names))}"
    remedy = (
        "Their keys stay locked until that shard serves again, or you accept its loss."
        if faulty
        else "If this lasts, check that the masters reach each other, and their masterauth."
    )
    return [Problem(Severity.BAD, text, remedy)]


def _explain(server: NodeStatus, survey: Survey) -> Problem:
    name = f"{(server.role.value or 'node').capitalize()} {server.address}"
    text = f"{name}: {server.state} {server.detail}".strip()
    if not server.is_reachable:
        text = f"{name}: {'down' if server.ended else server.state}"
    if server.state in REMEDIES:
        return Problem(server.level, text, REMEDIES[server.state])
    remedy = "Start it again."
    if start := survey.start_commands.get(server.address):
        remedy = f"Start it again with `{start}`."
    elif server.state == "no answer":
        remedy = "Check its host, the network, and whether a slow command blocks it."
    if server.address in survey.predictions:
        remedy += f" {survey.predictions[server.address]}"
    elif server.role is ServerRole.UNKNOWN and server.master and survey.is_cluster:
        remedy = f"{server.master} has taken over. {remedy} It will rejoin as a replica."
    entries = [master.address for master in survey.masters if master.is_reachable]
    # While a shard is down, an absent node may have the only good copy of its keys.
    is_spare = not (server.slots or survey.uncovered or survey.outages)
    if survey.is_deployed and is_spare:
        remedy += f" {explain_lost_host(server.address.host)}"
    elif survey.is_cluster and server.is_node and is_spare and entries:
        command = f"sentrio cluster del-node {entries[0]} {server.address}"
        remedy += f" If it is gone for good: `{command}`"
    return Problem(server.level, text, remedy)
