"""Determines which guarantee holds for a shard's acknowledged writes, and what weakens it.

The only input is the nodes' INFO replication, whose fields `node/replication/sync/info.py`
explains. Redis and Valkey nodes have none of these fields, and replicate asynchronously.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from sentrio.cluster.operator.model.ranges import format_ranges
from sentrio.cluster.operator.model.remedies import format_request
from sentrio.node.protocol.slots import iterate_slots, parse_slots

# The guarantees, which say where acknowledged writes are stored. The first four are values of the
# INFO field ``sync_guarantee``.
REPLICAS: Final = "replicas"
DISK: Final = "disk"
MEMORY: Final = "memory"
NO_WRITES: Final = "no-writes"
ASYNCHRONOUS: Final = "asynchronous"

UNAVAILABLE_STATES: Final = ("starting", "deposed", "stalled")
"""The values of ``sync_state`` with which a master refuses reads and writes."""
ACTING_STATES: Final = ("serving", "handing-over", "read-only", "stalled")
"""The values of ``sync_state`` of a master that the sentinels have recorded as the master."""

# The kinds of problems.
UNAVAILABLE: Final = "sync-unavailable"
WAITING: Final = "sync-waiting"
MISSING_SLOTS: Final = "missing-slots"
STRANDED_SLOTS: Final = "stranded-slots"
NO_GOOD_COPY: Final = "no-good-copy"
LOST_VOTERS: Final = "lost-voters"
DAMAGED: Final = "damaged-files"
SOLE_MEMBER: Final = "sole-member"
NO_LOG: Final = "no-log"
NO_SPARE: Final = "no-spare-replica"
VOTERS: Final = "sync-voters"
LOSS: Final = "sync-loss"
MIXED: Final = "asynchronous"

STOPS: Final = (NO_GOOD_COPY, LOST_VOTERS, STRANDED_SLOTS)
"""The kinds of outage that only an operator can end."""
CACHE_ADVICE: Final = 'If the data may be lost, start all nodes with `appendonly no` and `save ""`.'


@dataclass(frozen=True, slots=True)
class SyncReport:
    """One node's synchronous replication status. ``state`` is empty if the feature is disabled."""

    state: str = ""
    guarantee: str = ASYNCHRONOUS
    shard: str = ""
    epoch: int = 0
    master_epoch: int = 0
    members: tuple[str, ...] = ()
    is_member: bool = False
    is_eligible: bool = False
    voters: int = 0
    voters_ok: int = 0
    has_lost_voters: bool = False
    has_catalog: bool = False
    async_replicas: int = 0
    waiting_for: tuple[str, ...] = ()
    missing_slots: int = 0  # as bits
    stranded_slots: int = 0  # the missing slots whose keys a node that has left may have, as bits
    missing_slots_waiting_for: tuple[str, ...] = ()
    last_loss: str = ""
    damage: str = ""
    lacks_good_copy: bool = False
    offset: int = 0
    is_cache: bool = False
    lacks_log: bool = False
    min_replicas: int = 0

    @property
    def takes_part(self) -> bool:
        """Whether the node has `sync-replication yes`."""
        return bool(self.state)

    @property
    def has_majority(self) -> bool:
        """Whether most of the sentinels that store the in-sync set answer the node."""
        return 2 * self.voters_ok > self.voters

    def describe(self) -> str:
        """Describe in words how safe a master's acknowledged writes are."""
        if self.guarantee == REPLICAS:
            kind = "a cache" if self.is_cache else "synchronous"
            return f"{kind}: acknowledged writes are on {len(self.members)} nodes"
        if self.guarantee == DISK:
            return "synchronous: acknowledged writes are on the master's disk only"
        if self.guarantee == MEMORY:
            return "a cache: acknowledged writes are in the master's memory only"
        if self.guarantee == NO_WRITES:
            return "synchronous: the master accepts no writes"
        return "asynchronous: a failover may lose acknowledged writes"

    def as_json(self) -> dict[str, Any]:
        """Return a master's report for `--json`."""
        return {
            "guarantee": self.guarantee,
            "sync_state": self.state or None,
            "members": list(self.members),
            "voters": self.voters,
            "voters_ok": self.voters_ok,
            "async_replicas": self.async_replicas,
            "waiting_for": list(self.waiting_for),
            "last_loss": self.last_loss or None,
        }


