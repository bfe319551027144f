"""CLUSTER MIGRATION on clusters of ours and of Redis 8.8: equal replies, and slots that move."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from sentrio.node.protocol.slots import find_ranges
from sentrio.testing import Cluster, ClusterNode
from tests.conftest import require_newest
from tests.support.clients.wire import OK, Error, Reply, ask, call
from tests.support.deployments.clusters import OURS, REAL, ask_owner, make_cluster
from tests.support.deployments.slot_migrations import read_all

REFUSED = (
    "IMPORT",
    "IMPORT 1",
    "IMPORT 1 0",
    "IMPORT -1 0",
    "IMPORT x 0",
    "IMPORT 0 16384",
    "IMPORT 0 5 7",
    "IMPORT 0 5 3 7",
    "IMPORT 8 9 3 7 7 8",
    "IMPORT 0 5",
    "IMPORT 8190 8195",
    "STATUS",
    "STATUS ID",
    "STATUS ID x",
    "STATUS ALL x",
    "STATUS all",
    "STATUS FOO",
    "CANCEL",
    "CANCEL ALL",
    "CANCEL ID",
    "CANCEL ID x",
    "CANCEL FOO",
    "CANCEL ALL x",
    "FOO",
    "FOO x",
)
# What differs each time, and the duration of the pause.
VARIABLE = (b"id", b"source", b"dest", b"create_time", b"start_time", b"end_time")


@pytest.fixture
def clusters() -> Iterator[tuple[Cluster, Cluster]]:
    """Two clusters of two masters and a replica of the first."""
    newest = require_newest()
    words = ("--cluster-allow-replica-migration", "no")
    with (
        make_cluster([OURS] * 3, None, words) as ours,
        make_cluster([REAL] * 3, newest, words) as real,
    ):
        yield ours.form(2, {2: 0}), real.form(2, {2: 0})


def describe(row: Reply) -> dict[bytes, Reply]:
    """Return the fields of one migration in STATUS."""
    assert isinstance(row, list)
    fields: dict[bytes, Reply] = {}
    for name, value in zip(row[::2], row[1::2], strict=True):
        assert isinstance(name, bytes)
        fields[name] = value
    return fields


def test_replies(clusters: tuple[Cluster, Cluster]) -> None:
    for words in REFUSED:
        ours, real = (
            ask(cluster[0], "CLUSTER", "MIGRATION", *words.split()) for cluster in clusters
        )
        assert ours == real, words
    for cluster in clusters:
        call(cluster[0], "CLUSTER", "SETSLOT", 10000, "IMPORTING", cluster[1].id)
        call(cluster[1], "CLUSTER", "DELSLOTS", 9000)
        call(cluster[0], "CLUSTER", "DELSLOTS", 9000)
    request = ("CLUSTER", "MIGRATION", "IMPORT", 8999, 9000)
    ours, real = (ask(cluster[2], *request) for cluster in clusters)
    assert ours == real == Error(b"ERR slot migration not allowed on replica.")
    ours, real = (ask(cluster[0], *request) for cluster in clusters)
    assert ours == real
    for cluster in clusters:
        assert call(cluster[0], "CLUSTER", "SETSLOT", 10000, "STABLE") == OK
    ours, real = (ask(cluster[0], *request) for cluster in clusters)
    assert ours == real == Error(b"ERR slot has no owner: 9000")


def move(cluster: Cluster) -> list[dict[bytes, Reply]]:
    """Import slots, and return how the source and the target describe that in the end."""
    target, source, _ = cluster.nodes
    for n in range(100):
        ask_owner(cluster, f"{n}", "SET", f"{n}", n)
    everything = {**read_all(target), **read_all(source)}
    assert len(everything) == 100
    name = call(target, "CLUSTER", "MIGRATION", "IMPORT", 9000, 16383, 8192, 8500, 8501, 8600)
    assert isinstance(name, bytes)

    def describe_move(node: ClusterNode, *words: str | bytes) -> dict[bytes, Reply]:
        status = call(node, "CLUSTER", "MIGRATION", "STATUS", *words)
        assert isinstance(status, list)
        # The target's request may not have reached the source yet.
        return describe(status[0]) if status else {}

    rows: list[dict[bytes, Reply]] = []
    for node in (source, target):
        cluster.wait_until(
            lambda node=node: describe_move(node, "ID", name).get(b"state") == b"completed",
            "the end",
        )
        row = describe_move(node, "ALL")
        assert row[b"id"] == name
        assert (row[b"source"], row[b"dest"]) == (source.id.encode(), target.id.encode())
        began, ended, pause = row[b"create_time"], row[b"end_time"], row.pop(b"write_pause_ms")
        assert isinstance(began, int)
        assert isinstance(ended, int)
        assert isinstance(pause, int)
        assert 0 <= pause <= ended - began
        rows.append({key: row[key] for key in row if key not in VARIABLE})
    cluster.wait_for_agreement()
    assert find_ranges(target.myself().slots) == [(0, 8600), (9000, 16383)]
    cluster.wait_until(lambda: {**read_all(target), **read_all(source)} == everything, "the keys")
    again = ask(target, "CLUSTER", "MIGRATION", "IMPORT", 9000, 9001)
    assert again == Error(b"ERR this node is already the owner of the slot range")
    return rows


@pytest.mark.long
def test_slot_import_matches_redis(clusters: tuple[Cluster, Cluster]) -> None:
    ours, real = map(move, clusters)
    assert ours == real
