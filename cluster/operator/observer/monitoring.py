"""Parses the replies and the published events of Sentrio and Redis sentinels."""

from __future__ import annotations

import datetime as dt
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from sentrio.cluster.operator.model.sentinels import DOWN_FLAGS
from sentrio.cluster.operator.observer.failovers import Milestone
from sentrio.cluster.operator.observer.survey import LogEvent, Severity
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply, parse_pairs

SHOWN_EVENTS: Final = (
    "+sdown",
    "-sdown",
    "+odown",
    "-odown",
    "+try-failover",
    "+switch-master",
    "-failover-abort",
    "+tilt",
    "-tilt",
)
"""The name prefixes of the events to show. Other events are about discovery, votes and the steps
of a failover.
"""
ALARMS: Final = ("+odown", "-failover-abort", "+tilt")
MILESTONES: Final = {
    "+sdown": Milestone.SUSPECTED,
    "+odown": Milestone.DOWN,
    "+elected-leader": Milestone.ELECTED,
    "+promoted-slave": Milestone.PROMOTED,
    "+switch-master": Milestone.PROMOTED,
    "-failover-abort": Milestone.ABORTED,
    "-sdown": Milestone.RECOVERED,
}
"""Maps the prefix of a sentinel event's name to the failover milestone that it marks."""


@dataclass(frozen=True, slots=True)
class MasterStatus:
    """A master that a sentinel monitors. ``cluster`` is empty for a master outside a cluster.

    The sentinel suspects the master after ``timeout`` seconds of silence. ``sentinels`` is the
    number of sentinels that it knows for this master, itself included. ``quorum`` is how many
    sentinels must agree that the master is down. ``tenure`` is for how many seconds the sentinel
    has known this node as the master.
    """

    name: str
    address: Address
    flags: frozenset[str]
    cluster: str = ""
    timeout: float = 0.0
    sentinels: int = 1
    quorum: int = 1
    tenure: float = field(default=0.0, compare=False)

    @property
    def is_down(self) -> bool:
        """Whether the sentinel reports the master as down."""
        return any(flag in self.flags for flag in DOWN_FLAGS)

    @property
    def is_failing_over(self) -> bool:
        """Whether a sentinel is replacing the master."""
        return "failover_in_progress" in self.flags


def read_masters(reply: Reply) -> list[MasterStatus]:
    """Parse the reply to SENTINEL MASTERS. An error reply yields an empty list."""
    if not isinstance(reply, list):
        return []
    return [
        MasterStatus(
            name=fields["name"],
            address=_address(fields),
            flags=frozenset(fields["flags"].split(",")),
            cluster=fields.get("cluster", ""),
            timeout=int(fields.get("down-after-milliseconds", 0)) / 1000,
            sentinels=int(fields.get("num-other-sentinels", 0)) + 1,
            quorum=int(fields.get("quorum", 1)),
            tenure=int(fields.get("role-reported-time", 0)) / 1000,
        )
        for fields in map(parse_pairs, reply)
        if "router" not in fields["flags"].split(",")
    ]


def read_peers(reply: Sequence[Reply]) -> list[Address]:
    """Parse the reply to SENTINEL SENTINELS."""
    return [_address(fields) for fields in map(parse_pairs, reply)]


def read_down_replicas(reply: Sequence[Reply]) -> list[Address]:
    """Return the nodes that are down in a reply to SENTINEL REPLICAS, such as a replaced master."""
    rows = map(parse_pairs, reply)
    return [_address(each) for each in rows if _is_down(each) and "foreign-server" not in each]


def read_foreign_servers(reply: Sequence[Reply]) -> list[Address]:
    """Return the addresses in such a reply at which a server of another deployment answers."""
    return [_address(each) for each in map(parse_pairs, reply) if "foreign-server" in each]


def _is_down(fields: Mapping[str, Any]) -> bool:
    return not {*DOWN_FLAGS, "disconnected"}.isdisjoint(fields["flags"].split(","))


def count_candidates(reply: Sequence[Reply]) -> int:
    """Return how many replicas in a reply to SENTINEL REPLICAS the sentinel could promote."""
    return sum(
        not _is_down(fields) and fields["slave-priority"] != "0"
        for fields in map(parse_pairs, reply)
    )


def read_event(message: Reply) -> LogEvent | None:
    """Return the event that a sentinel has published, or None if it is not shown."""
    if not isinstance(message, list) or message[0] != b"pmessage":
        return None
    channel, payload = (word.decode(errors="replace") for word in message[2:4])
    if not channel.startswith(SHOWN_EVENTS):
        return None
    level = Severity.BAD if channel.startswith(ALARMS) else Severity.GOOD
    return LogEvent(
        dt.datetime.now().astimezone(), f"sentinel: {channel} {shorten(payload)}", level
    )


def read_milestone(message: Reply) -> tuple[Milestone, Address] | None:
    """Return the step of a failover that a sentinel has published, and the old master's address."""
    if not isinstance(message, list) or message[0] != b"pmessage":
        return None
    channel, payload = (word.decode(errors="replace") for word in message[2:4])
    words = payload.split(" ")
    if channel == "+switch-master":  # payload: NAME OLD-HOST OLD-PORT NEW-HOST NEW-PORT
        address = words[1:3]
    elif channel == "+promoted-slave":  # payload: slave NAME HOST PORT @ MASTER-NAME HOST PORT
        address = words[6:8]
    else:  # payload: ROLE NAME HOST PORT ...
        address = words[2:4] if words[0] == "master" else []
    for prefix, milestone in MILESTONES.items():
        if channel.startswith(prefix) and len(address) == 2 and address[1].isdecimal():
            return milestone, Address(address[0], int(address[1]))
    return None


def shorten(payload: str) -> str:
    """Shorten an event's payload to the role and address of the instance that it is about.

    The payload of +switch-master becomes `OLD to NEW`. Other payloads are returned unchanged.
    """
    words = payload.split(" ")
    if len(words) >= 4 and words[3].isdigit() and words[0] in ("master", "slave", "sentinel"):
        role = "replica" if words[0] == "slave" else words[0]
        return " ".join([role, str(Address(words[2], int(words[3])))])
    # The payload of +switch-master is the master's name, its old address and its new address.
    if len(words) == 5 and words[2].isdigit() and words[4].isdigit():
        old, new = Address(words[1], int(words[2])), Address(words[3], int(words[4]))
        return f"{old} to {new}"
    return payload


def _address(fields: Mapping[str, Any]) -> Address:
    return Address(fields["ip"], int(fields["port"]))
