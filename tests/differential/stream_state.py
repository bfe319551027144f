"""The state of streams that a master and its replicas must agree on."""

from __future__ import annotations

from tests.differential.families.stream_groups import NEWER
from tests.support.clients.wire import Client, Error, Reply

KEYS = ("x1", "x2")


def fields(reply: Reply) -> dict[bytes, Reply]:
    """Return a flat array of names and values as a dictionary."""
    assert isinstance(reply, list), reply
    return {
        name: value
        for name, value in zip(reply[::2], reply[1::2], strict=True)
        if isinstance(name, bytes)
    }


def describe_streams(client: Client, counts: bool) -> list[object]:
    """Return what masters replicate: entries, groups, and who owns which pending entries.

    Redis does not replicate consumers that got no entries, nor repeated deliveries. Since 7.2, it
    replicates how many entries a group has read (`counts`).
    """
    found: list[object] = []
    for key in KEYS:
        reply = client("XINFO", "STREAM", key, "FULL", "COUNT", 0)
        if isinstance(reply, Error):
            found.append(reply)
            continue
        about = fields(reply)
        groups = about.pop(b"groups")
        for name in (b"radix-tree-nodes", *NEWER):
            about.pop(name, None)
        found.append(about)
        assert isinstance(groups, list)
        for group in map(fields, groups):
            pending = group[b"pending"]
            assert isinstance(pending, list)
            owners = [note[:2] for note in pending if isinstance(note, list)]
            found += (group[b"name"], group[b"last-delivered-id"], owners)
            if counts:
                found += [group[b"entries-read"]]
    return found
