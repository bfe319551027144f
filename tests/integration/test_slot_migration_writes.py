"""What clients write and see while a slot moves whole, and while its owner changes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import pytest

from sentrio.cluster.machine.slots import key_slot
from tests.conftest import require_valkey
from tests.formations import OURS, REAL, Cluster
from tests.integration.test_slot_migration import migrations
from tests.wire import OK

SLOT: Final = key_slot(b"b")  # of the first node, like that of the key "c"
WORDS: Final = (
    *("--cluster-databases", "3", "--cluster-allow-replica-migration", "no"),
    *("--cluster-node-timeout", "60000"),  # a stopped node does not fail
)


@contextmanager
def formed(*kinds: str) -> Iterator[Cluster]:
    """Start two masters."""
    with Cluster(list(kinds), require_valkey() if REAL in kinds else None, WORDS) as cluster:
        yield cluster.form(2)


@pytest.fixture
def pair() -> Iterator[Cluster]:
    """Two masters of ours."""
    with formed(OURS, OURS) as cluster:
        yield cluster


def await_state(cluster: Cluster, *states: bytes) -> None:
    cluster.wait(lambda: migrations(cluster[0])[0][b"state"] in states, f"one of {states}")


def begin(cluster: Cluster) -> None:
    cluster[0].do("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", cluster[1].id)


def hold(cluster: Cluster) -> None:
    """Move the slot to the second node, but stop before the pause."""
    cluster[0].do("DEBUG", "SLOTMIGRATION", "PREVENT-PAUSE", 1)
    begin(cluster)
    await_state(cluster, b"waiting-to-pause")


def release(cluster: Cluster) -> None:
    cluster[0].do("DEBUG", "SLOTMIGRATION", "PREVENT-PAUSE", 0)
    await_state(cluster, b"success")


@pytest.mark.parametrize("source", [OURS, REAL])
@pytest.mark.parametrize("first", [0, 2])
def test_writes_stay_in_their_database(source: str, first: int) -> None:
    """The snapshot ends in database 1. Valkey sends no SELECT before a first change in 0."""
    with formed(source, OURS) as cluster, cluster[0].connect() as client:
        for database in (0, 1):
            client("SELECT", database)
            client("SET", "b", "old")
        hold(cluster)
        for database in (first, 2 - first):
            client("SELECT", database)
            assert client("SET", "b", database) == OK
        release(cluster)
        with cluster[1].connect() as reader:
            for database, value in enumerate((b"0", b"old", b"2")):
                reader("SELECT", database)
                assert reader("GET", "b") == value
