"""A deployment's verdict, as `status`, `top`, `cluster check`, the console and its metrics show it.

Healthy means that an application can read and write every slot now, and that the configured
protections work: replicas, failovers, the files and the archive.

The verdict follows from what the servers report now, so that all these programs agree, however long
each has been watching. A survey's failovers, events and durations of silence take no part in it.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from sentrio.cluster.operator.model.guarantees import ASYNCHRONOUS, REPLICAS
from sentrio.cluster.operator.model.remedies import explain_lost_host, explain_lost_shard
from sentrio.cluster.operator.observer.obstacles import TAKEOVER_EXPECTED
from sentrio.cluster.operator.observer.survey import (
    CONNECTING,
    JOINING,
    MASTER_DOWN,
    READS_TOO,
    TOO_MANY_CLIENTS,
    NodeStatus,
    ServerRole,
    Severity,
    Survey,
)
from sentrio.node.protocol.peer_version import UPGRADE_STEP
from sentrio.node.protocol.slots import SLOTS
from sentrio.node.telemetry.readiness import (
    CLUSTER_DOWN,
    CUT_OFF,
    DISK_NEARLY_FULL,
    DISK_STALLED,
    FULL_RESYNC,
    LINK_DOWN,
    LOADING,
    MEMORY_FULL,
    PAUSED,
    REWRITES_FAIL,
    SAVING_FAILS,
    SNAPSHOTS_FAIL,
    WARMING_UP,
)

CONNECTING_WORD: Final = "Connecting"
HEALTHY: Final = "Healthy"
DEGRADED: Final = "Degraded"
NO_FAILOVER: Final = "No failover"
DOWN: Final = "Down"

MAX_ARCHIVE_AGE_SECONDS: Final = 60  # the same threshold as the alert ArchiveBehind
MAX_ARCHIVER_SILENCE_SECONDS: Final = 15
READ_ONLY_STATES: Final = frozenset((SAVING_FAILS, MEMORY_FULL, PAUSED, "no writes", "read-only"))

# The advice for the operator, by server state. `_explain` handles servers that are down or silent.
REMEDIES: Final = {
    JOINING: "It is connecting to its master and the sentinels.",
    LOADING: "It serves again once it has loaded its data.",
    FULL_RESYNC: "It is copying its master's data, and cannot replace it until that is done.",
    WARMING_UP: "It serves keys, and answers searches once it has built its indexes.",
    LINK_DOWN: "Check that its master is running, and accepts its password.",
    "behind": "It waits for a replica that may have newer data to take over.",
    "starting": "It is waiting for the sentinels. Check that most of them are running.",
    "stalled": "It cannot confirm writes. Check its replicas and the sentinels.",
    "deposed": "It cannot prove that it has all writes, so it does not act as the master.",
    "read-only": "It refuses writes until it has enough replicas in sync. Start them.",
    "no writes": (
        "It has fewer replicas than `min-replicas-to-write`. Start them, or lower that setting. "
        "`sentrio migrate` raises it to fence its source."
    ),
    CLUSTER_DOWN: "It sees slots without a master, or cannot reach most masters.",
    SAVING_FAILS: (
        "Check its log, and the free space on its disk. If its folder was deleted, its memory "
        "may have the only copy: create the folder again, and send it BGREWRITEAOF."
    ),
    TOO_MANY_CLIENTS: "It refuses new connections. Raise `maxclients`, or close some.",
    DISK_STALLED: "An fsync does not end. Check its disk.",
    MEMORY_FULL: "It refuses writes. Raise `maxmemory`, delete keys, or add a shard.",
    PAUSED: "A client has paused its writes. Send CLIENT UNPAUSE to it, or to a router.",
    SNAPSHOTS_FAIL: "Check its log and its disk, and then send it BGSAVE.",
    REWRITES_FAIL: "Its append-only file keeps growing. Check its log and its disk.",
    DISK_NEARLY_FULL: "Its next rewrite or snapshot may not fit. Free some space.",
    "busy": "A script blocks it. Send it SCRIPT KILL or FUNCTION KILL.",
    "failing over": "It is replacing a master.",
    CUT_OFF: "It cannot reach all masters. Check the network between, and its log.",
    MASTER_DOWN: "It cannot reach a master.",
    "wrong password": "It refuses the password that this program was given.",
    "no permission": "Allow this program's user to run INFO and CLUSTER.",
}


class Problem(NamedTuple):
    """Something that is wrong, and what to do about it.

    ``allows_restart`` says that servers can be restarted in turn all the same, which may cure it.
    """

    level: Severity
    text: str
    remedy: str = ""
    allows_restart: bool = False

    def __str__(self) -> str:
        return f"{self.text}. {self.remedy}" if self.remedy else self.text


class Health(NamedTuple):
    """A deployment's health: a verdict such as `Healthy`, a summary, and problems (worst first)."""

    word: str
    level: Severity
    summary: str
    problems: list[Problem]

    @property
    def is_restart_safe(self) -> bool:
        """Whether servers can be restarted one at a time, as in an upgrade."""
        return self.word != CONNECTING_WORD and all(each.allows_restart for each in self.problems)

    def as_json(self) -> dict[str, Any]:
        """Return the verdict for `--json`."""
        problems = list(map(str, self.problems))
        return {
            "state": self.word,
            "healthy": self.word == HEALTHY,
            "restart_safe": self.is_restart_safe,
            "problems": problems,
        }


