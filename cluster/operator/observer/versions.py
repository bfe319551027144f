"""Finds servers that refuse each other, because their protocol versions differ."""

from __future__ import annotations

from collections.abc import Mapping

from sentrio.node.client.address import Address
from sentrio.node.protocol.peer_version import (
    PROTOCOL_VERSION,
    REFUSED_FIELD,
    UPGRADE_STEP,
    read_version,
)

ServerInfos = Mapping[Address, Mapping[str, str]]
"""The fields of INFO SERVER, for each node and sentinel that answers."""


def find_version_conflict(infos: ServerInfos) -> str:
    """Return which servers have different protocol versions, or "" if none have.

    A router or an archiver shows only in the INFO of the servers that refuse it.
    """
    groups = _group_by_version(infos)
    if len(groups) > 1:
        parts = [f"{version} on {_summarize(groups[version])}" for version in sorted(groups)]
        return f"Servers refuse each other, as their protocol versions differ: {'; '.join(parts)}"
    hosts = {host for info in infos.values() for host in info.get(REFUSED_FIELD, "").split()}
    if hosts:
        return (
            f"A server on {_summarize(sorted(hosts))} has another protocol version, and is refused"
        )
    return ""


def list_version_notes(infos: ServerInfos) -> list[str]:
    """Return a note if all servers agree with each other, but not with this program."""
    versions = list(_group_by_version(infos))
    if len(versions) != 1 or versions == [PROTOCOL_VERSION]:
        return []
    note = (
        f"The nodes have protocol version {versions[0]}, and would refuse a server of this build, "
        f"which has {PROTOCOL_VERSION}."
    )
    return [f"{note} To upgrade: {UPGRADE_STEP}" if versions[0] < PROTOCOL_VERSION else note]


def _group_by_version(infos: ServerInfos) -> dict[int, list[str]]:
    groups: dict[int, list[str]] = {}
    for address in sorted(infos):
        if (version := read_version(infos[address])) is not None:
            groups.setdefault(version, []).append(str(address))
    return groups


def _summarize(names: list[str]) -> str:
    return names[0] if len(names) == 1 else f"{names[0]} and {len(names) - 1} more"