def read_sync_report(info: Mapping[str, str]) -> SyncReport:
    """Parse the fields of INFO replication into a SyncReport.

    >>> read_sync_report({"role": "master"}).guarantee
    'asynchronous'
    """
    state = info.get("sync_state", "")
    guarantee = info.get("sync_guarantee", "none")
    if state in (*UNAVAILABLE_STATES, "read-only"):
        guarantee = NO_WRITES
    return SyncReport(
        state,
        ASYNCHRONOUS if guarantee == "none" else guarantee,
        shard=info.get("sync_shard", ""),
        epoch=int(info.get("sync_epoch", 0)),
        master_epoch=int(info.get("sync_master_epoch", 0)),
        members=_split(info.get("sync_members", "")),
        is_member=info.get("sync_member") == "1",
        is_eligible=info.get("sync_eligible") == "1",
        voters=int(info.get("sync_sentinels", 0)),
        voters_ok=int(info.get("sync_sentinels_ok", 0)),
        has_lost_voters="1" in (info.get("sync_sentinels_lost"), info.get("sync_catalog_lost")),
        has_catalog="sync_catalog_lost" in info,
        async_replicas=int(info.get("sync_async_replicas", 0)),
        waiting_for=_split(info.get("sync_waiting_for", "")),
        missing_slots=parse_slots(info.get("sync_missing_slot_ranges", "")),
        stranded_slots=parse_slots(info.get("sync_stranded_slot_ranges", "")),
        missing_slots_waiting_for=_split(info.get("sync_missing_slots_waiting_for", "")),
        last_loss=info.get("sync_last_loss", ""),
        damage=info.get("sync_damage", ""),
        lacks_good_copy=info.get("sync_lacks_good_copy") == "1",
        is_cache=info.get("sync_cache") == "1",
        lacks_log=info.get("sync_lacks_log") == "1",
        min_replicas=int(info.get("sync_min_replicas", 0)),
        offset=int(info.get("master_repl_offset", 0)),
    )


def _split(names: str) -> tuple[str, ...]:
    return tuple(names.split(",")) if names else ()


class SyncProblem(NamedTuple):
    """A problem of synchronous replication that ``node`` reports. ``text`` includes the remedy."""

    kind: str
    node: str
    text: str

    @property
    def is_outage(self) -> bool:
        """Whether the problem makes the shard refuse requests, rather than only adding risk."""
        return self.kind in (UNAVAILABLE, WAITING, MISSING_SLOTS, *STOPS)


def find_sync_problems(
    masters: Mapping[str, SyncReport], others: Mapping[str, SyncReport]
) -> list[SyncProblem]:
    """Return the problems of all shards. Both arguments map node names to reports.

    ``masters`` are the nodes that should serve clients, and ``others`` are all other reachable
    nodes. If no node uses synchronous replication, nothing is guaranteed, so there are no problems.
    """
    reports = {**masters, **others}
    if not any(report.takes_part for report in reports.values()):
        return []
    problems = [_explain_damage(name, reports) for name, each in reports.items() if each.damage]
    stopped = {report.shard for report in reports.values() if report.lacks_good_copy}
    serving = {report.shard for report in masters.values() if report.state == "serving"}
    voterless: dict[str, str] = {}  # the first node of each shard that lost voters have stopped
    for name, report in reports.items():
        if report.has_lost_voters and report.shard not in serving | stopped:
            voterless.setdefault(report.shard, name)
    stopped.update(voterless)
    problems += _explain_lost_voters(sorted(voterless.values()), reports)
    # A node that is merely rejoining its shard also reports that it is waiting. No loss needs to be
    # accepted while the shard has a master, or an in-sync member that can become one.
    settled = {report.shard for report in masters.values() if report.state in ACTING_STATES}
    settled |= {report.shard for report in reports.values() if report.is_member}
    for name, report in reports.items():
        if report.waiting_for and report.shard not in settled | stopped:
            stopped.add(report.shard)
            problems.append(_explain_waiting(name, reports))
    for name, report in masters.items():
        found = {} if report.shard in stopped else _examine(name, report)
        problems += [SyncProblem(kind, name, text) for kind, text in found.items()]
    problems += [
        _explain_missing_slots(n, reports) for n, each in reports.items() if each.missing_slots
    ]
    return problems + _predict_refusals(masters, reports)


