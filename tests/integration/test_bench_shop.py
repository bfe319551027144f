"""The load of `./run bench shop`: what it counts and times, and the faults that it notices."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from bench.cost.deployments import Deployment
from bench.exchanges import LoadFailed
from bench.shop.catalogue import ShopRequest, draw_requests, list_data
from bench.shop.load import UNLIMITED, Latencies, OpenLoad
from bench.shop.points import COST, WAKE_UPS, measure_points
from sentrio.testing import ServerProcess
from tests.support.clients.wire import Client

USERS = 20


@pytest.fixture(scope="module")
def node() -> Iterator[ServerProcess]:
    with ServerProcess() as server:
        yield server


@pytest.fixture
def shop(node: ServerProcess) -> Deployment:
    node.call("FLUSHALL")
    side = Deployment("node", node.port, [node.pid], {node.pid: node.port})
    side.store(list_data(USERS))
    return side


def select_requests(word: bytes) -> list[ShopRequest]:
    return [each for each in draw_requests(USERS) if word in each.data]


def serve(load: OpenLoad) -> tuple[int, Latencies]:
    """Offer about 200 requests within 10 µs. Return their number, and their latencies."""
    found = Latencies()
    count = load.offer(20e6, 10e-6, found)
    load.finish(found)
    return count, found


@pytest.mark.parametrize("is_pipelining", [False, True])
def test_every_request_job_and_message_is_timed(shop: Deployment, is_pipelining: bool) -> None:
    with OpenLoad(shop.address, draw_requests(USERS), 2, is_pipelining=is_pipelining) as load:
        count, found = serve(load)
    assert len(found.requests) == count == pytest.approx(200, rel=0.2)
    assert [len(found.jobs), len(found.messages)] == pytest.approx([0.03 * count] * 2, abs=3)


def test_the_wait_for_a_connection_counts_as_latency(shop: Deployment) -> None:
    with OpenLoad(shop.address, draw_requests(USERS), 1) as load:
        _, found = serve(load)
    # They arrive together, so each request waits for all that came before it.
    assert found.requests == sorted(found.requests)


def test_a_point_has_the_costs_of_its_server(shop: Deployment) -> None:
    with OpenLoad(shop.address, draw_requests(USERS), 1) as load:
        (point,) = measure_points({shop: load}, UNLIMITED, 0.02, 2)
    table = point.tabulate()
    assert table[COST].ours == table[f"{COST}: masters"].ours > 0
    assert table[WAKE_UPS].ours > 0


@pytest.mark.parametrize(
    ("damage", "word", "shown"),
    [
        ("COPY product:0000002 product:0000001 REPLACE", b"MGET", "replied .* to .*MGET"),
        ("DEL product:0000001", b"MGET", "replied .* to .*MGET"),
        ("SET leaderboard text", b"ZREVRANGE", "-WRONGTYPE"),
        (f"PUBLISH room:0000000 {0:0100}", b"PUBLISH", "once too often"),
        (f"LPUSH email_queue {0:0100}", b"LPUSH", "once too often"),
    ],
    ids=["wrong value", "lost key", "error", "repeated message", "repeated job"],
)
def test_a_fault_fails_the_load(shop: Deployment, damage: str, word: bytes, shown: str) -> None:
    with OpenLoad(shop.address, select_requests(word), 2) as load, Client(shop.address) as client:
        client(*damage.split())
        with pytest.raises(LoadFailed, match=shown):
            serve(load)


def test_a_lost_message_fails_the_load(shop: Deployment, monkeypatch: pytest.MonkeyPatch) -> None:
    request = select_requests(b"PUBLISH")[0]
    misdirected = request._replace(data=request.data.replace(b"room:", b"hall:"))
    with OpenLoad(shop.address, [misdirected], 1, is_pipelining=True) as load:
        found = Latencies()
        count = load.offer(20_000, 0.001, found)
        while len(found.requests) < count:
            count += load.offer(1, 0.01, found)
        monkeypatch.setattr("bench.shop.load.TIMEOUT_SECONDS", 0)
        with pytest.raises(LoadFailed, match="a job or message is still missing"):
            load.finish(found)
