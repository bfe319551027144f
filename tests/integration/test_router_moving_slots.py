"""Plain clients of a router, while a slot keeps moving atomically between real processes."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from sentrio.node.protocol.slots import key_slot
from sentrio.testing import Cluster
from tests.support.clients.wire import Client, call
from tests.support.deployments.clusters import make_managed_cluster

SLOT = key_slot(b"t")
# So many that the reply to KEYS comes in chunks.
KEYS = [b"{t}%d" % n for n in range(500)] + [b"%040d" % n for n in range(6_000)]
MOVES = 8


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with make_managed_cluster(2) as formed:
        formed.form(2)
        call(formed.router, "MSET", *(word for key in KEYS for word in (key, 1)))
        call(formed.router, "CONFIG", "SET", "slow-read-threshold", 0)
        yield formed


def move_to_and_fro(cluster: Cluster) -> None:
    for _ in range(MOVES):
        source = cluster.owner_of(SLOT)
        (target,) = (node for node in cluster.nodes if node is not source)
        call(source, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", target.id)
        cluster.wait_until(lambda target=target: cluster.owner_of(SLOT) is target, "the move")
        cluster.wait_for_agreement()


def repeat_during_moves(cluster: Cluster, act: Callable[[], None]) -> None:
    with ThreadPoolExecutor(1) as executor:
        moves = executor.submit(move_to_and_fro, cluster)
        while not moves.done():
            act()
        moves.result()


@pytest.mark.long
def test_each_key_is_listed_once(cluster: Cluster) -> None:
    """Unlike in the simulation, the replies come from forked children."""

    def check() -> None:
        keys = client("KEYS", "*")
        assert isinstance(keys, list)
        assert sorted(keys, key=repr) == sorted(KEYS, key=repr)

    with Client(cluster.router) as client:
        repeat_during_moves(cluster, check)
