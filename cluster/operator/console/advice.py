"""Says in plain words whether a deployment is well, and what to do if it is not."""

from __future__ import annotations

from typing import Final, NamedTuple

from sentrio.cluster.operator.deployment.guarantees import ASYNCHRONOUS, REPLICAS
from sentrio.cluster.operator.observer.survey import (
    CONNECTING,
    LINK_DOWN,
    NodeStatus,
    ServerRole,
    Severity,
    Survey,
)

# By the state of a server that answers.
REMEDIES: Final = {
    CONNECTING: "The console is waiting for its first reply.",
    "loading": "It serves again once it has loaded its data.",
    "full resync": "It is copying its master's data, and cannot replace it until that is done.",
    LINK_DOWN: "Check that its master is running, and that masterauth is right.",
    "starting": "It is waiting for the sentinels. Check that most of them are running.",
    "stalled": "It cannot reach most of the sentinels. Check them, and the network between.",
    "deposed": "It has been replaced. The sentinels will make it a replica.",
    "read-only": "It refuses writes until it has enough replicas in sync. Start them.",
    "cluster down": "It sees slots without a master, or cannot reach most masters.",
    "saving fails": "Check its log, and the free space on its disk.",
    "busy": "A script blocks it. Send it SCRIPT KILL or FUNCTION KILL.",
    "failing over": "It is replacing a master.",
    "master down": "It will replace the master if most sentinels agree, and a replica is fit.",
    "wrong password": "Restart the console with the current password.",
    "no permission": "Allow the console's user to run INFO and CLUSTER.",
}


class Problem(NamedTuple):
    """Something that is wrong, and what to do about it."""

    level: Severity
    text: str
    remedy: str = ""


class Health(NamedTuple):
    """The state in one word, a sentence that explains it, and the problems, the worst first."""

    word: str
    level: Severity
    summary: str
    problems: list[Problem]


def assess(survey: Survey) -> Health:
    """Return the health of a deployment."""
    if not survey.nodes:
        return Health("Connecting", Severity.TRANSIENT, "Waiting for the servers to answer.", [])
    problems = [_explain(each, survey) for each in survey.all() if each.level is not Severity.GOOD]
    problems.sort(key=lambda problem: -problem.level)
    problems += [
        Problem(Severity.TRANSIENT, f"Replica {node.address}: not in sync", "It is catching up.")
        for node in survey.nodes
        if node.is_catching_up
    ]
    problems += [Problem(Severity.TRANSIENT, text) for text in survey.warnings]
    if survey.is_down:
        slots = survey.uncovered
        summary = f"{slots:,} slots have no master." if slots else "A master does not serve."
        return Health("Down", Severity.BAD, f"{summary} Some keys are unavailable.", problems)
    if problems:
        summary = "All keys are served, but something needs attention."
        return Health("Degraded", Severity.TRANSIENT, summary, problems)
    guarantees = {master.guarantee for master in survey.masters} - {""}
    summary = "All servers are up."
    if guarantees == {REPLICAS}:
        summary += " Any master can fail without losing an acknowledged write."
    elif ASYNCHRONOUS in guarantees and len(survey.nodes) > len(survey.masters):
        summary += " Replication is asynchronous, so a failover may lose the latest writes."
    return Health("Healthy", Severity.GOOD, summary, [])


def _explain(server: NodeStatus, survey: Survey) -> Problem:
    name = f"{(server.role.value or 'node').capitalize()} {server.address}"
    text = f"{name}: {server.state} {server.detail}".strip()
    if server.state in REMEDIES:
        return Problem(server.level, text, REMEDIES[server.state])
    remedy = "Start it again."
    if server.state == "no answer":
        remedy = "Check its host, the network, and whether a slow command blocks it."
    if server.role is ServerRole.UNKNOWN and server.master is not None:
        remedy = f"{server.master} has taken over. {remedy} It will rejoin as a replica."
    elif server.role is ServerRole.MASTER:
        has_heir = any(replica.is_reachable for replica in survey.replicas_of(server.address))
        outlook = "A replica should take over shortly." if has_heir else "No replica can take over."
        remedy = f"{outlook} {remedy}"
    return Problem(server.level, text, remedy)
