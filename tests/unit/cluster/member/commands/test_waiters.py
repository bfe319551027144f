"""CLUSTER WAIT_RANK: the order of the routers that wait for a key, and when entries end."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from sentrio.cluster.managed.commands.waiters import MAX_ENTRY_AGE_NS
from tests.support.clients.wire import NULL_BULK, Reply
from tests.support.engine.inprocess import LocalClient
from tests.unit.cluster.member.test_routing import MINE, LocalNode

MINUTE_US = 60_000_000


@pytest.fixture
def node(tmp_path: Path) -> Iterator[LocalNode]:
    local = LocalNode(tmp_path, "--dir", str(tmp_path), "--sync-sentinels", "127.0.0.1:1")
    yield local
    local.close()


def rank(router: LocalClient, minutes: int, group: str = "") -> Reply:
    return router("CLUSTER", "WAIT_RANK", MINE, group, minutes * MINUTE_US)


def test_a_single_router_gets_no_rank(node: LocalNode) -> None:
    router = node.connect()
    assert [rank(router, 2), rank(router, 1)] == [NULL_BULK, NULL_BULK]


def test_routers_are_ranked_by_their_waits_within_each_group(node: LocalNode) -> None:
    first, second, third = (node.connect() for _ in range(3))
    rank(second, 2)
    assert [rank(first, 3), rank(third, 1), rank(second, 2)] == [0, 2, 1]
    assert rank(third, 1, "group") == 0


@pytest.mark.parametrize("end", ["removed", "disconnected", "outdated"])
def test_an_entry_stops_counting(node: LocalNode, end: str) -> None:
    first, second = node.connect(), node.connect()
    rank(first, 2)
    assert rank(second, 1) == 1
    if end == "removed":
        rank(first, 0)
    elif end == "disconnected":
        first.close()
    else:
        node.advance(MAX_ENTRY_AGE_NS / 1e9)
    assert rank(second, 1) == 0
