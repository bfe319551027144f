"""Finds the problems that `sentrio cluster check` reports.

`sentrio cluster check` compares what all nodes report, shows which guarantee holds for each shard,
and ends with the verdict of `sentrio status`. With `--json`, the result is in `ok`, `findings`,
`nodes` and `shards`. Each finding has a `kind`, a `severity` and a `text`.

These errors give the exit code 1, as do the verdicts Down and No failover:

Kind                               Meaning
---------------------------------  -----------------------------------------------------------------
`uncovered`, `claimed-twice`,      Slots lack one reachable, agreed owner
`disagreement`

`open`                             Slots are migrating or importing

`strays`                           Keys are on the wrong node. Redis 8.4 and later hides these from
                                   `check` and `fix`

`diverged`                         A replica failed to apply its master's commands

`sync-unavailable`,                A shard refuses requests, or waits for an in-sync member
`sync-waiting`

`missing-slots`                    A master lacks the keys of some of its slots, and waits for the
                                   other shards

`stranded-slots`                   A master lacks the keys of some of its slots, which a node that
                                   has left the cluster may have

`no-good-copy`, `lost-voters`      A shard has stopped because of damaged files

`router-down`                      A router is down. This is only a warning while another is up

Warnings affect the exit code only with `--strict`:

Kind                        Meaning
--------------------------  ------------------------------------------------------------------------
`unreachable`, `link-down`  A node does not respond, or a replica is disconnected or still syncing

`roles`                     Some nodes do not know a node, or list it in another role than it does
                            itself

`epochs`, `state`           Config epochs conflict, or `cluster_state` is not `ok`

`sole-member`,              A master has no in-sync replica, or gets no response from some sentinels
`sync-voters`

`no-log`,                   A failover would stop writes, because a node has no append-only file and
`no-spare-replica`          is no cache, or because too few replicas would be left

`sync-loss`                 A recovery may have lost writes. CONFIG RESETSTAT on the master clears
                            this

`asynchronous`              A server outside a managed cluster follows one of its masters

`sentinel`                  The sentinel named by `--sentinel` disagrees with the nodes, or reports
                            one as down

A shard's `guarantee` says where its acknowledged writes are: on all in-sync `replicas`, only on the
master's `disk`, or only in the `memory` of a cache. Otherwise it is `no-writes`, or `asynchronous`
if a failover may lose them.

The command also warns of setups that will cause trouble later, mostly by using CONFIG GET.
`--ignore KIND` accepts such a risk:

Kind                   Risk
---------------------  -----------------------------------------------------------------------------
`placement`            A shard or a majority depends on one host or zone, or masters pile up on one
                       host. Hosts are told apart by address, so give containers on one machine the
                       same `availability-zone`

`no-failover`          A master of a plain cluster has no replica that may replace it

`coverage`             In a managed cluster, `cluster-require-full-coverage yes` lets one dead shard
                       stop the others

`persistence`          A node has no append-only file

`password`             A port is unprotected, passwords differ, a change of password is unfinished,
                       or configured users need attention

`settings`, `modules`  Directives or module releases differ between servers

`timeouts`             Timeouts do not fit together

`certificate`          A certificate expires within 14 days

`scrub`                The scrub has found damage within the last week
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final

from sentrio.cluster.operator.model.guarantees import find_sync_problems
from sentrio.cluster.operator.model.ranges import format_ranges
from sentrio.cluster.operator.model.topology import Member, Topology
from sentrio.node.client.topology import NodeLine
from sentrio.node.protocol.slots import SLOTS

UNCOVERED: Final = "uncovered"
OPEN: Final = "open"
DISAGREEMENT: Final = "disagreement"
CLAIMED_TWICE: Final = "claimed-twice"
STRAYS: Final = "strays"
ROLES: Final = "roles"
EPOCHS: Final = "epochs"
UNREACHABLE: Final = "unreachable"
STATE: Final = "state"
DIVERGED: Final = "diverged"
LINK_DOWN: Final = "link-down"

MAX_RANGES_SHOWN: Final = 12
"""The maximum number of slot ranges that one finding lists."""
MAX_NODES_SHOWN: Final = 3


@dataclass(frozen=True, slots=True)
class Finding:
    """A problem of a cluster.

    `sentrio cluster fix` repairs all findings of :func:`diagnose` except warnings.
    """

    kind: str
    text: str
    slots: tuple[int, ...] = ()
    nodes: tuple[str, ...] = ()
    warning: bool = False

    def as_json(self) -> dict[str, Any]:
        """Return the finding for `--json`, with its slots as ranges."""
        fields = asdict(self)
        fields["slots"] = format_ranges(self.slots) if self.slots else ""
        fields["nodes"] = list(self.nodes)
        fields["severity"] = "warning" if fields.pop("warning") else "error"
        return fields


Strays = Mapping[int, Mapping[str, int]]
"""Counts of stray keys by slot and node ID. A stray key is on a node that does not own its slot."""


def diagnose(topology: Topology, strays: Strays | None = None) -> list[Finding]:
    """Return all findings, the most serious first. Pass ``strays`` if keys were counted."""
    return [
        *_find_gaps(topology),
        *_find_double_claims(topology),
        *_find_disagreement(topology),
        *_find_open_slots(topology),
        *_find_strays(topology, strays or {}),
        *_find_absent(topology),
        *_find_wrong_roles(topology),
        *_find_epochs(topology),
        *_find_states(topology),
    ]


def diagnose_views(topology: Topology) -> list[Finding]:
    """Return the findings that explain why the nodes' views have not converged."""
    return [
        *_find_wrong_roles(topology),
        *_find_disagreement(topology),
        *_find_absent(topology),
        *_find_gaps(topology),
        *_find_states(topology),
    ]