def _predict_refusals(
    masters: Mapping[str, SyncReport], reports: Mapping[str, SyncReport]
) -> list[SyncProblem]:
    """Report the nodes that would refuse writes as masters, once their shard has lost a member."""
    sizes = {each.shard: len(each.members) for each in masters.values() if each.state == "serving"}
    replicas_left = {
        name: sizes[report.shard] - 2
        for name, report in sorted(reports.items())
        if report.is_member and sizes.get(report.shard, 0) > 1
    }
    problems = []
    if names := [n for n, left in replicas_left.items() if reports[n].lacks_log and not left]:
        text = (
            f"After a failover, {_name_first(names)} would refuse writes, with neither a replica "
            f"nor an append-only file. Set `appendonly yes`, or add replicas. {CACHE_ADVICE}"
        )
        problems.append(SyncProblem(NO_LOG, names[0], text))
    if names := [n for n, left in replicas_left.items() if left < reports[n].min_replicas]:
        text = (
            f"After a failover, {_name_first(names)} would refuse writes, with fewer replicas than "
            "`min-sync-replicas` or `min-replicas-to-write`. Add replicas, or lower the setting."
        )
        problems.append(SyncProblem(NO_SPARE, names[0], text))
    return problems


def _name_first(names: list[str]) -> str:
    return names[0] if len(names) == 1 else f"{names[0]} and {len(names) - 1} more"


def _explain_damage(name: str, reports: Mapping[str, SyncReport]) -> SyncProblem:
    report = reports[name]
    if not report.lacks_good_copy:
        text = f"{name} waits for a good copy of its data. {report.damage}"
        return SyncProblem(DAMAGED, name, text)
    shard = _select_shard(name, reports)
    best = max(shard, key=lambda node: (shard[node].offset, not shard[node].damage))
    text = (
        f"The shard of {name} has stopped, because no node provably has all acknowledged writes. "
        f"{report.damage} {best} has the most data, up to offset {shard[best].offset}. To go on "
        "with those, and lose any later writes, perhaps also parts of transactions across shards: "
        f"{_format_acceptance(best)}"
    )
    return SyncProblem(NO_GOOD_COPY, name, text)


def _explain_waiting(name: str, reports: Mapping[str, SyncReport]) -> SyncProblem:
    shard = _select_shard(name, reports)
    best = find_newest(shard)
    text = f"The shard of {name} has no master"
    if not shard[best].has_majority:
        text += ", and gets none until most sentinels answer its nodes. Start the sentinels."
        return SyncProblem(WAITING, name, text)
    awaited = reports[name].waiting_for
    answering = {_strip_id(node): each for node, each in reports.items() if each.shard}
    missing = [node for node in awaited if node not in answering]
    replaced = [
        node
        for node, each in answering.items()
        if node in awaited and (each.shard != shard[best].shard or _has_other_files(node, each))
    ]
    if replaced and not missing:
        text += (
            f", and needs an operator. The files of {', '.join(replaced)} have been restored or "
            "replaced, so no node provably has all acknowledged writes. To go on with the present "
            f"files, and lose any later writes: {_format_acceptance(best)}"
        )
        return SyncProblem(WAITING, name, text)
    if not missing:
        return SyncProblem(UNAVAILABLE, name, f"{text} until its nodes have compared their data.")
    text += (
        f", and needs an operator. Start {', '.join(missing)}, which may have writes that the "
        f"others lack. If that is impossible, go on without those: {_format_acceptance(best)}"
    )
    return SyncProblem(WAITING, name, text)


