"""Clusters of one kind of server for benchmarks, formed as quickly as the nodes allow."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

from sentrio.node.client.topology import NodeLine, parse_view
from sentrio.node.protocol.slots import SLOTS
from tests.replicas import wait_until
from tests.servers import Server, free_port
from tests.wire import Argument, Error, Reply

PATIENCE: Final = 120.0  # s; nodes that start at the same time share the cores


class Member(Server):
    """A node in cluster mode, whose ports are chosen before it starts."""

    def __init__(
        self, command: list[str], port: int, bus_port: int, directives: Sequence[str], name: str
    ) -> None:
        super().__init__(
            command,
            *("--cluster-enabled", "yes", "--cluster-port", str(bus_port)),
            *("--repl-diskless-sync-delay", "0"),
            *directives,
            name=name,
        )
        self.ip = "127.0.0.1"
        self.port = port
        self.bus_port = bus_port

    def do(self, *words: Argument) -> Reply:
        """Send a request on a new connection. Raises RuntimeError if the reply is an error."""
        with self.connect() as client:
            reply = client(*words)
        if isinstance(reply, Error):
            raise RuntimeError(f"{words[0]!r} failed: {reply.text!r}")
        return reply

    @property
    def id(self) -> str:
        """The node's ID."""
        return _text(self.do("CLUSTER", "MYID"))

    def fields(self, *command: str) -> dict[str, str]:
        """Return the fields of CLUSTER INFO or INFO."""
        lines = _text(self.do(*command)).splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)

    def is_up(self) -> bool:
        """Return whether the node considers the cluster up."""
        return self.fields("CLUSTER", "INFO")["cluster_state"] == "ok"

    @property
    def is_synchronized(self) -> bool:
        """True if the node is a replica that has all of its master's data."""
        return self.fields("INFO", "replication").get("master_link_status") == "up"

    def lines(self) -> dict[str, NodeLine]:
        """Return the lines of CLUSTER NODES by node ID."""
        return parse_view(self.do("CLUSTER", "NODES")).lines

    def has_replica(self, name: str) -> bool:
        """Return whether this node is connected to the healthy replica ``name``."""
        line = self.lines().get(name)
        return line is not None and not line.is_master and not line.is_failing and line.is_connected

    def knows(self, names: Sequence[str]) -> bool:
        """Return whether this node knows all the named nodes."""
        return self.lines().keys() >= set(names)

    def follow(self, master: Member) -> None:
        """Make this node a replica of another member."""
        self.do("CLUSTER", "REPLICATE", master.id)
        wait_until(lambda: self.is_synchronized, "a replica", PATIENCE)


@contextlib.contextmanager
def running(
    command: list[str], shares: Sequence[int], *directives: str, name: str, stripes: int = 1
) -> Iterator[list[Member]]:
    """Start a cluster with a node for each of ``shares``, the number of the node's slots.

    The shares must add up to all slots. A node with a share of 0 is a master without slots. Each
    share is divided into ``stripes`` ranges, which alternate with those of the other nodes, so
    every share must be a multiple of ``stripes``.
    """
    members = [
        Member(command, free_port(), free_port(), directives, f"{name}-{at}")
        for at in range(len(shares))
    ]
    try:
        for member in members:
            member.launch()
        for member in members:
            member.await_ready(PATIENCE)
        form(members, shares, stripes)
        yield members
    finally:
        for member in members:
            if member.process is not None and member.process.poll() is None:
                member.process.kill()
        for member in members:
            member.stop()


def form(members: Sequence[Member], shares: Sequence[int], stripes: int = 1) -> None:
    """Form a cluster of running nodes, each with its share of slots, and wait until it is up.

    With ``stripes``, each share consists of several ranges of the same width, as after rebalancing.
    """
    before = 0  # slots of each stripe that are already assigned
    for at, (member, share) in enumerate(zip(members, shares, strict=True)):
        if share:
            width = share // stripes
            firsts = range(before, SLOTS, SLOTS // stripes)
            ranges = [slot for first in firsts for slot in (first, first + width - 1)]
            member.do("CLUSTER", "ADDSLOTSRANGE", *ranges)
            before += width
        member.do("CLUSTER", "SET-CONFIG-EPOCH", at + 1)
    for member in members[1:]:
        members[0].do("CLUSTER", "MEET", member.ip, member.port, member.bus_port)
    names = [member.id for member in members]
    for member in members:
        wait_until(partial(member.knows, names), "a cluster whose nodes know each other", PATIENCE)
        wait_until(member.is_up, "a cluster that is up", PATIENCE)


def _text(reply: Reply) -> str:
    assert isinstance(reply, bytes), reply
    return reply.decode()