def diagnose_replicas(topology: Topology) -> list[Finding]:
    """Return findings about replicas whose data may differ from their master's."""
    return [*_find_diverged(topology), *_find_broken_links(topology)]


def diagnose_guarantees(topology: Topology) -> list[Finding]:
    """Return findings about synchronous replication: errors for outages, and otherwise warnings."""
    members = {member.name: member for member in topology.in_order()}
    masters = {name: each.sync for name, each in members.items() if each.me.slots}
    others = {name: each.sync for name, each in members.items() if not each.me.slots}
    return [
        Finding(each.kind, each.text, nodes=(members[each.node].id,), warning=not each.is_outage)
        for each in find_sync_problems(masters, others)
    ]


def describe_broken_link(replica: Member) -> str:
    """Return the warning for a replica whose link to its master is down."""
    return (
        f"The replica {replica.name} is not connected to its master, and may lack data. Unless it "
        "is still synchronizing, its log says why."
    )


def _find_broken_links(topology: Topology) -> list[Finding]:
    return [
        Finding(LINK_DOWN, describe_broken_link(member), nodes=(member.id,), warning=True)
        for member in topology.members.values()
        if member.is_link_down
    ]


def _find_diverged(topology: Topology) -> list[Finding]:
    return [
        Finding(
            DIVERGED,
            f"{member.failed_commands} commands of its master have failed on {member.name}, so its "
            "data differ and it will not be promoted. Its log names them. It needs a full resync: "
            "send it CONFIG SET propagation-error-behavior resync, then CLIENT KILL TYPE master.",
            nodes=(member.id,),
        )
        for member in topology.members.values()
        if member.failed_commands
    ]


def blocking(findings: list[Finding]) -> list[Finding]:
    """Return the findings that must be fixed before slots move, or nodes join or leave."""
    return [finding for finding in findings if not finding.warning]


def _find_gaps(topology: Topology) -> list[Finding]:
    gaps = topology.uncovered()
    if not gaps:
        return []
    text = f"{len(gaps)} of {SLOTS} slots have no reachable master: "
    return [Finding(UNCOVERED, text + format_ranges(gaps, MAX_RANGES_SHOWN), tuple(sorted(gaps)))]


def _find_double_claims(topology: Topology) -> list[Finding]:
    claims: dict[tuple[str, ...], list[int]] = defaultdict(list)
    for slot, ids in topology.contested().items():
        claims[tuple(ids)].append(slot)
    return [
        Finding(
            CLAIMED_TWICE,
            f"Slots {format_ranges(slots, MAX_RANGES_SHOWN)} are claimed by "
            + " and ".join(topology.name(node_id) for node_id in ids),
            tuple(sorted(slots)),
            ids,
        )
        for ids, slots in claims.items()
    ]


def disputed(topology: Topology) -> dict[int, dict[str, list[str]]]:
    """Return the slots on whose owner the nodes disagree.

    For each such slot, the result maps each reported owner to the IDs of the nodes that report it.
    """
    if topology.agreed():
        return {}
    reports: dict[int, dict[str, list[str]]] = defaultdict(lambda: defaultdict(list))
    for member in topology.members.values():
        table = [""] * SLOTS
        for node_id, line in member.view.lines.items():
            for slot in line.slot_set:
                table[slot] = node_id
        for slot, node_id in enumerate(table):
            reports[slot][node_id].append(member.id)
    return {slot: dict(found) for slot, found in reports.items() if len(found) > 1}


def _find_disagreement(topology: Topology) -> list[Finding]:
    disputes = disputed(topology)
    if not disputes:
        return []
    slots = sorted(disputes)
    said = "; ".join(
        f"{topology.name(owner)} according to {_name_some(topology, reporters)}"
        for owner, reporters in disputes[slots[0]].items()
    )
    ranges = format_ranges(slots, MAX_RANGES_SHOWN)
    text = f"Nodes disagree about the owners of {len(slots)} slots ({ranges})"
    return [Finding(DISAGREEMENT, f"{text}. Slot {slots[0]}: {said}", tuple(slots))]


