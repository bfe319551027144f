"""Parses the replies to INFO and CLUSTER INFO."""

from __future__ import annotations

from collections.abc import Mapping

from sentrio.node.client.address import Address
from sentrio.node.protocol.ports import MAX_PORT


def parse_info(reply: object) -> dict[str, str]:
    r"""Return the fields of all sections, in order. A reply that is not a string has none.

    >>> parse_info(b"# Replication\r\nrole:master\r\n")
    {'role': 'master'}
    """
    text = reply.decode(errors="replace") if isinstance(reply, bytes) else reply
    if not isinstance(text, str):
        return {}
    # `splitlines` would also split at characters that Redis allows within a value.
    return dict(line.rstrip("\r").split(":", 1) for line in text.split("\n") if ":" in line)


def parse_subfields(value: str) -> dict[str, str]:
    """Parse an INFO value such as ``keys=3,expires=0`` into a dict."""
    return dict(part.partition("=")[::2] for part in value.split(","))


def count_keys(info: Mapping[str, str]) -> dict[int, int]:
    """Return the number of keys of each database that has any, from the section Keyspace."""
    return {
        int(name[2:]): parse_integer(parse_subfields(value).get("keys", "")) or 0
        for name, value in info.items()
        if name.startswith("db") and name[2:].isdecimal()
    }


def list_replicas(info: Mapping[str, str]) -> list[Address]:
    """Return the addresses of a master's replicas. Malformed ones are left out."""
    found = []
    for name, value in info.items():
        if name.startswith("slave") and name[5:].isdecimal():
            parts = parse_subfields(value)
            host, port = parts.get("ip", ""), parse_integer(parts.get("port", ""))
            if host and port is not None and 0 < port <= MAX_PORT:
                found.append(Address(host, port))
    return found


def parse_integer(value: str) -> int | None:
    """Return a field's value as a number, or None if it is not one."""
    try:
        return int(value)
    except ValueError:
        return None
