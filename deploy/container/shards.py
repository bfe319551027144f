"""Looks after the shards of the Helm chart: `shards.py manager|drain|rebalance|restore`.

- `manager` runs for as long as the release exists. It forms the cluster, adds new pods and those
  that have lost their volumes, tells nodes of changed addresses, and removes pods that are gone.
  It also applies a changed password or ACL file, once all nodes have it.
- `drain` runs before an upgrade or a rollback, with the image to come. It refuses another protocol
  version than the running one, and leaves no slots on the pods that will be removed.
- `rebalance` runs after an upgrade. It gives new shards their share of the slots.
- `restore` runs after the first installation. It fills the cluster from an archive.

The chart's hooks.yaml explains the variables that begin with APPLIED_ and COMPLETED_.

The manager never moves a slot, and the others never change the members. So they can run at the
same time, although `drain` already has the new $SHARDS and $REPLICAS, and the manager the old ones.
"""

from __future__ import annotations

import contextlib
import os
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from form import (
    CREDENTIALS,
    ContainerNode,
    FormationError,
    make_tls_context,
    run_tool,
    say,
    wait_for,
)
from membership import Layout, Views, list_owners, make_plan

from sentrio.cluster.operator.model.users import diagnose_users, is_pending, parse_user_report
from sentrio.node.client.address import Address
from sentrio.node.client.blocking import BlockingConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.info import parse_info
from sentrio.node.client.topology import NodeLine, View, parse_view
from sentrio.node.protocol.peer_version import explain_mismatch, is_other_version, read_version

PORT: Final = 6379
INTERVAL_SECONDS: Final = 2.0
REPLY_TIMEOUT_SECONDS: Final = 5.0


class Survey:
    """The views of the pods that answer, and the connections over which they came.

    A name may still resolve to an address that another pod has by now. So a reply counts only if
    the node calls itself by that name, and later requests use the same connection.
    """

    def __init__(self) -> None:
        self.views: dict[str, View] = {}
        self.shard_ids: dict[str, str] = {}
        self.connections: dict[str, BlockingConnection] = {}
        self.refusals: list[str] = []  # why the other pods are missing


@contextlib.contextmanager
def survey_pods(layout: Layout) -> Iterator[Survey]:
    """Ask all pods for their views. Raises OSError if the certificates cannot be read."""
    survey = Survey()
    tls = make_tls_context()
    with contextlib.ExitStack() as stack:
        for host in layout.list_hosts():
            connection = BlockingConnection(
                Address(host, PORT), CREDENTIALS, REPLY_TIMEOUT_SECONDS, tls=tls
            )
            stack.callback(connection.close)
            try:
                view = parse_view(connection.call("CLUSTER", "NODES"))
                survey.shard_ids[host] = connection.call("CLUSTER", "MYSHARDID").decode()
            except (ErrorReply, OSError) as error:
                survey.refusals.append(f"{host}: {error}")
                continue
            if view.own.hostname == host:
                survey.views[host], survey.connections[host] = view, connection
        yield survey


def manage(layout: Layout) -> None:
    """Carry out the plan again and again. Log each step, and each change of the situation."""
    reported: list[str] = []
    while True:
        with survey_pods(layout) as survey:
            steps, warnings = make_plan(layout, survey.views, survey.shard_ids)
            for host, words, purpose in steps:
                say(f"{host}: {purpose} (CLUSTER {' '.join(map(str, words))})")
                try:
                    survey.connections[host].call("CLUSTER", *words)
                except (ErrorReply, OSError) as error:
                    say(f"{host}: {error}")
            findings = [] if steps else apply_users(survey.connections)
        situation = [*warnings, *survey.refusals, *_find_silent_sentinels()]
        if not steps and not situation:
            situation = [
                f"all {len(survey.views)} pods are in their shards, and all sentinels answer"
            ]
        situation += findings
        if os.environ.get("SINGLE_HOST"):
            situation.append("with singleHost, the loss of a host is not covered")
        for line in situation:
            if line not in reported:
                say(line)
        reported = situation
        time.sleep(INTERVAL_SECONDS)


def apply_users(connections: Mapping[str, BlockingConnection]) -> list[str]:
    """Apply a change of the nodes' configured users. Return what an operator should know."""
    reports = {}
    for host, connection in connections.items():
        with contextlib.suppress(ErrorReply, OSError):
            reports[Address(host, PORT)] = parse_user_report(connection.call("CLUSTER", "USERS"))
    if not is_pending(reports):
        return [finding.text for finding in diagnose_users(reports)]
    try:
        names = connections[next(iter(reports)).host].call("CLUSTER", "DECLARE-USERS")
    except (ErrorReply, OSError) as error:
        return [f"the configured users are not applied yet: {error}"]
    changed = b", ".join(names).decode(errors="replace")
    return [f"applied the configured users, which has changed: {changed or 'none'}"]


