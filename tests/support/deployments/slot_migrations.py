"""Starts, holds and checks atomic slot migrations (CLUSTER MIGRATESLOTS)."""

from __future__ import annotations

from sentrio.node.protocol.slots import find_ranges
from sentrio.testing import Cluster, ClusterNode
from tests.support.clients.wire import OK, Client, call
from tests.support.deployments.clusters import list_keys

DATABASES = 2
ENDED = (b"success", b"failed", b"cancelled")


def migrations(node: ClusterNode) -> list[dict[bytes, object]]:
    """Return what GETSLOTMIGRATIONS tells, the newest first."""
    reply = call(node, "CLUSTER", "GETSLOTMIGRATIONS")
    assert isinstance(reply, list)
    found: list[dict[bytes, object]] = []
    for row in reply:
        assert isinstance(row, list)
        fields: dict[bytes, object] = {}
        for name, value in zip(row[::2], row[1::2], strict=True):
            assert isinstance(name, bytes)
            fields[name] = value
        found.append(fields)
    return found


def ranges_of(node: ClusterNode) -> list[str]:
    """Return all slots of a node as arguments of SLOTSRANGE."""
    return [str(slot) for bounds in find_ranges(node.myself().slots) for slot in bounds]


def migrate(cluster: Cluster, source: ClusterNode, target: ClusterNode, *ranges: str) -> bytes:
    """Move slots, and return the final state of the move."""
    assert call(source, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *ranges, "NODE", target.id) == OK
    for node in (source, target):
        cluster.wait_until(
            lambda node=node: migrations(node) and migrations(node)[0][b"state"] in ENDED,
            "the end of the migration",
        )
    newest = migrations(source)[0]
    assert newest[b"name"] == migrations(target)[0][b"name"]
    state = newest[b"state"]
    assert isinstance(state, bytes)
    return state


def read_all(node: ClusterNode) -> dict[tuple[int, bytes], object]:
    """Return the digests of all keys that a client of this node can see."""
    found: dict[tuple[int, bytes], object] = {}
    with Client(node) as client:
        client("READONLY")
        for db in range(DATABASES):
            if client("SELECT", db) != OK:
                break
            for key in list_keys(client):
                found[db, key] = client("DEBUG", "DIGEST-VALUE", key)
    return found


def hold(cluster: Cluster) -> None:
    """Move all slots of the first node to the second, but stop before their owner changes."""
    source, target, replica = cluster.nodes[:3]
    call(source, "DEBUG", "SLOTMIGRATION", "PREVENT-PAUSE", 1)
    ranges = ranges_of(source)
    assert call(source, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *ranges, "NODE", target.id) == OK
    cluster.wait_until(
        lambda: migrations(source)[0][b"state"] == b"waiting-to-pause", "the target's having all"
    )
    cluster.wait_until(lambda: len(migrations(replica)) == len(migrations(target)), "the replica")


def release(cluster: Cluster) -> None:
    call(cluster[0], "DEBUG", "SLOTMIGRATION", "PREVENT-PAUSE", 0)
    cluster.wait_until(lambda: migrations(cluster[0])[0][b"state"] == b"success", "success")
    cluster.wait_for_agreement()


def count_stored(node: ClusterNode) -> int:
    """Return the number of keys that the node has, also of those that clients cannot see."""
    info = call(node, "MEMORY", "STATS")
    assert isinstance(info, list)
    fields = dict(zip(info[::2], info[1::2], strict=True))
    count = fields[b"keys.count"]
    assert isinstance(count, int)
    return count


def check_failed(cluster: Cluster, before: list[dict[tuple[int, bytes], object]]) -> None:
    """Check that a move has failed without a trace, and that the next one succeeds."""
    source, target, replica = cluster.nodes[:3]
    for node in (source, target):
        cluster.wait_until(
            lambda node=node: all(move[b"state"] in ENDED for move in migrations(node)), "the end"
        )
    cluster.wait_for_agreement()
    assert [read_all(node) for node in (source, target)] == before
    cluster.wait_until(lambda: read_all(replica) == before[1], "the replica's data")
    cluster.wait_until(lambda: count_stored(target) == len(before[1]), "the deletion at the target")
    cluster.wait_until(
        lambda: count_stored(replica) == len(before[1]), "the deletion at the replica"
    )
    call(source, "DEBUG", "SLOTMIGRATION", "PREVENT-PAUSE", 0)
    assert migrate(cluster, source, target, *ranges_of(source)) == b"success"
    cluster.wait_for_agreement()
    everything = {**before[0], **before[1]}
    assert read_all(target) == everything
    cluster.wait_until(lambda: read_all(source) == {}, "the deletion at the source")
    cluster.wait_until(lambda: read_all(replica) == everything, "the replica's data")
