"""The commands of atomic slot migration on clusters of ours and of Valkey: equal replies."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import pytest

from sentrio.testing import Cluster
from tests.conftest import require_valkey
from tests.support.clients.wire import Reply, ask, call
from tests.support.deployments.clusters import OURS, REAL, make_cluster

# To which node, and the request. NODE0 is replaced by the ID of the first node, and so on. Node 2
# is a replica.
BEFORE: Final = """
0 MIGRATESLOTS
0 MIGRATESLOTS SLOTSRANGE
0 MIGRATESLOTS SLOTSRANGE 1
0 MIGRATESLOTS SLOTSRANGE 1 2
0 MIGRATESLOTS SLOTSRANGE 1 2 NODE
0 MIGRATESLOTS SLOTSRANGE 1 2 NODE x
0 MIGRATESLOTS SLOTSRANGE 1 2 NODE xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
0 MIGRATESLOTS SLOTSRANGE 1 2 NODE NODE0
0 MIGRATESLOTS SLOTSRANGE 1 2 NODE NODE1 FOO
0 MIGRATESLOTS SLOTSRANGE 1 2 NODE NODE1 SLOTSRANGE
0 MIGRATESLOTS SLOTSRANGE 1 2 NODE NODE1 SLOTSRANGE 2 3 NODE NODE1
0 MIGRATESLOTS SLOTSRANGE 1 2 NODE NODE1 SLOTSRANGE 5 3 NODE NODE1
0 MIGRATESLOTS SLOTSRANGE 1 2 FOO NODE1
0 MIGRATESLOTS SLOTSRANGE 1 2 3 NODE NODE1
0 MIGRATESLOTS SLOTSRANGE 1 5 3 7 NODE NODE1
0 MIGRATESLOTS SLOTSRANGE 1 16384 NODE NODE1
0 MIGRATESLOTS SLOTSRANGE -1 5 NODE NODE1
0 MIGRATESLOTS SLOTSRANGE x 5 NODE NODE1
0 MIGRATESLOTS SLOTSRANGE 2 1 NODE NODE1
0 MIGRATESLOTS SLOTSRANGE 9000 9001 NODE NODE1
0 MIGRATESLOTS SLOTSRANGE 8190 8195 NODE NODE1
0 MIGRATESLOTS FOO 1 2 NODE NODE1
2 MIGRATESLOTS SLOTSRANGE 9000 9001 NODE NODE0
0 CANCELSLOTMIGRATIONS
0 CANCELSLOTMIGRATIONS x
0 GETSLOTMIGRATIONS
0 GETSLOTMIGRATIONS x
0 SYNCSLOTS
0 SYNCSLOTS FOO
0 SYNCSLOTS ACK
0 SYNCSLOTS ACK x
0 SYNCSLOTS PAUSED
0 SYNCSLOTS FINISH
0 SYNCSLOTS SNAPSHOT-EOF
0 SYNCSLOTS ESTABLISH SOURCE
0 SYNCSLOTS ESTABLISH SOURCE NODE1 NAME cccccccccccccccccccccccccccccccccccccccc
0 SYNCSLOTS ESTABLISH SOURCE NODE1 NAME cccccccccccccccccccccccccccccccccccccccc SLOTSRANGE 1 2
0 SYNCSLOTS ESTABLISH SOURCE NODE1 NAME cccccccccccccccccccccccccccccccccccccccc SLOTSRANGE 1
0 SYNCSLOTS ESTABLISH SOURCE NODE0 NAME cccccccccccccccccccccccccccccccccccccccc SLOTSRANGE 1 2
0 SETSLOT 5 MIGRATING NODE1
0 MIGRATESLOTS SLOTSRANGE 1 2 NODE NODE1
0 SETSLOT 5 STABLE
"""
DURING: Final = """
0 MIGRATESLOTS SLOTSRANGE 1 2 NODE NODE1
0 MIGRATESLOTS SLOTSRANGE 2 3 NODE NODE1
0 SETSLOT 5 MIGRATING NODE1
0 SETSLOT 1 NODE NODE1
0 SETSLOT 1 STABLE
1 SETSLOT 1 IMPORTING NODE0
1 SETSLOT 1 STABLE
1 MIGRATESLOTS SLOTSRANGE 1 2 NODE NODE0
0 CANCELSLOTMIGRATIONS
0 CANCELSLOTMIGRATIONS
"""


@pytest.fixture
def clusters() -> Iterator[tuple[Cluster, Cluster]]:
    """Two clusters of two masters and a replica of the second."""
    valkey = require_valkey()
    words = ("--cluster-allow-replica-migration", "no")
    with (
        make_cluster([OURS] * 3, None, words) as ours,
        make_cluster([REAL] * 3, valkey, words) as real,
    ):
        yield ours.form(2, {2: 1}), real.form(2, {2: 1})


def send(cluster: Cluster, request: str) -> Reply:
    """Send one of the requests above."""
    number, *words = request.split()
    names = {f"NODE{i}": node.id for i, node in enumerate(cluster.nodes)}
    return ask(cluster[int(number)], "CLUSTER", *[names.get(word, word) for word in words])


def end(cluster: Cluster, index: int) -> dict[bytes, Reply]:
    """Wait for the end of the newest migration of a node, and return it without what varies."""
    found: dict[bytes, Reply] = {}

    def has_ended() -> bool:
        rows = call(cluster[index], "CLUSTER", "GETSLOTMIGRATIONS")
        assert isinstance(rows, list)
        row = rows[0]
        assert isinstance(row, list)
        for name, value in zip(row[::2], row[1::2], strict=True):
            assert isinstance(name, bytes)
            found[name] = value
        return found[b"state"] in (b"success", b"failed", b"cancelled")

    cluster.wait_until(has_ended, "the end of the migration")
    assert found.pop(b"target_node") == cluster[1].id.encode()
    assert found.pop(b"source_node") == cluster[0].id.encode()
    for name in (b"name", b"create_time", b"last_update_time", b"last_ack_time"):
        assert found.pop(name)
    return found


def test_replies(clusters: tuple[Cluster, Cluster]) -> None:
    for request in BEFORE.splitlines()[1:]:
        ours, real = (send(cluster, request) for cluster in clusters)
        assert ours == real, request
    for cluster in clusters:
        call(cluster[0], "DEBUG", "SLOTMIGRATION", "PREVENT-PAUSE", 1)
        call(cluster[0], "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 1, 2, "NODE", cluster[1].id)
        cluster.wait_until(
            lambda cluster=cluster: (
                b"waiting-to-pause"
                in repr(call(cluster[0], "CLUSTER", "GETSLOTMIGRATIONS")).encode()
            ),
            "the target's having all",
        )
    for request in DURING.splitlines()[1:]:
        ours, real = (send(cluster, request) for cluster in clusters)
        assert ours == real, request
    for index in (0, 1):
        one, other = (end(cluster, index) for cluster in clusters)
        assert one == other
    for cluster in clusters:
        call(cluster[0], "DEBUG", "SLOTMIGRATION", "PREVENT-PAUSE", 0)
        call(cluster[0], "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 1, 2, 7, 9, "NODE", cluster[1].id)
    for index in (0, 1):
        one, other = (end(cluster, index) for cluster in clusters)
        assert one == other