def _find_silent_sentinels() -> Iterator[str]:
    for address in os.environ["SENTINELS"].split():
        try:
            ContainerNode(address).ask("PING")
        except OSError as error:
            yield (
                f"waiting for {address}: {error}. If its pod stays Pending, add Kubernetes nodes, "
                "or set singleHost for a trial."
            )


def _read_number(variable: str, default: int) -> int:
    return int(os.environ.get(variable) or default)


def check_protocol(layout: Layout) -> None:
    """Raise FormationError if a running node would refuse the pods of this image."""
    for host in layout.list_hosts():
        address = f"{host}:{PORT}"
        try:
            version = read_version(parse_info(ContainerNode(address).ask("INFO", "server")))
        except OSError:
            continue  # a pod that does not run refuses nobody
        if is_other_version(version):
            release = os.environ.get("RELEASE", "RELEASE")
            raise FormationError(
                f"{explain_mismatch(address, version)} Nothing was changed. Take a backup, run "
                "`kubectl delete statefulset,deployment --cascade=foreground -l "
                f"app.kubernetes.io/instance={release}`, which keeps the volumes, and repeat the "
                "Helm command with --no-hooks."
            )


def drain(layout: Layout) -> str:
    """Take one step to free the pods that go. Return what is left to do, or "" when done."""
    had_more_shards = _read_number("APPLIED_SHARDS", 0) > layout.shards
    is_shrinking = had_more_shards or _read_number("APPLIED_REPLICAS", 0) > layout.replicas
    views: Views = {}
    # Before the first installation, there may be no certificates either.
    with contextlib.suppress(FileNotFoundError), survey_pods(layout) as survey:
        views = survey.views
    owners = list_owners(views)
    if not owners:
        problem = "no pod reports a cluster. If it has no data yet, upgrade with --no-hooks"
        return problem if is_shrinking else ""
    staying = layout.list_hosts()
    leaving = {line.id: line for line in owners if line.hostname not in staying}
    shards = {line.id: layout.find_shard(line.hostname) for line in leaving.values()}
    emptied = [name for name, shard in shards.items() if (shard or 0) >= layout.shards]
    if emptied:
        run_tool("rebalance", _find_entry(views), *(f"--weight={name}=0" for name in emptied))
        return "the nodes to confirm that the slots have moved"
    for shard in shards.values():
        if shard is not None:
            run_tool("failover", _find_entry(views), _find_successor(layout, shard, views).id)
            return f"the nodes to confirm the failover of shard {shard}"
    return ""


def _find_entry(views: Views) -> str:
    """Return the address of the pod that knows the most nodes."""
    return str(max(views.values(), key=lambda view: len(view.members())).own.address)


def _find_successor(layout: Layout, shard: int, views: Views) -> NodeLine:
    for host in layout.list_shard(shard):
        if host in views:
            return views[host].own
    raise FormationError(f"no pod that stays in shard {shard} answers. Try again when one does")


def rebalance(layout: Layout) -> str:
    """Give slots to new shards. Return what that has to wait for, or "" when done.

    Uneven shares alone move nothing, since routers and operators place slots on purpose.
    """
    with survey_pods(layout) as survey:
        served = {layout.find_shard(line.hostname) for line in list_owners(survey.views)}
    has_grown = layout.shards > _read_number("COMPLETED_SHARDS", layout.shards)
    if not has_grown and served.issuperset(range(layout.shards)):
        return ""
    return _run_if_formed(layout, survey, "rebalance", "--use-empty-masters", "--threshold=0.1")


def restore(layout: Layout, words: Sequence[str]) -> str:
    """Restore an archive, but only once. Return what that has to wait for, or "" when done."""
    if os.environ.get("COMPLETED_SHARDS"):
        say("this release is already installed, so nothing is restored")
        return ""
    with survey_pods(layout) as survey:
        return _run_if_formed(layout, survey, "restore", *words)


def _run_if_formed(layout: Layout, survey: Survey, command: str, *words: str) -> str:
    """Run `sentrio cluster COMMAND` and return "", or return what the cluster still lacks."""
    views = survey.views
    steps, warnings = make_plan(layout, views, survey.shard_ids)
    if steps or warnings or sum(view.own.is_master for view in views.values()) != layout.shards:
        return next(iter(warnings), "the manager to put all pods into their shards")
    run_tool(command, _find_entry(views), *words)
    return ""


def main(command: str, *words: str) -> int:
    """Run a command and return the exit code."""
    environment = os.environ
    layout = Layout(
        environment["POD_HOSTS"], int(environment["SHARDS"]), int(environment["REPLICAS"])
    )
    nodes = [ContainerNode(f"{host}:{PORT}") for host in layout.list_hosts()]
    try:
        if command == "manager":
            manage(layout)
        elif command == "drain":
            check_protocol(layout)
            wait_for(lambda: drain(layout), "the pods that go to have no slots", nodes)
        elif command == "restore":
            wait_for(lambda: restore(layout, words), "the new cluster", nodes)
        else:
            wait_for(lambda: rebalance(layout), "all shards to have slots", nodes)
    except (FormationError, ErrorReply, OSError) as error:
        say(f"error: {error}")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