def assess(survey: Survey) -> Health:
    """Return the health of a deployment."""
    if not survey.nodes:
        return Health(CONNECTING_WORD, Severity.TRANSIENT, "Waiting for the servers to answer.", [])
    problems = _list_problems(survey)
    if outage := _describe_outage(survey):
        # Slots that a failover has not reached yet may have no server to blame.
        return Health(DOWN, Severity.BAD, outage, problems or [Problem(Severity.BAD, outage)])
    if survey.obstacles:
        summary = "All keys are served, but a failover could not succeed right now."
        return Health(NO_FAILOVER, Severity.BAD, summary, problems)
    if problems:
        summary = "All keys are served, but something needs attention."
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


def _describe_outage(survey: Survey) -> str:
    """Return what an application cannot do now, or "" if it can read and write every key."""
    masters = [master for master in survey.masters if master.slots or not survey.is_cluster]
    states = {master.state for master in masters if master.level is Severity.BAD}
    if slots := survey.uncovered:
        return f"{slots:,} slots have no master. Some keys are unavailable."
    is_paused = any(master.detail == READS_TOO for master in masters)
    if not masters or survey.outages or states - READ_ONLY_STATES or is_paused:
        return "A master does not serve. Some keys are unavailable."
    if any(master.state in (LOADING, "starting") for master in masters):
        return "A master does not serve yet. Some keys are unavailable."
    if _lacks_router(survey):
        return "No router works. Only clients that connect to the nodes are served."
    if {router.state for router in survey.routers if router.is_sound} == {TOO_MANY_CLIENTS}:
        return "No router accepts new connections."
    if any(master.in_doubt for master in masters):
        return "Some keys are locked by transactions in doubt."
    return "All keys can be read, but some cannot be written." if states else ""


def _lacks_router(survey: Survey) -> bool:
    is_expected = survey.expects_router or bool(survey.routers)
    return is_expected and not any(router.is_sound for router in survey.routers)