def _has_other_files(name: str, report: SyncReport) -> bool:
    """Return whether a node waits for the member at its own address, and so is not that member."""
    return _strip_id(name) in report.waiting_for


def _explain_missing_slots(name: str, reports: Mapping[str, SyncReport]) -> SyncProblem:
    report = reports[name]
    slots = format_ranges(iterate_slots(report.missing_slots))
    text = f"{name} does not serve the slots {slots}, whose keys it lacks"
    # `fix` repairs all shards at once, so it needs the stranded slots of all.
    stranded = {slot for each in reports.values() for slot in iterate_slots(each.stranded_slots)}
    command = f"sentrio cluster fix {_strip_id(name)}"
    if stranded:
        command += f" --accept-loss {format_ranges(stranded)}"
    if report.missing_slots_waiting_for:
        text += (
            f". It waits to hear whether {', '.join(report.missing_slots_waiting_for)} have them. "
            "Start those nodes, so that their shards get masters. If they are lost: "
            f"`{command} --fix-with-unreachable-masters`"
        )
        return SyncProblem(MISSING_SLOTS, name, text)
    if not report.stranded_slots:
        return SyncProblem(MISSING_SLOTS, name, f"{text}. They return to the shard that has them.")
    text += (
        ". They may be in the restored folder of a node that has left the cluster. Bring that node "
        "back with `sentrio cluster add-node`, or with `sentrio up --shards` and the former "
        f"number. To serve the slots without those keys instead: `{command}`"
    )
    return SyncProblem(STRANDED_SLOTS, name, text)


def _explain_lost_voters(names: list[str], reports: Mapping[str, SyncReport]) -> list[SyncProblem]:
    """Explain why these nodes' shards have stopped: once, if one command recovers them all."""
    if len(names) < 2 or not all(reports[name].has_catalog for name in names):
        return [_explain_voterless_shard(name, reports) for name in names]
    text = (
        f"{len(names)} shards have stopped, because most sentinels have lost their state, and "
        "cannot tell which nodes have all acknowledged writes. Writes that only an absent node has "
        "would be lost, so start all nodes and sentinels first. To go on with each shard's newest "
        f"data: {_format_recovery(names[0], reports[names[0]])}"
    )
    return [SyncProblem(LOST_VOTERS, names[0], text)]


def _explain_voterless_shard(name: str, reports: Mapping[str, SyncReport]) -> SyncProblem:
    shard = _select_shard(name, reports)
    best = find_newest(shard)
    text = (
        f"The shard of {name} has stopped, because most sentinels have lost their state, and "
        f"cannot tell which node has all acknowledged writes. Of the nodes that answer, {best} has "
        f"the newest data, up to offset {shard[best].offset}. Any later writes would be lost, so "
        "start all nodes and sentinels first. To go on with those data: "
        f"{_format_recovery(best, shard[best])}"
    )
    return SyncProblem(LOST_VOTERS, name, text)


def _select_shard(name: str, reports: Mapping[str, SyncReport]) -> dict[str, SyncReport]:
    return {node: each for node, each in reports.items() if each.shard == reports[name].shard}


def find_newest(shard: Mapping[str, SyncReport]) -> str:
    """Return the node with the newest data.

    Epochs and the in-sync set count before offsets, because a replaced master may have a greater
    offset from writes that were never acknowledged.
    """

    def rank(node: str) -> tuple[int, bool, bool, int]:
        report = shard[node]
        is_listed = _strip_id(node) in report.members and not report.damage
        is_listed &= not _has_other_files(node, report)
        return report.master_epoch, report.state in ACTING_STATES, is_listed, report.offset

    return max(shard, key=rank)


