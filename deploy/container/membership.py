"""Decides what makes the pods of the Helm chart one cluster. No I/O: shards.py runs the steps.

A pod's host name says which shard it belongs to, and the planner of `sentrio cluster form` assigns
the roles within each shard. Everything else comes from the pods' replies to CLUSTER NODES, so there
is no state to lose, and any step can be repeated.

No step moves a slot, promotes a replica, forgets a node that has slots, or takes a replica away
from a master that does not answer. Where only such a step would help, the plan has a warning.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from itertools import combinations
from typing import NamedTuple

from sentrio.cluster.operator.admin.layout import split_slots
from sentrio.cluster.operator.admin.placement import PlacedNode, choose_masters, plan_attachments
from sentrio.node.client.topology import NodeLine, View

Views = Mapping[str, View]
"""The views of the pods that answer, by host name."""


class Layout(NamedTuple):
    """The pods that should exist. ``pattern`` is their host name, with `{shard}` and `{pod}`."""

    pattern: str
    shards: int
    replicas: int

    def list_shard(self, shard: int) -> list[str]:
        """Return the host names of a shard's pods."""
        return [self.pattern.format(shard=shard, pod=pod) for pod in range(self.replicas + 1)]

    def list_hosts(self) -> list[str]:
        """Return the host names of all pods."""
        return [host for shard in range(self.shards) for host in self.list_shard(shard)]

    def find_shard(self, host: str) -> int | None:
        """Return the shard in the name of a pod, whether or not it should exist, or None."""
        expression = re.escape(self.pattern.format(shard="SHARD", pod="POD"))
        found = re.fullmatch(expression.replace("SHARD", r"(\d+)").replace("POD", r"\d+"), host)
        return int(found[1]) if found else None


class Step(NamedTuple):
    """A subcommand of CLUSTER for a pod, and what it is for."""

    host: str
    words: tuple[str | int, ...]
    purpose: str


class Plan(NamedTuple):
    """What to do now, and what stands in the way of the rest."""

    steps: list[Step]
    warnings: list[str]


def make_plan(layout: Layout, views: Views, shard_ids: Mapping[str, str]) -> Plan:
    """Return the next steps. The cluster is complete when there are neither steps nor warnings.

    ``shard_ids`` has the pods' replies to CLUSTER MYSHARDID, by host name.
    """
    silent = [host for host in layout.list_hosts() if host not in views]
    warnings = [f"waiting for {host}" for host in silent]
    if conflicts := list(_find_conflicts(views)):
        return Plan([], conflicts)
    if not list_owners(views):
        # A pod that is silent may be the only one to know that the cluster exists.
        return Plan([] if silent else [_bootstrap(layout, views, shard_ids)], warnings)
    steps = [*_introduce(views), *_forget(views, silent)]
    for shard in range(layout.shards):
        steps += _replicate(layout.list_shard(shard), views)
    return Plan(steps, [*warnings, *_find_lost_owners(views)])


def list_owners(views: Views) -> list[NodeLine]:
    """Return the lines of all views that show a node with slots."""
    return [line for view in views.values() for line in view.lines.values() if line.slots]


def _find_conflicts(views: Views) -> Iterator[str]:
    """Find pods that hold the same slots and do not know each other. A meeting would lose data."""

    def held(view: View) -> int:
        return view.lines.get(view.own.master, view.own).slots

    for (host, view), (other_host, other) in combinations(views.items(), 2):
        are_related = view.lines.keys() & other.lines.keys()
        if held(view) & held(other) and not are_related:
            yield (
                f"{host} and {other_host} belong to different clusters. Delete the volume that is "
                "left from another installation, and its pod."
            )


def _bootstrap(layout: Layout, views: Views, shard_ids: Mapping[str, str]) -> Step:
    """Write the first catalog, which gives the first pod of each shard its share of the slots."""
    words = ["BOOTSTRAP"]
    for shard, share in enumerate(split_slots(layout.shards)):
        host = layout.list_shard(shard)[0]
        words += [views[host].own.id, shard_ids[host], f"{share[0]}-{share[-1]}"]
    return Step(layout.list_shard(0)[0], tuple(words), "create the cluster")


def _introduce(views: Views) -> Iterator[Step]:
    """Let pods meet that do not know each other, or each other's current addresses."""

    def knows(view: View, other: View) -> bool:
        line = view.lines.get(other.own.id)
        return line is not None and line.has_address and line.address == other.own.address

    for (host, view), (other_host, other) in combinations(views.items(), 2):
        if not (knows(view, other) and knows(other, view)):
            words = ("MEET", other.own.host, other.own.port, other.own.bus_port)
            yield Step(host, words, f"introduce {other_host}")


def _forget(views: Views, silent: list[str]) -> Iterator[Step]:
    """Remove the former identities of pods that have lost their volumes, and pods that are gone."""
    kept = {view.own.id for view in views.values()} | {line.id for line in list_owners(views)}
    kept |= {view.own.master for view in views.values()}
    for host, view in views.items():
        for line in view.members().values():
            may_return = line.hostname in silent if line.hostname else bool(silent)
            is_down = line.is_failing or not line.has_address
            if is_down and not may_return and line.id not in kept:
                yield Step(host, ("FORGET", line.id), f"remove the former {line.hostname}")


def _replicate(hosts: list[str], views: Views) -> Iterator[Step]:
    """Make the pods of a shard replicas of its master."""
    pods = {views[host].own.id: views[host].own for host in hosts if host in views}
    followed = {pod.master for pod in pods.values() if pod.master}
    if followed - {view.own.id for view in views.values()}:
        return  # a failover is due, and this replica may have the last copy
    nodes = [PlacedNode(p.id, p.hostname, p.master, p.slots.bit_count()) for p in pods.values()]
    owners = sum(bool(node.slots) for node in nodes)
    if owners > 1 or (not owners and len(pods) < len(hosts)):
        return
    if masters := choose_masters(nodes, 1):
        for node, master in plan_attachments(nodes, masters, len(hosts) - 1):
            host = pods[node].hostname
            if pods[node].master not in pods and master in views[host].members():
                yield Step(host, ("REPLICATE", master), f"follow {pods[master].hostname}")
    elif followed.isdisjoint(pods):
        yield Step(hosts[0], ("RESET", "SOFT"), "take it back from another shard")


def _find_lost_owners(views: Views) -> list[str]:
    answering = {view.own.id for view in views.values()}
    lost = {
        line.hostname or line.id
        for line in list_owners(views)
        if line.is_failing and line.id not in answering
    }
    return [
        f"the master that ran as {name} is down, and has not been replaced yet. If that lasts, "
        "`sentrio cluster check` names the remedy."
        for name in sorted(lost)
    ]
