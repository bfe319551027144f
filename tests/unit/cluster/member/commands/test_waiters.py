"""CLUSTER AWAIT_KEYS and AWAIT_ACKS: which of the routers' clients a node wakes, and when."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from sentrio.cluster.managed.waits.queues import MAX_RESERVATION_NS
from sentrio.node.protocol.slots import key_slot
from tests.support.clients.wire import OK, Push, Reply
from tests.support.engine.cluster_node import MINE, LocalNode
from tests.support.engine.inprocess import LocalClient, read_all

MINUTE_US = 60_000_000
POP = f"BLPOP {MINE} 0"


@pytest.fixture
def node(tmp_path: Path) -> Iterator[LocalNode]:
    local = LocalNode(tmp_path, "--dir", str(tmp_path), "--sync-sentinels", "127.0.0.1:1")
    yield local
    local.close()


def register(router: LocalClient, wait_id: int, minutes: int = 0, request: str = POP) -> None:
    words = f"1 {MINE} {minutes * MINUTE_US} 1 WAKE {request}".split()
    router.send("CLUSTER", "AWAIT_KEYS", wait_id, *words)


def read_reports(router: LocalClient) -> list[list[Reply]]:
    return [each.items[1:] for each in read_all(router) if isinstance(each, Push)]


def test_elements_wake_the_clients_that_have_waited_longest(node: LocalNode) -> None:
    one, other = node.connect(), node.connect()
    register(one, 1, minutes=1)
    register(other, 2, minutes=2)
    register(one, 3, minutes=3)
    node.connect()("RPUSH", MINE, "a", "b")
    assert [read_reports(one), read_reports(other)] == [[[3, 0]], [[2, 0]]]
    assert node.info("clients")["blocked_clients"] == "1"


def test_a_departure_from_another_stream_leaves_a_wait_alone(node: LocalNode) -> None:
    router, other = node.connect(), node.connect()
    register(router, 1)
    assert other("CLUSTER", "AWAIT_ABANDON", "closed", 1, 1) == OK
    other("RPUSH", MINE, "a")
    assert read_reports(router) == [[1, 0]]


def test_an_element_that_was_never_popped_is_not_returned(node: LocalNode) -> None:
    router = node.connect()
    assert router("CLUSTER", "AWAIT_RETURN", MINE, 1, "a") == 0
    assert router("EXISTS", MINE) == 0


@pytest.mark.parametrize("end", ["removed", "disconnected", "overdue"])
def test_an_element_that_is_not_taken_wakes_the_next_client(node: LocalNode, end: str) -> None:
    first, second = node.connect(), node.connect()
    node.connect()("RPUSH", MINE, "a")
    register(first, 1)
    register(second, 2)
    assert read_reports(second) == []
    if end == "removed":
        first.send("CLUSTER", "AWAIT_CANCEL", 1)
    elif end == "disconnected":
        first.close()
        node.advance(0)
    else:
        node.advance(2 * MAX_RESERVATION_NS / 1e9)
    assert read_reports(second) == [[2, 0]]


@pytest.mark.parametrize("loss", ["FLUSHALL", f"SET {MINE} text", f"XGROUP DESTROY {MINE} group"])
def test_the_loss_of_a_group_wakes_all_its_consumers(node: LocalNode, loss: str) -> None:
    router, client = node.connect(), node.connect()
    client("XGROUP", "CREATE", MINE, "group", "$", "MKSTREAM")
    for wait_id in (1, 2):
        register(router, wait_id, request=f"XREADGROUP GROUP group me BLOCK 0 STREAMS {MINE} >")
    assert read_reports(router) == []
    client(*loss.split())
    assert read_reports(router) == [[1, 0], [2, 0]]


def test_a_wait_is_handed_back_when_its_slot_has_left(node: LocalNode) -> None:
    router = node.connect()
    register(router, 1)
    node.state.unassign(key_slot(MINE.encode()))
    node.advance(0)
    assert read_reports(router) == [[1]]
    assert node.info("clients")["total_blocking_keys"] == "0"


def test_a_wait_for_replicas_is_kept_only_while_it_is_unmet(node: LocalNode) -> None:
    router = node.connect()
    for replicas in (0, 1):
        router.send("CLUSTER", "AWAIT_ACKS", replicas, replicas, 0)
    assert read_reports(router) == [[0, 0], [1, 0]]
    assert node.info("clients")["blocked_clients"] == "1"
    router.send("CLUSTER", "AWAIT_CANCEL", 1)
    assert node.info("clients")["blocked_clients"] == "0"
