"""What an operator can do to a node: fail over, and read its slow log and its clients."""

from __future__ import annotations

import datetime as dt
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

import trio

from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.observer.failovers import FAILOVER_TIMEOUT_SECONDS
from sentrio.cluster.operator.observer.observer import DeploymentObserver
from sentrio.cluster.operator.observer.survey import NodeStatus, ServerRole, Survey
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.info import parse_info

SLOW_LOG_LENGTH: Final = 128
POLL_INTERVAL_SECONDS: Final = 0.1

Caller = Callable[..., Awaitable[Reply]]
"""Takes an address and a request's words, like :meth:`DeploymentObserver.call`."""


@dataclass(frozen=True, slots=True)
class PendingAction:
    """An action that awaits the operator's confirmation. ``execute`` raises ToolError."""

    question: str
    execute: Callable[[], Awaitable[None]]
    warning: str = ""


def plan_failover(
    observer: DeploymentObserver, node: NodeStatus, call: Caller | None = None
) -> PendingAction:
    """Return the action that promotes ``node``, or its best replica if it is a master.

    If ``call`` is given, the action sends its requests through ``call`` instead of
    ``observer.call``. Raises Refused if there is no suitable replica.
    """
    call = call or observer.call
    survey = observer.survey
    replica, master = choose_replica(survey, node)
    old, warning = str(master.address), ""
    if not master.is_reachable:
        # Mention the master's failure in the question, not only in the warning. The console
        # compares questions to detect that the situation has changed since the user was asked.
        old += ", which does not answer"
        warning = "Writes that the replica has not received are lost."
    question = f"Promote {replica.address} in place of {old}?"
    if survey.is_cluster:
        how = choose_method(survey, master)
        work = partial(_send, call, replica.address, "CLUSTER", "FAILOVER", *how)
    elif monitor := observer.find_monitor(master.address):
        sentinel, name = monitor
        question = f"Replace the master {old}?"
        warning = f"The sentinels choose the replica. {warning}".strip()
        work = partial(_send, call, sentinel, "SENTINEL", "FAILOVER", name)
    elif observer.sentinels and not survey.sentinels:
        raise Refused("The sentinels have not been found yet. Try again in a moment.")
    else:
        others = [n.address for n in survey.replicas_of(master.address) if n != replica]
        work = partial(_fail_over_standalone, call, master, replica.address, others)

    async def execute() -> None:
        observer.expect_failover(master.address)
        await work()

    return PendingAction(question, execute, warning)


def choose_replica(survey: Survey, node: NodeStatus) -> tuple[NodeStatus, NodeStatus]:
    """Return the replica to promote and its master. Raises Refused."""
    if not node.is_node:
        raise Refused("Choose a master or a replica.")
    if node.role is ServerRole.REPLICA and node.master is not None:
        master = survey.find(node.master)
        if master is None or not node.is_reachable:
            raise Refused(f"{node.address} does not answer. Choose another replica.")
        return node, master
    candidates = [n for n in survey.replicas_of(node.address) if n.is_reachable]
    if not candidates:
        raise Refused(f"{node.address} has no replica that answers.")
    return min(candidates, key=lambda n: (n.level, n.lag or 0, n.address)), node


def choose_method(survey: Survey, master: NodeStatus) -> tuple[str, ...]:
    """Return the option for CLUSTER FAILOVER: none if the master is reachable, or else FORCE.

    Without a majority of masters, no election can succeed, so the option is TAKEOVER.
    """
    if master.is_reachable:
        return ()
    voters = [n for n in survey.nodes if n.role is ServerRole.MASTER and n.slots]
    return ("FORCE",) if 2 * sum(n.is_reachable for n in voters) > len(voters) else ("TAKEOVER",)


async def _send(call: Caller, address: Address, *words: str | int) -> None:
    try:
        await call(address, *words)
    except ErrorReply as error:
        raise Failed(f"{address}: {error.text}") from None


async def _fail_over_standalone(
    call: Caller, master: NodeStatus, new: Address, others: Sequence[Address]
) -> None:
    """Replace a master that is neither in a cluster nor monitored by sentinels."""
    if master.is_reachable:
        await _send(call, master.address, "FAILOVER", "TO", new.host, new.port)
    else:
        await _send(call, new, "REPLICAOF", "NO", "ONE")
    with trio.move_on_after(FAILOVER_TIMEOUT_SECONDS) as scope:
        while True:
            if parse_info(await call(new, "INFO", "replication")).get("role") == "master":
                break
            await trio.sleep(POLL_INTERVAL_SECONDS)
    if scope.cancelled_caught:
        raise Failed(f"{new} did not become a master within {FAILOVER_TIMEOUT_SECONDS:g} s.")
    for address in others:
        try:
            await _send(call, address, "REPLICAOF", new.host, new.port)
        except Unreachable:
            continue


@dataclass(frozen=True, slots=True)
class Listing:
    """A table about one node. Columns whose name ends in `#` hold numbers."""

    title: str
    columns: Sequence[str]
    rows: Sequence[Sequence[str]]
    remark: str = ""


async def read_slow_log(call: Caller, address: Address) -> Listing:
    """Return the slow log, the latest entry first. Raises ErrorReply, Unreachable."""
    reply = await call(address, "SLOWLOG", "GET", SLOW_LOG_LENGTH)
    rows = [_describe_entry(entry) for entry in reply]
    columns = ("time", "took#", "client", "command")
    return Listing(f"Slow log of {address}", columns, rows, "The slow log is empty.")


def _describe_entry(entry: Sequence[Reply]) -> list[str]:
    at = dt.datetime.fromtimestamp(entry[1]).astimezone()
    command = " ".join(_as_text(word) for word in entry[3])
    client = _as_text(entry[4]) if len(entry) > 4 else ""
    return [f"{at:%H:%M:%S}", f"{entry[2] / 1000:.1f} ms", client, command]


async def read_clients(call: Caller, address: Address) -> Listing:
    """Return the clients, the most recently active first. Raises ErrorReply, Unreachable."""
    reply = await call(address, "CLIENT", "LIST")
    clients = [
        dict(word.partition("=")[::2] for word in line.split(" "))
        for line in _as_text(reply).split("\n")
        if line
    ]
    clients.sort(key=lambda fields: (int(fields.get("idle", 0)), fields.get("addr", "")))
    rows = [
        [
            fields.get("addr", ""),
            fields.get("name", ""),
            f"{fields.get('age', '')} s",
            f"{fields.get('idle', '')} s",
            fields.get("cmd", ""),
        ]
        for fields in clients
    ]
    columns = ("client", "name", "connected#", "idle#", "last command")
    return Listing(f"Clients of {address}", columns, rows)


def _as_text(value: Reply) -> str:
    return value.decode(errors="backslashreplace") if isinstance(value, bytes) else str(value)