def _list_problems(survey: Survey) -> list[Problem]:
    """Return all problems. Those that need an operator come first, since `status` shows few."""
    # A first reply that is still on its way says nothing about the server.
    faulty = [s for s in survey.all() if s.level is not Severity.GOOD and s.state != CONNECTING]
    faulty = [server for server in faulty if not _is_echo(server, survey)]
    stuck = {address for address, text in survey.predictions.items() if text != TAKEOVER_EXPECTED}
    problems = [
        *_explain_version_conflict(survey),
        *(Problem(Severity.BAD, text) for text in survey.outages),
        *_explain_ownerless_slots(survey),
        *(_explain(each, survey) for each in faulty if each.address in stuck),
        *_explain_in_doubt(survey),
        *_explain_missing_router(survey),
        *(Problem(Severity.BAD, text) for text in survey.obstacles),
        *(_explain(each, survey) for each in faulty if each.address not in stuck),
        *_explain_archive(survey),
    ]
    problems.sort(key=lambda problem: -problem.level)
    full = {each.address for each in faulty if each.state == MEMORY_FULL}
    problems += [
        Problem(
            Severity.TRANSIENT,
            f"Master {address}: nearly full, while others have room",
            text,
            allows_restart=True,
        )
        for address, text in survey.overfull.items()
        if address not in full
    ]
    problems += [
        Problem(Severity.TRANSIENT, f"Replica {node.address}: not in sync", "It is catching up.")
        for node in survey.nodes
        if node.is_catching_up
    ]
    said = {*survey.outages, *survey.echoes}
    return problems + [
        Problem(Severity.TRANSIENT, text) for text in survey.warnings if text not in said
    ]


def _is_echo(server: NodeStatus, survey: Survey) -> bool:
    """Return whether a server is well, and only reports the fault of a master."""
    failed = [m.address for m in survey.masters if not m.is_sound and m.state != CLUSTER_DOWN]
    if server.state == LINK_DOWN:
        master = None if server.master is None else survey.find(server.master)
        return master is not None and master.address in failed and not master.is_reachable
    return server.state in (CLUSTER_DOWN, MASTER_DOWN) and bool(failed)


def _explain_missing_router(survey: Survey) -> list[Problem]:
    """Report a router that has been down since before the nodes started, and so has no address."""
    if survey.routers or not survey.expects_router:
        return []
    command = f"sentrio cluster call {survey.nodes[0].address} CLUSTER ROUTERS FORGET"
    text = "Router: none has connected since the nodes started"
    remedy = f"Start one. If the cluster needs none: `{command}`"
    return [Problem(Severity.BAD, text, remedy, allows_restart=True)]


def _explain_archive(survey: Survey) -> list[Problem]:
    """Report an archiver that is down, or an archive that lacks the latest writes."""
    age, witness = survey.archive_age, survey.archive_witness
    if age is None or witness is None:
        return []
    remedy = witness.archive_error or "If this lasts, the archiver's log says why."
    if witness.archiver_silent > MAX_ARCHIVER_SILENCE_SECONDS:
        text = f"Archiver: silent for {witness.archiver_silent:,} s"
        remedy = (
            "Start it again, or read its log. If you no longer want an archive, send CONFIG "
            "RESETSTAT to all nodes."
        )
    elif age > MAX_ARCHIVE_AGE_SECONDS:
        text = f"Archive: lacks the writes of the last {age:,} s"
    elif age < 0:
        text = "Archive: nothing can be restored yet"
    else:
        return []
    return [Problem(Severity.TRANSIENT, text, remedy, allows_restart=True)]


def _explain_version_conflict(survey: Survey) -> list[Problem]:
    """Report servers that refuse each other. Most other problems then follow from that."""
    conflict = survey.version_conflict
    return [Problem(Severity.BAD, conflict, UPGRADE_STEP)] if conflict else []


def _explain_ownerless_slots(survey: Survey) -> list[Problem]:
    """Report slots that are unassigned, or whose master's address another node has taken."""
    count = SLOTS - sum(node.slots.bit_count() for node in survey.nodes) - survey.missing_slots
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
    faulty = [node for node in owners if node is None or not node.is_sound]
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
        remedy = REMEDIES[server.state]
        if server.state == MEMORY_FULL and server.address in survey.overfull:
            remedy = f"It refuses writes, while others have room. {survey.overfull[server.address]}"
        return Problem(server.level, text, remedy, allows_restart=server.is_sound)
    remedy = "Start it again."
    if server.role is ServerRole.ROUTER and not server.ended:
        remedy = "Start it again. If it is running, it is frozen, or reaches no node."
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
