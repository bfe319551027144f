"""Looks after the shards of the Helm chart: `shards.py manager|drain|rebalance`.

- `manager` runs for as long as the release exists. It forms the cluster, adds new pods and those
  that have lost their volumes, tells nodes of changed addresses, and removes pods that are gone.
- `drain` runs before an upgrade. It leaves no slots on the pods that the upgrade will remove.
- `rebalance` runs after an upgrade. It gives each shard an equal share of the slots.

The manager never moves a slot, and the other two never change the members. So they can run at the
same time, although `drain` already has the new $SHARDS and $REPLICAS, and the manager the old ones.
"""

from __future__ import annotations

import contextlib
import os
import sys
import time
from collections.abc import Iterator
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

from sentrio.node.client.address import Address
from sentrio.node.client.blocking import BlockingConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.topology import NodeLine, View, parse_view
from sentrio.node.protocol.slots import SLOTS

PORT: Final = 6379
INTERVAL_SECONDS: Final = 2.0
REPLY_TIMEOUT_SECONDS: Final = 5.0
MAX_IMBALANCE: Final = 0.02
"""The part of its share by which a shard may be off, as in `sentrio cluster rebalance`."""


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
        situation = [*warnings, *survey.refusals]
        if not steps and not situation:
            situation = [f"all {len(survey.views)} pods are in their shards"]
        for line in situation:
            if line not in reported:
                say(line)
        reported = situation
        time.sleep(INTERVAL_SECONDS)


def drain(layout: Layout) -> str:
    """Take one step to free the pods that go. Return what is left to do, or "" when done."""
    with survey_pods(layout) as survey:
        views = survey.views
    owners = list_owners(views)
    if not owners:
        return "no pod reports a cluster. If it has no data yet, upgrade with --no-hooks"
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
    """Take one step to even out the slots. Return what is left to do, or "" when done."""
    with survey_pods(layout) as survey:
        views = survey.views
        counts = [view.own.slots.bit_count() for view in views.values() if view.own.slots]
        share = SLOTS / layout.shards
        is_balanced = all(abs(count - share) <= MAX_IMBALANCE * share + 1 for count in counts)
        if is_balanced and len(counts) == layout.shards:
            return ""
        steps, warnings = make_plan(layout, views, survey.shard_ids)
        masters = [host for host, view in views.items() if view.own.is_master]
        if steps or warnings or len(masters) != layout.shards:
            return next(iter(warnings), "the manager to put all pods into their shards")
    run_tool("rebalance", _find_entry(views), "--use-empty-masters", "--threshold=0.1")
    return ""


def main(command: str) -> int:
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
            wait_for(lambda: drain(layout), "the pods that go to have no slots", nodes)
        else:
            wait_for(lambda: rebalance(layout), "equal shares of the slots", nodes)
    except (FormationError, ErrorReply, OSError) as error:
        say(f"error: {error}")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