def _strip_id(name: str) -> str:
    """Return the address in a node's name, which an ID may follow."""
    return name.partition(" ")[0]


def _format_acceptance(name: str) -> str:
    """Return the command that makes a node the master even if writes are lost."""
    return format_request(_strip_id(name), "FAILOVER ACCEPT-LOSS")


def _format_recovery(name: str, report: SyncReport) -> str:
    """Return the command that makes a node's sentinels voters again."""
    if report.has_catalog:
        return f"`sentrio cluster recover {_strip_id(name)}`"
    return _format_acceptance(name)


def _examine(name: str, report: SyncReport) -> dict[str, str]:
    """Return the texts of a master's problems, by kind."""
    found = {}
    if not report.takes_part:
        found[MIXED] = (
            f"{name} replicates asynchronously, unlike other nodes, so a failover may lose its "
            "writes. Give it `sync-replication yes`, or replace it if it is Redis or Valkey."
        )
    elif refusal := _explain_refusal(report):
        found[UNAVAILABLE] = f"{name} {refusal}"
    elif report.guarantee == DISK:
        found[SOLE_MEMBER] = (
            f"{name} is the only member of its in-sync set. It syncs its disk for each write, and "
            "cannot be replaced if it fails. Start or add a replica."
        )
    if report.state in ACTING_STATES and (
        report.has_lost_voters or report.voters_ok < report.voters
    ):
        found[VOTERS] = _explain_voters(name, report)
    if report.state in ACTING_STATES and report.async_replicas:
        found[MIXED] = (
            f"{name} has replicas that take no part in synchronous replication "
            f"({report.async_replicas}). Writes may be lost if another program, such as Redis's "
            "sentinel, promotes one. Give them `sync-replication yes`, or else `replica-priority "
            "0`."
        )
    if report.last_loss and not report.is_cache:
        found[LOSS] = (
            f"The shard of {name} has recovered, but {report.last_loss}. "
            "Check the writes of that time, then dismiss this with "
            f"{format_request(_strip_id(name), 'CONFIG RESETSTAT')}."
            + (
                ""
                if "operator" in report.last_loss
                else " With `appendfsync always`, a power cut loses none."
            )
        )
    return found


def _explain_voters(name: str, report: SyncReport) -> str:
    """Return the consequence and the remedy if some of a master's sentinels do not answer it."""
    if report.has_lost_voters:
        return (
            f"Most sentinels of {name} have lost their state, so no failed node can be "
            "replaced. Start all sentinels, and make them voters again, which loses nothing while "
            f"this master serves: {_format_recovery(name, report)}"
        )
    text = (
        f"Only {report.voters_ok} of the {report.voters} sentinels that store the in-sync set of "
        f"{name} answer it."
    )
    remedy = "Start the others, or correct sync-sentinels: only Sentrio's sentinels count."
    if report.has_majority:
        return f"{text} That is still a majority. {remedy}"
    return (
        f"{text} That is no majority, so no failed node can be replaced. {remedy} If they have "
        f"lost their config files: {_format_recovery(name, report)}"
    )


def _explain_refusal(report: SyncReport) -> str:
    """Return why a master refuses requests, or "" if it does not."""
    if report.state == "starting":
        return (
            "refuses requests until the sentinels have recorded it as the master. Check that those "
            "in sync-sentinels run, are Sentrio's, and accept sync-sentinel-pass."
        )
    if report.state == "deposed":
        return (
            "refuses requests, because it is not the recorded master of its shard. Check that the "
            "sentinels run."
        )
    if report.state == "stalled":
        return (
            "refuses requests: a replica in its in-sync set is silent and cannot be removed, or "
            "its disk fails. Start that replica, or a majority of the sentinels, or check the disk."
        )
    if report.state == "read-only":
        return (
            "refuses writes, which would have too few copies. Start a replica, lower "
            f"min-sync-replicas, or set `appendonly yes`. {CACHE_ADVICE}"
        )
    return ""