def _find_wrong_roles(topology: Topology) -> list[Finding]:
    """Return a finding for each node that others lack, or list in another role than its own."""
    found = []
    members = list(topology.in_order())
    for member in members:
        own = _describe_role(topology, member.me)
        viewers: dict[str, list[str]] = defaultdict(list)
        for other in members:
            seen = _describe_role(topology, other.view.lines.get(member.id))
            if seen != own:
                viewers[seen].append(other.id)
        if viewers:
            said = "; ".join(
                f"{seen} according to {_name_some(topology, ids)}" for seen, ids in viewers.items()
            )
            text = f"{member.name} is {own}, but {said}"
            found.append(Finding(ROLES, text, (), (member.id,), warning=True))
    return found


def _describe_role(topology: Topology, line: NodeLine | None) -> str:
    if line is None:
        return "unknown"
    return "a master" if line.is_master else f"a replica of {topology.name(line.master)}"


def _name_some(topology: Topology, ids: Sequence[str]) -> str:
    names = ", ".join(map(topology.name, ids[:MAX_NODES_SHOWN]))
    rest = len(ids) - MAX_NODES_SHOWN
    return f"{names} and {rest} more" if rest > 0 else names


def _find_open_slots(topology: Topology) -> list[Finding]:
    groups: dict[tuple[str, str, str], list[int]] = defaultdict(list)
    for slot, (migrating, importing) in topology.open_slots().items():
        for node_id, other in migrating.items():
            groups["migrating to", node_id, other].append(slot)
        for node_id, other in importing.items():
            groups["importing from", node_id, other].append(slot)
    return [
        Finding(
            OPEN,
            f"Slots {format_ranges(slots, MAX_RANGES_SHOWN)} are open: "
            f"{topology.name(node_id)} is {how} {topology.name(other)}",
            tuple(slots),
            (node_id, other),
        )
        for (how, node_id, other), slots in groups.items()
    ]


def _find_strays(topology: Topology, strays: Strays) -> list[Finding]:
    slots: dict[str, list[int]] = defaultdict(list)
    keys: dict[str, int] = defaultdict(int)
    open_slots = topology.open_slots()
    for slot, counts in strays.items():
        if slot in open_slots:
            continue  # a migrating slot has keys on both its source and its target
        for node_id, count in counts.items():
            slots[node_id].append(slot)
            keys[node_id] += count
    return [
        Finding(
            STRAYS,
            f"{topology.name(node_id)} has {keys[node_id]} keys in slots that it does not own: "
            + format_ranges(slots[node_id], MAX_RANGES_SHOWN),
            tuple(sorted(slots[node_id])),
            (node_id,),
        )
        for node_id in sorted(slots)
    ]


def _find_absent(topology: Topology) -> list[Finding]:
    found = []
    for node_id, line in topology.absent.items():
        role = "master" if line.is_master else "replica"
        has = f" with {line.slots.bit_count()} slots" if line.slots else ""
        reason = topology.reasons.get(node_id, "no answer")
        text = f"The {role} {node_id[:8]}{has} cannot be reached: {reason}"
        found.append(
            Finding(UNREACHABLE, text, tuple(sorted(line.slot_set)), (node_id,), warning=True)
        )
    return found


def _find_epochs(topology: Topology) -> list[Finding]:
    found = []
    by_epoch: dict[int, list[str]] = defaultdict(list)
    for master in topology.masters():
        own = master.me.epoch
        if master.me.slots:
            by_epoch[own].append(master.id)
        others = [
            f"{other.name} reports {other.view.lines[master.id].epoch}"
            for other in topology.members.values()
            if master.id in other.view.lines and other.view.lines[master.id].epoch != own
        ]
        if others:
            text = f"The config epoch of {master.name} is {own}, but " + ", ".join(others[:3])
            found.append(Finding(EPOCHS, text, (), (master.id,), warning=True))
    for epoch, ids in by_epoch.items():
        if len(ids) > 1:
            names = " and ".join(topology.name(node_id) for node_id in ids)
            text = f"{names} have the same config epoch ({epoch})"
            found.append(Finding(EPOCHS, text, (), tuple(ids), warning=True))
    return found


def _find_states(topology: Topology) -> list[Finding]:
    bad = [member.id for member in topology.members.values() if member.state != "ok"]
    if not bad or topology.uncovered():
        return []
    text = f"cluster_state is not ok on {_name_some(topology, bad)}"
    return [Finding(STATE, text, (), tuple(bad), warning=True)]
